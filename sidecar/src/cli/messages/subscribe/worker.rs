//! Runs a program for each message of a subscription.

use std::sync::Arc;
use std::time::Duration;

use clap::{Args, value_parser};
use tidings::config::Time;
use tidings::{Message, Pattern};
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::cli::client::subscriber::Subscriber;
use crate::cli::messages::program::{self, ProgramResult};
use crate::cli::output;

/// The rules for the programs of `--run`.
#[derive(Debug, Clone, Args)]
pub(super) struct WorkerArgs {
    /// How many programs may run at a time, up to 256
    #[arg(long, value_name = "N", default_value_t = 1, requires = "run", value_parser = value_parser!(u16).range(1..=256))]
    parallel: u16,
    /// How often to start a program again for the same message when it fails
    #[arg(long, value_name = "N", default_value_t = 0, requires = "run")]
    retries: u32,
    /// The pause before the first retry; each further one doubles it, up to 10 min
    #[arg(long, value_name = "TIME", default_value = "1s", requires = "run")]
    retry_pause: Time<0, PAUSE_MS_MAX>,
    /// The reply topics on which to answer. Publishers choose them, and answers carry your identity
    #[arg(long, value_name = "PATTERN", default_value = "_INBOX.>", requires = "run", value_parser = Pattern::parse)]
    answer_on: Pattern,
}

impl WorkerArgs {
    /// Runs the command for `count` messages, or until the subscriber is stopped. Publishes the
    /// answers that they ask for.
    pub(super) async fn work(
        self,
        command: Arc<str>,
        mut subscriber: Subscriber,
        mut count: usize,
    ) -> anyhow::Result<()> {
        let mut running = JoinSet::new();
        loop {
            let ended = if count > 0 && running.len() < self.parallel.into() {
                tokio::select! {
                    message = subscriber.next() => {
                        match message {
                            Ok(Some(message)) => {
                                running.spawn(self.clone().run(Arc::clone(&command), message));
                                count -= 1;
                            }
                            Ok(None) => count = 0,
                            Err(error) => {
                                running.join_all().await;
                                return Err(error);
                            }
                        }
                        continue;
                    }
                    Some(ended) = running.join_next() => Some(ended),
                }
            } else {
                subscriber.during(running.join_next()).await?
            };
            let Some((question, result)) = ended.transpose()? else {
                return subscriber.finish().await;
            };
            if let Some(answer) =
                program::answer(&question, result, subscriber.payload_bytes_max())?
            {
                subscriber.answer(&answer).await?;
            }
        }
    }

    /// Runs the command until it succeeds or has no retries left. Also returns the message.
    async fn run(mut self, command: Arc<str>, mut message: Message) -> (Message, ProgramResult) {
        program::restrict_reply(&mut message, &self.answer_on);
        let age = message.age().map(|age| format!("{:.3}", age.as_secs_f64()));
        let mut variables = program::sender_variables(&message);
        variables.push(("TIDINGS_AGE", age.as_deref().unwrap_or_default()));
        let mut pause = self.retry_pause.get();
        loop {
            let result = program::run(&command, &message, &variables).await;
            if let Err(problem) = &result {
                let next = match self.retries {
                    0 => "giving up".to_owned(),
                    _ => format!(
                        "trying again in {}",
                        tidings::config::format_duration(pause)
                    ),
                };
                output::write_stderr(format_args!(
                    "the program failed for a message on {} ({problem}); {next}",
                    message.topic
                ));
            }
            if result.is_ok() || self.retries == 0 {
                return (message, result);
            }
            sleep(pause).await;
            pause = (2 * pause).min(Duration::from_millis(PAUSE_MS_MAX));
            self.retries -= 1;
        }
    }
}

const PAUSE_MS_MAX: u64 = 600_000;
