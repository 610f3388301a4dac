//! Runs each kind of row for a moment. It checks counts, and never speed.

use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::Value;

const ROWS: [&str; 8] = [
    "unbatched-64",
    "latency-10",
    "fan-out-10",
    "remote-queue-group-64",
    "library-fan-out-10",
    "library-round-trip-1",
    "join",
    "in-process-10",
];

#[test]
fn every_kind_of_benchmark_row_runs_and_loses_nothing() {
    let load = Path::new(env!("CARGO_BIN_EXE_tidings-load"));
    let tidings =
        std::env::var_os("TIDINGS_BIN").map_or(load.with_file_name("tidings"), PathBuf::from);
    assert!(tidings.exists(), "run cargo build, or set TIDINGS_BIN");
    let output = Command::new(load)
        .args(["--json", "--seconds", "0.02", "--tidings"])
        .arg(tidings)
        .args([
            "--only=tidings",
            "--only=relay",
            "--only=quinn",
            "--only=channels",
        ])
        .args(ROWS.map(|row| format!("--workload={row}")))
        .output()
        .unwrap();
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{errors}");

    let rows: Vec<Value> = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(rows.len(), ROWS.len());
    for row in &rows {
        let floor = row
            .get("relay")
            .or(row.get("quinn"))
            .or(row.get("channels"));
        for contender in floor.into_iter().chain([&row["tidings"]]) {
            let summary = &contender["summary"];
            assert!(summary["delivered"].as_u64().unwrap() > 0, "{row}");
            assert_eq!(summary["lost"], 0, "{row}");
            assert_eq!(summary["remarks"], Value::Array(Vec::new()), "{row}");
        }
    }
}
