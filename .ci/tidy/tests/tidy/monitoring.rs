//! The alerting rules and dashboards agree with the metrics reference, the runbook and the rules' test cases.

use super::{anchors, root};
use serde_json::Value;
use std::collections::BTreeSet;

const FILES: &str = "charts/undb/monitoring";
const RUNBOOK: &str = "docs/operate/alerts.md";

fn read(path: &str) -> String {
    std::fs::read_to_string(root().join(path)).unwrap_or_else(|error| panic!("cannot read {path}: {error}"))
}

fn yaml(file: &str) -> Value {
    serde_yaml::from_str(&read(&format!("{FILES}/{file}"))).expect(file)
}

/// Returns the items of the array `inner` in each item of the array `outer`.
fn nested(document: &Value, outer: &str, inner: &str) -> Vec<Value> {
    let items = |array: &Value| array.as_array().cloned().unwrap_or_default();
    let found: Vec<Value> = items(&document[outer]).iter().flat_map(|item| items(&item[inner])).collect();
    assert!(found.len() > 10, "only {} {inner} found", found.len());
    found
}

fn text(value: &Value) -> String {
    value.as_str().expect("a string").to_owned()
}

fn alerts() -> Vec<Value> {
    nested(&yaml("rules.yaml"), "groups", "rules")
}

fn alert_queries() -> Vec<String> {
    alerts().iter().map(|alert| text(&alert["expr"])).collect()
}

fn panel_queries() -> Vec<String> {
    let mut queries = Vec::new();
    for file in std::fs::read_dir(root().join(FILES).join("dashboards")).expect("the dashboards") {
        let json = std::fs::read(file.expect("an entry").path()).expect("a readable dashboard");
        let dashboard: Value = serde_json::from_slice(&json).expect("a dashboard in JSON");
        queries.extend(nested(&dashboard, "panels", "targets").iter().map(|target| text(&target["expr"])));
    }
    queries
}

fn is_name_character(character: char) -> bool {
    character.is_ascii_alphanumeric() || character == '_'
}

/// Returns each metric in a query with its label matchers, which are empty if it has none.
fn selectors(query: &str) -> Vec<(&str, &str)> {
    let (mut found, mut rest) = (Vec::new(), query);
    while let Some(start) = rest.find(is_name_character) {
        rest = &rest[start..];
        let (word, after) = rest.split_at(rest.find(|c| !is_name_character(c)).unwrap_or(rest.len()));
        let matchers = after.strip_prefix('{').and_then(|inside| inside.split_once('}'));
        if matchers.is_some() || matches!(word.split('_').next(), Some("undb" | "process" | "up")) {
            found.push((word, matchers.map_or("", |(matchers, _)| matchers)));
        }
        rest = matchers.map_or(after, |(_, after)| after);
    }
    found
}

#[test]
fn selectors_are_found_with_and_without_matchers() {
    let found = selectors(r#"sum by (mode) (rate(a_total{job="undb"}[1m])) / process_x unless up"#);
    assert_eq!(found, [("a_total", r#"job="undb""#), ("process_x", ""), ("up", "")]);
}

#[test]
fn every_metric_in_a_rule_or_panel_is_in_the_reference() {
    let page = super::metrics_reference();
    // Prometheus itself writes these two.
    let mut documented = BTreeSet::from(["up".to_owned(), "ALERTS".to_owned()]);
    for cell in page.lines().filter_map(|line| line.strip_prefix("| `")?.split(" | ").next()) {
        let name = cell.split(['{', '`']).next().unwrap_or_default();
        let suffixes: &[&str] =
            if cell.ends_with("(histogram)") { &["_bucket", "_count", "_sum"] } else { &[""] };
        documented.extend(suffixes.iter().map(|suffix| format!("{name}{suffix}")));
    }
    for query in alert_queries().into_iter().chain(panel_queries()) {
        for (metric, _) in selectors(&query) {
            assert!(documented.contains(metric), "{metric} is not in the metrics reference: {query}");
        }
    }
}

#[test]
fn every_selector_is_limited_to_the_clusters_that_it_is_meant_for() {
    let check = |queries: Vec<String>, scopes: [&str; 3]| {
        for query in &queries {
            for (metric, matchers) in selectors(query) {
                let is_limited = scopes.iter().any(|scope| matchers.contains(scope));
                assert!(is_limited, "{metric} needs one of {scopes:?}: {query}");
            }
        }
    };
    // The chart replaces these texts to limit the rules to the namespaces of a release.
    check(alert_queries(), [r#"job="undb""#, r#"job="undb-operator""#, r#"resource_namespace!="""#]);
    let cluster = r#"namespace="$namespace", control_plane="#;
    check(panel_queries(), [cluster, r#"job="undb-operator""#, r#"resource_namespace="$namespace""#]);
}

#[test]
fn every_alert_has_a_runbook_section_and_a_firing_and_a_quiet_test_case() {
    let sections = anchors(&read(RUNBOOK));
    let cases = nested(&yaml("tests/rules.yaml"), "tests", "alert_rule_test");
    let mut linked = BTreeSet::new();
    for alert in alerts() {
        let name = text(&alert["alert"]);
        let anchor = name.to_lowercase();
        assert_eq!(text(&alert["annotations"]["runbook_url"]), format!("{RUNBOOK}#{anchor}"));
        linked.insert(anchor);
        let of_alert = cases.iter().filter(|case| case["alertname"] == alert["alert"]);
        let fires: BTreeSet<bool> = of_alert.map(|case| !case["exp_alerts"][0].is_null()).collect();
        assert_eq!(fires.len(), 2, "{name} needs a firing and a quiet case in {FILES}/tests/rules.yaml");
    }
    let sections: BTreeSet<String> =
        sections.into_iter().filter(|anchor| anchor.starts_with("undb")).collect();
    assert_eq!(sections, linked, "{RUNBOOK} needs exactly one section for each alert");
}
