mod finding;
mod findings;
mod reachability;
mod storage;

use anyhow::ensure;
use clap::Args;
use reqwest::Method;
use tidings_servers::api::CheckupAnswer;

use crate::cli::client::http::HttpArgs;
use crate::cli::local::node::LocalArgs;
use crate::cli::output;
use finding::{Finding, Severity};
use findings::findings;

/// Test a node's ports, seeds, paths, MTU, socket buffers, clock, certificate and jobs, and say what to change
///
/// The node asks its peers what they see, and tries each seed and each lost peer. The command exits
/// with 1 if it finds a problem, and with 0 if it only has advice.
#[derive(Debug, Args)]
pub(crate) struct DoctorArgs {
    #[command(flatten)]
    http: HttpArgs,
}

pub(crate) async fn doctor(args: &DoctorArgs) -> anyhow::Result<()> {
    // The files of this machine say nothing about a node that the user has named.
    let local = args
        .http
        .is_default()
        .then(|| LocalArgs::default().find().ok())
        .flatten();
    let ask = async {
        let http = args.http.one_node().await?;
        http.one::<CheckupAnswer>(Method::POST, &["v1", "checkup"], &[], None)
            .await
    };
    let answer = ask.await.inspect_err(|_| {
        if let Some(obstacle) = local.as_ref().and_then(storage::obstacle) {
            output::write_stderr(render(&obstacle).trim_end());
        }
    })?;
    let mut findings = findings(&answer.value);
    findings.extend(local.iter().flat_map(storage::other_directories));
    answer.print(|_| findings.iter().map(render).collect())?;
    let is_problem = |finding: &Finding| finding.severity == Severity::Problem;
    ensure!(!findings.iter().any(is_problem), "the node has a problem");
    Ok(())
}

fn render(finding: &Finding) -> String {
    let severity = match finding.severity {
        Severity::Fine => "ok",
        Severity::Advice => "advice",
        Severity::Problem => "PROBLEM",
    };
    let line = format!("{severity:<8} {:<12} {}\n", finding.subject, finding.fact);
    match &finding.remedy {
        Some(remedy) => format!("{line}{:<21} {remedy}\n", ""),
        None => line,
    }
}
