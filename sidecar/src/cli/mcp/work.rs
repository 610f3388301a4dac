//! Follows the calls of an agent, to know which jobs and claims it has to resume on its next node.

use std::collections::VecDeque;

use serde::Deserialize;
use serde_json::Value;
use tidings::jobs::JobId;
use tidings_servers::api::AttachedWork;

use crate::cli::client::failover::new_resume_key;

/// The node's limit on subscriptions bounds the claims.
#[derive(Debug)]
pub(super) struct Work {
    pub(super) attached: AttachedWork,
    /// The jobs in the order in which they were taken. Beyond [`JOBS_MAX`], the oldest is forgotten.
    taken: VecDeque<JobId>,
}

impl Work {
    pub(super) fn new() -> Self {
        let mut attached = AttachedWork::default();
        attached.key = new_resume_key();
        Self {
            attached,
            taken: VecDeque::new(),
        }
    }

    /// Records the successful call of a tool. Returns none if it does not concern jobs or claims.
    pub(super) fn record(&mut self, tool: &str, arguments: &Value, result: &Value) -> Option<()> {
        let AttachedWork { jobs, claims, .. } = &mut self.attached;
        match tool {
            "take_job" => {
                let job = &result["job"];
                let id = read(&job["id"])?;
                jobs.insert(id, (read(&job["topic"])?, read(&job["attempt"])?));
                self.taken
                    .retain(|other| *other != id && jobs.contains_key(other));
                self.taken.push_back(id);
                if self.taken.len() > JOBS_MAX {
                    jobs.remove(&self.taken.pop_front()?);
                }
            }
            "report_job" if arguments["report"] != "progress" => {
                _ = jobs.remove(&arguments["id"].as_str()?.trim().parse().ok()?)
            }
            "claim" | "release" => {
                let topic = read(&result["topic"])?;
                match read(&result["fence"]) {
                    Some(fence) => claims.insert(topic, fence),
                    None => claims.remove(&topic),
                };
            }
            _ => return None,
        }
        Some(())
    }
}

fn read<'a, T: Deserialize<'a>>(value: &'a Value) -> Option<T> {
    T::deserialize(value).ok()
}

/// An inbox has at most 16 jobs, but an agent need not report those that were taken from it.
const JOBS_MAX: usize = 64;
