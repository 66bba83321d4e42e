//! `undb-bench forecast`, `planner` and `console` as a user runs them.

use std::path::Path;
use std::process::Command;

/// The standard output, or the standard error of a failure.
fn bench(args: &[&str], dir: &Path) -> Result<String, String> {
    let output = Command::new(env!("CARGO_BIN_EXE_undb-bench"))
        .args(args)
        .current_dir(dir)
        .output()
        .expect("the program starts");
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    if output.status.success() { Ok(text(&output.stdout)) } else { Err(text(&output.stderr)) }
}

#[test]
fn a_trace_is_backtested_and_simulated() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let row =
        |hour: u32| format!("{},{}\n", 100 + hour % 24 * 5 + hour * 7 % 11, 1_600_000_000 + hour * 3600);
    let rows: String = (0..22 * 24).filter(|hour| !(100..110).contains(hour)).map(row).collect();
    std::fs::write(dir.path().join("web.csv"), format!("requests,ts\n{rows}")).expect("written");
    let report = bench(&["forecast", "."], dir.path()).expect("a report");
    let rows: Vec<&str> = report.lines().filter(|line| line.starts_with("| web |")).collect();
    assert!(
        rows.len() == 4 && rows[0].starts_with("| web | 22 | 10 |") && !rows[0].contains('-'),
        "{report}"
    );
    assert!(report.contains("Store-days saved: ") && !report.contains("not measured"), "{report}");
    let short = bench(&["forecast", ".", "--skip-plans"], dir.path()).expect("a report");
    assert!(short.contains(rows[0]) && !short.contains("Store-days"), "{short}");
}

#[test]
fn a_bad_trace_is_refused_with_its_file_and_line() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let refusal = |args: &[&str]| bench(args, dir.path()).expect_err("a refusal");
    assert!(refusal(&["forecast", "missing"]).contains("cannot read the directory missing"));
    assert!(refusal(&["forecast", "."]).contains("has no .csv files"));
    std::fs::write(dir.path().join("bad.csv"), "time,value\n0,1\n60,lots\n").expect("written");
    assert!(refusal(&["forecast", "."]).contains("bad.csv:3: \"lots\""));
    assert!(
        refusal(&["forecast", ".", "--value-column", "rps"])
            .contains("bad.csv:1: no column is named \"rps\"")
    );
}

#[test]
fn each_scene_of_the_planner_is_measured() {
    let report = bench(&["planner", "--tables", "200", "--stores", "100"], Path::new(".")).expect("a report");
    assert_eq!(report.lines().filter(|line| line.starts_with("| ")).count(), 5, "{report}");
    assert!(report.contains("Peak memory"), "{report}");
}

#[test]
fn each_page_of_the_console_is_measured() {
    let report = bench(&["console", "--tables", "20", "--stores", "10", "--days", "1"], Path::new("."))
        .expect("a report");
    assert_eq!(report.lines().filter(|line| line.starts_with("| /")).count(), 13, "{report}");
}
