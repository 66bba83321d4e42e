//! Connects to PostgreSQL, and applies the libpq parameters of the URL that the driver ignores.

use super::database::{ColdError, WITHIN, away, within};
use sqlx::any::AnyConnectOptions;
use sqlx::{AnyConnection, ConnectOptions};
use std::sync::Once;
use std::time::Duration;

const IS_READ_ONLY: &str = "SELECT current_setting('transaction_read_only') = 'on'";
const IS_STANDBY: &str = "SELECT pg_is_in_recovery()";

pub(super) async fn connect(mut options: AnyConnectOptions) -> Result<AnyConnection, ColdError> {
    let parameters: Vec<(String, String)> = options.database_url.query_pairs().into_owned().collect();
    let (mut timeout, mut wanted) = (WITHIN, "any");
    options.database_url.set_query(None);
    for (name, value) in &parameters {
        match (name.as_str(), value.as_str()) {
            ("connect_timeout", seconds) => {
                timeout =
                    seconds.parse().ok().filter(|seconds| *seconds > 0).map_or(WITHIN, Duration::from_secs);
            }
            ("target_session_attrs", attributes) => wanted = attributes,
            ("channel_binding", "require") => warn_of_channel_binding(),
            ("channel_binding", _) => {}
            (name, value) => {
                // With `allow`, the driver never tries TLS, even if the server requires it.
                let value =
                    if matches!((name, value), ("sslmode" | "ssl-mode", "allow")) { "prefer" } else { value };
                options.database_url.query_pairs_mut().append_pair(name, value);
            }
        }
    }
    let connected = tokio::time::timeout(timeout, options.connect()).await;
    let connected = connected.map_err(|_| away(format!("no answer in {} s", timeout.as_secs())))?;
    let mut connection = connected.map_err(|error| away(explain(&error.to_string())))?;
    let (query, expected) = match wanted {
        "read-write" => (IS_READ_ONLY, false),
        "read-only" => (IS_READ_ONLY, true),
        "primary" => (IS_STANDBY, false),
        "standby" => (IS_STANDBY, true),
        _ => return Ok(connection),
    };
    let (found,): (bool,) = within(sqlx::query_as(query).fetch_one(&mut connection)).await?;
    match found == expected {
        true => Ok(connection),
        false => Err(away(format!(
            "the server does not satisfy target_session_attrs={wanted}; point the URL at the primary"
        ))),
    }
}

/// Earlier releases connect with this parameter, so it cannot be refused.
fn warn_of_channel_binding() {
    static WARNED: Once = Once::new();
    WARNED.call_once(|| {
        tracing::error!(
            "channel_binding=require in cold_backup_url is not supported and has no effect; use \
             sslmode=verify-full to authenticate the server"
        );
    });
}

fn explain(error: &str) -> String {
    match error.contains("extra_float_digits") {
        true => format!("{error}; in PgBouncer, set `ignore_startup_parameters = extra_float_digits`"),
        false => error.into(),
    }
}
