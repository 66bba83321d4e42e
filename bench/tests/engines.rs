//! `undb-bench engines` as a user runs it.

use serde_json::Value;
use std::process::Command;

#[test]
fn an_engine_is_measured_in_a_process_of_its_own_and_leaves_nothing_but_pictures() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let output = Command::new(env!("CARGO_BIN_EXE_undb-bench"))
        .args(["engines", "--engines", "undb", "--data", "2MiB", "--overwrite", "3", "--json"])
        .args(["--dir", ".", "--svg", "pictures"])
        .args("--load-threads 8 --warm-up 0.5 --read-only 2 --space-cap 2 --flash-model 256KiB".split(' '))
        .current_dir(dir.path())
        .output()
        .expect("the program starts");
    let (stdout, complaints) =
        (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "{complaints}");
    let run: Value = serde_json::from_str(&stdout).unwrap_or_else(|error| panic!("{error}: {stdout}"));
    let figures = &run["figures"];
    // 2 MiB in records of 24 + 4096 bytes.
    assert_eq!(figures["keys"], 509, "{run} {complaints}");
    assert!(figures["overwritten"].as_f64() >= Some(3.0) && figures["is_cut"] == false, "{run}");
    assert!(figures["space_amplification_peak"].as_f64() >= Some(1.0), "{run}");
    assert_eq!(figures["read_only"]["gets"], 2 * 509, "{run}");
    let drives = figures["flash_model"].as_array().expect("the model ran");
    assert_eq!(drives.len(), 6, "{run}");
    for ratio in ["host", "flash_one_stream", "flash_separate_streams"] {
        assert!(drives.iter().all(|drive| drive[ratio].as_f64() >= Some(1.0)), "{ratio} in {run}");
    }
    let left: Vec<_> = dir.path().read_dir().expect("readable").flatten().map(|e| e.file_name()).collect();
    assert_eq!(left, ["pictures"]);
    for name in ["write-latency", "write-amplification", "space-amplification"] {
        let svg = std::fs::read_to_string(dir.path().join(format!("pictures/{name}-4096.svg")));
        assert!(svg.expect("drawn").contains("<polyline points=\""), "{name}");
    }
}

#[test]
fn a_flag_with_a_bad_value_is_refused_with_advice() {
    for (flags, advice) in [
        ("--space-cap 1.2", "from 1.3 to 3"),
        ("--space-cap NaN", "from 1.3 to 3"),
        ("--threshold 2MiB", "at most 1MiB"),
        ("--warm-up inf", "from 0 to"),
        ("--flash-model 1KiB", "from 256KiB to 1GiB"),
        ("--flash-model 4MiB --engines redb", "add one of them to --engines"),
    ] {
        let mut command = Command::new(env!("CARGO_BIN_EXE_undb-bench"));
        let output = command.arg("engines").args(flags.split(' ')).output().expect("the program starts");
        let complaints = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && complaints.contains(advice), "{flags}: {complaints}");
    }
}

#[test]
fn engines_take_turns_and_one_that_fails_costs_its_row_only() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let output = Command::new(env!("CARGO_BIN_EXE_undb-bench"))
        .args("engines --engines undb,redb --against false --data 1MiB --turn 1 --json --dir".split(' '))
        .arg(dir.path())
        .output()
        .expect("the program starts");
    let rows: Vec<Value> =
        serde_json::Deserializer::from_slice(&output.stdout).into_iter().flatten().collect();
    let found: Vec<_> =
        rows.iter().map(|row| (row["job"]["name"].as_str(), row["figures"]["keys"].as_u64())).collect();
    assert_eq!(
        found,
        [(Some("UNDB"), Some(254)), (Some("redb"), Some(254)), (Some("false"), None)],
        "{output:?}"
    );
    assert_eq!(dir.path().read_dir().expect("readable").count(), 0);
}
