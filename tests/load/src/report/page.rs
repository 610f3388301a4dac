//! Rewrites the generated part of a Markdown page, and the files that it links to.

use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use serde_json::json;

use crate::report::row_result::RowResult;
use crate::report::{markdown, plot, scaling};
use crate::rows::Measure;

const BEGIN: &str = "<!-- begin: written by scripts/bench -->";
const END: &str = "<!-- end: written by scripts/bench -->";

const PLOTS: [(&str, Measure, &str); 2] = [
    (
        "throughput.svg",
        Measure::Deliveries,
        "Throughput of Tidings divided by the other's: more is better",
    ),
    (
        "latency.svg",
        Measure::Latency,
        "Median latency of Tidings divided by the other's: less is better",
    ),
];

/// Fails if the page has no generated part. Call it before minutes of measuring.
pub(crate) fn check(page: &Path) -> Result<()> {
    rewritten(page, "").map(drop)
}

/// Describes the machine, the programs and the length of the runs.
pub(crate) fn setup(versions: &[String], rounds: u32, duration: Duration) -> Result<String> {
    let field = |file, name| {
        let text = fs::read_to_string(file).ok()?;
        let line = text.lines().find(|line| line.starts_with(name))?;
        Some(line.split_once(':')?.1.trim().to_owned())
    };
    let processor =
        field("/proc/cpuinfo", "model name").unwrap_or_else(|| std::env::consts::ARCH.to_owned());
    let memory =
        field("/proc/meminfo", "MemTotal").context("cannot read the size of the memory")?;
    let gib = memory.trim_end_matches(" kB").parse::<f64>()? / f64::from(1 << 20);
    let cores = std::thread::available_parallelism()?;
    let kernel = fs::read_to_string("/proc/sys/kernel/osrelease")?;
    let kernel = kernel.trim().split('-').next().unwrap_or_default();
    let (versions, seconds) = (versions.join(", ").replace(':', ""), duration.as_secs_f64());
    Ok(format!(
        "- Machine: {cores} cores of {processor}, {gib:.0} GiB, Linux {kernel}\n\
         - Programs: {versions}\n\
         - Rounds: {rounds}, of {seconds} s each"
    ))
}

/// Writes the results into the page, and plots and JSON into a directory that has the page's name.
pub(crate) fn write(page: &Path, setup: &str, results: &[RowResult]) -> Result<()> {
    let dir = page.with_extension("");
    let link = dir.file_name().context("the page has no name")?.display();
    fs::create_dir_all(&dir)?;
    let mut text = format!("{setup}\n\n");
    for (file, measure, title) in PLOTS {
        let mut bars = Vec::new();
        for result in results.iter().filter(|r| r.row.measure() == measure) {
            let name = result.row.name.as_str();
            bars.extend(result.comparisons().into_iter().map(|bar| (name, bar)));
        }
        fs::write(dir.join(file), plot::ratios(title, &bars))?;
        text += &format!("![{title}]({link}/{file})\n\n");
    }
    text += &markdown::verdicts(results);
    text += &markdown::costs(results);
    let all = json!({"setup": setup, "workloads": results, "scaling": scaling::check(results)});
    fs::write(dir.join("results.json"), format!("{all:#}\n"))?;
    Ok(fs::write(page, rewritten(page, &text)?)?)
}

fn rewritten(page: &Path, generated: &str) -> Result<String> {
    let text = fs::read_to_string(page).with_context(|| format!("cannot read {page:?}"))?;
    replace(&text, generated).with_context(|| format!("{page:?} needs the lines {BEGIN} and {END}"))
}

fn replace(text: &str, generated: &str) -> Option<String> {
    let (before, rest) = text.split_once(BEGIN)?;
    let (_, after) = rest.split_once(END)?;
    Some(format!("{before}{BEGIN}\n\n{generated}{END}{after}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_marked_part_of_a_page_is_replaced() {
        let page = |part| format!("method\n{BEGIN}\n\n{part}{END}\nlimits\n");
        assert_eq!(replace(&page("old\n"), "new\n"), Some(page("new\n")));
        assert_eq!(replace(&format!("{END}{BEGIN}"), "new"), None);
    }
}
