//! Runs the query of every dashboard panel.

use super::prometheus::{FILES, NAMESPACE, Prometheus};
use super::{MAIN, OTHER};
use crate::case::Failure;
use crate::harness::HarnessError;
use serde_json::Value;
use std::path::Path;

/// A query with one of these texts must be valid, but may be empty. The operator exports the first two groups, and a
/// forecast needs days of history.
const WITHOUT_DATA: [&str; 3] = ["undb_operator_", "undb_backup_", "undb_planner_days_until_full"];
/// Only the second cluster uses TLS.
const OF_OTHER_CLUSTER: &str = "undb_tls_certificate_expiry_seconds";

/// Returns how many queries had a value at some time during the case, and how many were only checked for errors.
pub async fn check(prometheus: &Prometheus) -> Result<(usize, usize), Failure> {
    let (mut with_data, mut exempt, mut empty) = (0, 0, Vec::new());
    for (title, query) in queries().map_err(HarnessError::io("reading the dashboards"))? {
        let query = query
            .replace("$namespace", NAMESPACE)
            .replace("$control_plane", if query.contains(OF_OTHER_CLUSTER) { OTHER } else { MAIN })
            .replace("$__rate_interval", "1m");
        let series = prometheus.history(&query).await.map_err(Failure::Found)?;
        let mut points = series.iter().flat_map(|one| items(&one["values"]));
        if points.any(|point| point[1] != "NaN") {
            with_data += 1;
        } else if WITHOUT_DATA.iter().any(|text| query.contains(text)) {
            exempt += 1;
        } else {
            empty.push(format!("{title}: {query}"));
        }
    }
    match empty.is_empty() && with_data > 0 {
        true => Ok((with_data, exempt)),
        false => Err(Failure::Found(format!("these panels have no data:\n{}", empty.join("\n")))),
    }
}

/// Returns each query with the title of its panel.
fn queries() -> std::io::Result<Vec<(String, String)>> {
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let mut queries = Vec::new();
    for file in std::fs::read_dir(Path::new(FILES).join("dashboards"))? {
        let dashboard: Value = serde_json::from_slice(&std::fs::read(file?.path())?)?;
        for panel in items(&dashboard["panels"]) {
            queries.extend(
                items(&panel["targets"]).map(|target| (text(&panel["title"]), text(&target["expr"]))),
            );
        }
    }
    Ok(queries)
}

fn items(array: &Value) -> impl Iterator<Item = &Value> {
    array.as_array().into_iter().flatten()
}
