mod finding;
mod findings;
mod reachability;

use anyhow::ensure;
use clap::Args;
use reqwest::Method;
use tidings_servers::api::CheckupAnswer;

use crate::cli::client::http::HttpArgs;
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
    let http = args.http.one_node().await?;
    let answer = http
        .one::<CheckupAnswer>(Method::POST, &["v1", "checkup"], &[], None)
        .await?;
    let findings = findings(&answer.value);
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
