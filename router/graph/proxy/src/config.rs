//! What the graph proxy is told. `undb run graph --print-config` says what each field means.

use serde::{Deserialize, Serialize};
use std::path::PathBuf;
use undb_graph::{Budget, SharedOptions};
use undb_sdk::TlsFiles;

/// In `tables`: every other table too.
const ALL: &str = "*";
const DEFAULT_TABLE: &str = "graph";
/// The database that examples and tools name.
const USUAL_DATABASE: &str = "neo4j";
/// Long enough for a statement that scans millions of vertices on a small machine.
const DEFAULT_TIME_MS: u64 = 300_000;

/// Configuration of the role `graph`.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Config {
    pub bolt: String,
    pub http: String,
    pub endpoints: Vec<String>,
    pub group: String,
    pub token_file: Option<PathBuf>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tls: Option<TlsFiles>,
    pub client_tls: Option<bool>,
    pub tables: Vec<String>,
    pub connections_max: usize,
    pub cache_dir: Option<PathBuf>,
    pub memory_bytes: Option<u64>,
    pub cache_bytes: u64,
    pub sites: Vec<undb_front::OtherSite>,
    pub budget: BudgetConfig,
}

/// What one query may use, unless it asks for less.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct BudgetConfig {
    pub edges: u64,
    pub bytes: u64,
    pub time_ms: u64,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            bolt: "127.0.0.1:7687".into(),
            http: "127.0.0.1:7382".into(),
            endpoints: vec!["127.0.0.1:7380".into()],
            group: "default".into(),
            token_file: None,
            tls: None,
            client_tls: None,
            tables: vec![DEFAULT_TABLE.into()],
            connections_max: 10_000,
            cache_dir: None,
            memory_bytes: None,
            cache_bytes: SharedOptions::default().cache_bytes,
            sites: Vec::new(),
            budget: BudgetConfig::default(),
        }
    }
}

impl Default for BudgetConfig {
    fn default() -> Self {
        let Budget { edges, bytes, .. } = Budget::default();
        Self { edges, bytes, time_ms: DEFAULT_TIME_MS }
    }
}

impl Config {
    /// Those that are served by their names; the first is that of clients who name none.
    pub(crate) fn listed(&self) -> impl Iterator<Item = &str> {
        self.tables.iter().map(String::as_str).filter(|name| *name != ALL)
    }

    pub(crate) fn first_table(&self) -> &str {
        self.listed().next().unwrap_or(DEFAULT_TABLE)
    }

    /// The table that a client means; none: it is not served.
    pub(crate) fn table_of<'a>(&'a self, database: &'a str) -> Option<&'a str> {
        if self.listed().any(|name| name == database) {
            return Some(database);
        }
        if ["", USUAL_DATABASE].contains(&database) {
            return Some(self.first_table());
        }
        self.tables.iter().any(|name| name == ALL).then_some(database)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_database_is_a_table_of_the_setting() {
        let serving = |tables: &[&str]| Config {
            tables: tables.iter().map(|name| name.to_string()).collect(),
            ..Config::default()
        };
        let some = serving(&["social", "roads"]);
        let found = ["", "neo4j", "roads", "payroll", "*"].map(|database| some.table_of(database));
        assert_eq!(found, [Some("social"), Some("social"), Some("roads"), None, None]);
        assert_eq!(serving(&["social", "neo4j"]).table_of("neo4j"), Some("neo4j"));
        assert_eq!(
            ["", "payroll"].map(|name| serving(&["*"]).table_of(name).map(String::from)),
            ["graph", "payroll"].map(|name| Some(name.into()))
        );
    }
}
