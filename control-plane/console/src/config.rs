//! The configuration of the planner. `undb run planner --print-config` describes each field.

use serde::{Deserialize, Serialize};
use std::path::PathBuf;
use undb_sdk::TlsFiles;
use undb_spec::{Object, Table};

/// The default name of the system table that holds the usage history.
pub const HISTORY_TABLE_DEFAULT: &str = "undb-usage";
/// Every five-minute point must get a sample, even if one is late.
const SAMPLE_SECONDS_MAX: u32 = 120;
const SAVE_SECONDS_MAX: u32 = 300;
const PLAN_SECONDS_MAX: u32 = 86_400;

/// Configuration of the role `planner`.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Config {
    pub listen: String,
    pub endpoints: Vec<String>,
    pub admin_token_file: Option<PathBuf>,
    pub console_tls: Option<bool>,
    pub history_table: String,
    pub sample_seconds: u32,
    pub save_seconds: u32,
    pub plan_seconds: u32,
    pub auto_approve: Vec<undb_planner::StepKind>,
    pub executes_plans: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tls: Option<TlsFiles>,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            listen: "127.0.0.1:7383".into(),
            endpoints: vec!["127.0.0.1:7380".into()],
            admin_token_file: None,
            console_tls: None,
            history_table: HISTORY_TABLE_DEFAULT.into(),
            sample_seconds: 60,
            save_seconds: SAVE_SECONDS_MAX,
            plan_seconds: 3600,
            auto_approve: Vec::new(),
            executes_plans: true,
            tls: None,
        }
    }
}

impl Config {
    /// Returns the TLS of the calls that are made for viewers. A viewer who logs in does not get the planner's certificate,
    /// because a cluster without tokens would accept that certificate whatever the viewer's token is.
    pub(crate) fn viewer_tls(&self) -> Option<TlsFiles> {
        let files = self.tls.clone()?;
        Some(match self.admin_token_file {
            Some(_) => TlsFiles { cert_file: None, key_file: None, ..files },
            None => files,
        })
    }

    /// Refuses a setting with which the planner cannot run.
    pub fn validate(&self) -> Result<(), String> {
        if self.endpoints.is_empty() {
            return Err("endpoints is empty; give HOST:PORT of at least one access server".into());
        }
        for (name, seconds, max) in [
            ("sample_seconds", self.sample_seconds, SAMPLE_SECONDS_MAX),
            ("save_seconds", self.save_seconds, SAVE_SECONDS_MAX),
            ("plan_seconds", self.plan_seconds, PLAN_SECONDS_MAX),
        ] {
            if !(1..=max).contains(&seconds) {
                return Err(format!("{name} is {seconds}, but must be between 1 and {max}"));
            }
        }
        let table = Object::Table(Table::new(Table::KIND, &self.history_table, Default::default()));
        match table.violations().first() {
            Some(violation) => Err(format!("history_table: {}", violation.message)),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_viewer_who_logs_in_does_not_get_the_certificate_of_the_planner() {
        let only_ca = TlsFiles { ca_file: "ca.crt".into(), cert_file: None, key_file: None };
        let own = TlsFiles {
            cert_file: Some("tls.crt".into()),
            key_file: Some("tls.key".into()),
            ..only_ca.clone()
        };
        let local = Config { tls: Some(own.clone()), ..Config::default() };
        assert_eq!(local.viewer_tls(), Some(own));
        let with_login = Config { admin_token_file: Some("admin-token".into()), ..local };
        assert_eq!(with_login.viewer_tls(), Some(only_ca));
    }

    #[test]
    fn an_invalid_setting_is_named() {
        assert_eq!(Config::default().validate(), Ok(()));
        for (setting, config) in [
            ("endpoints", Config { endpoints: Vec::new(), ..Config::default() }),
            ("sample_seconds", Config { sample_seconds: 0, ..Config::default() }),
            ("save_seconds", Config { save_seconds: 301, ..Config::default() }),
            ("plan_seconds", Config { plan_seconds: 0, ..Config::default() }),
            ("history_table", Config { history_table: "_usage".into(), ..Config::default() }),
        ] {
            let message = config.validate().expect_err(setting);
            assert!(message.starts_with(setting), "{message}");
        }
    }
}
