//! Rewrites a generated part of a Markdown page, and the files that it links to.

use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use serde_json::json;

use crate::report::row_result::RowResult;
use crate::report::{markdown, plot, scaling};
use crate::rows::Measure;

const PLOTS: [(&str, Measure, &str); 2] = [
    (
        "throughput.svg",
        Measure::Deliveries,
        "Throughput of Tidings divided by that of the other system: higher is better",
    ),
    (
        "latency.svg",
        Measure::Latency,
        "Median latency of Tidings divided by that of the other system: lower is better",
    ),
];

/// A generated part of the page. A run rewrites one part and leaves the others as they are.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Part {
    Traffic,
    Tokens,
    Loopback,
    Links,
    Jobs,
}

impl Part {
    /// Returns the lines before and after the part.
    fn markers(self) -> [String; 2] {
        let command = match self {
            Self::Traffic => "scripts/bench traffic",
            Self::Tokens => "scripts/bench tokens",
            Self::Loopback => "scripts/bench",
            Self::Links => "scripts/bench links",
            Self::Jobs => "scripts/bench jobs",
        };
        ["begin", "end"].map(|edge| format!("<!-- {edge}: written by {command} -->"))
    }
}

/// Fails if the page lacks this part. Call it before minutes of measuring.
pub(crate) fn check(page: &Path, part: Part) -> Result<()> {
    rewritten(page, part, "").map(drop)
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
pub(crate) fn write(page: &Path, part: Part, setup: &str, results: &[RowResult]) -> Result<()> {
    let dir = page.with_extension("");
    fs::create_dir_all(&dir)?;
    let mut all = json!({"setup": setup, "workloads": results});
    let (file, text) = match part {
        Part::Loopback => {
            all["scaling"] = json!(scaling::check(results));
            let tables = markdown::loopback_for_page(results);
            ("results.json", write_plots(&dir, results)? + &tables)
        }
        Part::Traffic => ("traffic.json", markdown::traffic_for_page(results)),
        Part::Tokens => ("tokens.json", markdown::tokens_for_page(results)),
        Part::Links => ("links.json", markdown::links_for_page(results)),
        Part::Jobs => ("jobs.json", markdown::jobs_for_page(results)),
    };
    fs::write(dir.join(file), format!("{all:#}\n"))?;
    let generated = format!("{setup}\n\n{text}");
    Ok(fs::write(page, rewritten(page, part, &generated)?)?)
}

/// Writes the plots into a directory, and returns the Markdown that shows them.
fn write_plots(dir: &Path, results: &[RowResult]) -> Result<String> {
    let link = dir.file_name().context("the page has no name")?.display();
    let mut text = String::new();
    for (file, measure, title) in PLOTS {
        let mut bars = Vec::new();
        for result in results.iter().filter(|r| r.row.measure() == measure) {
            let name = result.row.name.as_str();
            bars.extend(result.comparisons().into_iter().map(|bar| (name, bar)));
        }
        fs::write(dir.join(file), plot::ratios(title, &bars))?;
        text += &format!("![{title}]({link}/{file})\n\n");
    }
    Ok(text)
}

fn rewritten(page: &Path, part: Part, generated: &str) -> Result<String> {
    let text = fs::read_to_string(page).with_context(|| format!("cannot read {page:?}"))?;
    let [begin, end] = part.markers();
    replace(&text, part, generated)
        .with_context(|| format!("{page:?} needs the lines {begin} and {end}"))
}

fn replace(text: &str, part: Part, generated: &str) -> Option<String> {
    let [begin, end] = part.markers();
    let (before, rest) = text.split_once(&begin)?;
    let (_, after) = rest.split_once(&end)?;
    Some(format!("{before}{begin}\n\n{generated}{end}{after}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_marked_part_of_a_page_is_replaced() {
        let marked = |part: Part, text| part.markers().join(&format!("\n\n{text}"));
        let page = |loopback, links| {
            let loopback = marked(Part::Loopback, loopback);
            let links = marked(Part::Links, links);
            format!("method\n{links}\n{loopback}\nlimits\n")
        };
        let old = page("a", "b");
        assert_eq!(replace(&old, Part::Loopback, "new"), Some(page("new", "b")));
        assert_eq!(replace(&old, Part::Links, "new"), Some(page("a", "new")));
        let [begin, end] = Part::Links.markers();
        assert_eq!(replace(&(end + &begin), Part::Links, "new"), None);
    }
}
