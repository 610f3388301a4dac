//! Checks across rows: larger messages carry no fewer bytes a second, and more subscribers cost no
//! more for each delivery.

use serde::Serialize;

use crate::contender::Contender;
use crate::report::row_result::{RowResult, unit};
use crate::rows::Measure;

/// A step in the wrong direction counts as flat up to this factor, because runs vary as much.
const TOLERANCE: f64 = 1.1;

const SERIES: [(&str, Measure, &[&str]); 5] = [
    (
        "two nodes: 64 B, 1 KiB, 64 KiB",
        Measure::Bytes,
        &[
            "remote-one-to-one-64",
            "remote-one-to-one-1k",
            "remote-one-to-one-64k",
        ],
    ),
    (
        "library: 64 B, 1 KiB, 64 KiB",
        Measure::Bytes,
        &["library-fan-out-1", "library-1k", "library-64k"],
    ),
    (
        "one node: 1, 10, 100 subscribers",
        Measure::Cpu,
        &["one-to-one-64", "fan-out-10", "fan-out-100"],
    ),
    (
        "library: 1, 10, 100, 1000 subscribers",
        Measure::Cpu,
        &[
            "library-fan-out-1",
            "library-fan-out-10",
            "library-fan-out-100",
            "library-fan-out-1000",
        ],
    ),
    (
        "in process: 1, 10, 100, 1000 subscribers",
        Measure::Cpu,
        &[
            "in-process-1",
            "in-process-10",
            "in-process-100",
            "in-process-1000",
        ],
    ),
];

/// The figures of Tidings in a series of rows.
#[derive(Debug, Serialize)]
pub(crate) struct Scaling {
    pub(crate) series: &'static str,
    pub(crate) unit: &'static str,
    pub(crate) figures: Vec<f64>,
    pub(crate) met: bool,
}

/// Checks each series whose rows have all run.
pub(crate) fn check(results: &[RowResult]) -> Vec<Scaling> {
    let check = |(series, measure, names): (_, _, &[&str])| {
        let figure = |name: &&str| {
            let result = results.iter().find(|result| result.row.name == *name)?;
            result.figure(Contender::Tidings, measure)
        };
        let figures: Vec<f64> = names.iter().map(figure).collect::<Option<_>>()?;
        Some(Scaling {
            series,
            unit: unit(measure),
            met: scales(measure, &figures),
            figures,
        })
    };
    SERIES.into_iter().filter_map(check).collect()
}

fn scales(measure: Measure, figures: &[f64]) -> bool {
    figures.windows(2).all(|step| match measure {
        Measure::Cpu => step[1] <= step[0] * TOLERANCE,
        _ => step[1] * TOLERANCE >= step[0],
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_must_not_fall_and_cost_must_not_rise() {
        assert!(scales(Measure::Bytes, &[10.0, 100.0, 95.0]));
        assert!(!scales(Measure::Bytes, &[10.0, 100.0, 80.0]));
        assert!(scales(Measure::Cpu, &[100.0, 20.0, 21.0]));
        assert!(!scales(Measure::Cpu, &[100.0, 20.0, 25.0]));
    }

    #[test]
    fn every_series_consists_of_published_rows() {
        let rows = crate::rows::select(&[], true).unwrap();
        for name in SERIES.iter().flat_map(|(_, _, names)| *names) {
            assert!(rows.iter().any(|row| row.name == *name), "{name}");
        }
    }
}
