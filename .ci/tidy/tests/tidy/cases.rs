//! Checks that a scheduled workflow runs every end-to-end case and the slow tests.

use super::root;
use serde_json::{Value, json};
use std::collections::BTreeSet;

fn read(path: &str) -> String {
    std::fs::read_to_string(root().join(path)).unwrap_or_else(|error| panic!("{path}: {error}"))
}

/// Returns the command-line names of the variants of `Case`.
fn declared(source: &str) -> BTreeSet<String> {
    let body = source.lines().skip_while(|line| *line != "pub enum Case {").take_while(|line| *line != "}");
    let variants = body.map(str::trim).filter(|line| line.starts_with(char::is_uppercase));
    let kebab_case = |variant: &str| {
        let mut name = String::new();
        for letter in variant.chars().take_while(char::is_ascii_alphanumeric) {
            if letter.is_uppercase() && !name.is_empty() {
                name.push('-');
            }
            name.push(letter.to_ascii_lowercase());
        }
        name
    };
    variants.map(kebab_case).collect()
}

/// Compares the cases with the text of `.ci/cases.txt`.
fn problems(cases: &BTreeSet<String>, list: &str) -> Vec<String> {
    let (mut problems, mut unscheduled) = (Vec::new(), cases.clone());
    for line in list.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let words: Vec<&str> = line.split(' ').filter(|word| !word.is_empty()).collect();
        let is_valid = matches!(
            words[..],
            ["gate" | "all" | "long", "shared" | "alone" | "kubernetes", _, ..] | ["long", "seeds", _, ..]
        );
        if !is_valid || line.starts_with(' ') {
            problems.push(format!("this line never runs: {line}"));
            continue;
        }
        for name in words[2..].iter().take_while(|word| !word.starts_with('-')) {
            if !cases.contains(*name) {
                problems.push(format!("{name} is not a case"));
            } else if name.starts_with("k8s-") != (words[1] == "kubernetes") {
                problems.push(format!("{name} cannot run as `{}`", words[1]));
            } else if words[0] == "long" {
                unscheduled.remove(*name);
            }
        }
    }
    problems.extend(unscheduled.iter().map(|name| format!("{name} needs a `long` line")));
    problems
}

#[test]
fn every_case_is_in_the_scheduled_run() {
    let problems = problems(&declared(&read("e2e/src/case/mod.rs")), &read(".ci/cases.txt"));
    assert!(problems.is_empty(), "in .ci/cases.txt: {problems:#?}");

    let workflow: Value = serde_yaml::from_str(&read(".github/workflows/long.yml")).expect("a workflow");
    assert!(workflow["on"]["schedule"][0]["cron"].is_string(), "long.yml has no schedule");
    let job = &workflow["jobs"]["cases"];
    assert_eq!(job["strategy"]["matrix"]["part"], json!(["tests", "local", "chaos", "kubernetes"]));
    assert!(job["steps"].to_string().contains(".ci/run --long ${{ matrix.part }}"));
}

#[test]
fn a_case_that_nothing_runs_is_reported() {
    let cases = declared("pub enum Case {\n    /// Kills,\n    Kill9,\n    K8sRestoreAt,\n}\nOther,\n");
    let with = |line: &str| problems(&cases, &format!("long kubernetes k8s-restore-at\n{line}"));
    assert!(with("long  alone  kill9 --shards 1").is_empty());
    for line in ["", "# long alone kill9", "gate alone kill9", "long alnoe kill9", "long kubernetes kill9"] {
        assert!(with(line).contains(&"kill9 needs a `long` line".into()), "{line}");
    }
    assert_eq!(with("long alone kill9 kill8"), ["kill8 is not a case"]);
}
