//! Connects to PostgreSQL, and applies the libpq parameters of the URL that the driver ignores.

use super::database::{ColdError, WITHIN, away, within};
use sqlx::any::AnyConnectOptions;
use sqlx::{AnyConnection, ConnectOptions};
use std::net::IpAddr;
use std::time::Duration;

const IS_READ_ONLY: &str = "SELECT current_setting('transaction_read_only') = 'on'";
const IS_STANDBY: &str = "SELECT pg_is_in_recovery()";
const BINDING_ADVICE: &str = "; channel binding is not supported, so channel_binding=require needs a server that passes \
    sslmode=verify-full: give its CA in sslrootcert, or remove channel_binding from the URL";
const DEFAULT_MODE_ADVICE: &str = "; a URL without sslmode requires a server that passes sslmode=verify-full: give its CA in \
    sslrootcert, or add another sslmode to the URL";

/// Whether the server is on another machine, and neither the URL nor `PGSSLMODE` chooses an `sslmode`.
pub(super) fn verifies_by_default(options: &AnyConnectOptions) -> bool {
    let url = &options.database_url;
    let last = |names: &[&str]| {
        let named = url.query_pairs().filter(|(name, _)| names.contains(&name.as_ref()));
        named.last().map(|(_, value)| value.into_owned())
    };
    let variable = |name: &str| std::env::var(name).ok().filter(|value| !value.is_empty());
    let host = last(&["host", "hostaddr"])
        .or_else(|| url.host_str().map(str::to_lowercase))
        .or_else(|| variable("PGHOSTADDR"))
        .or_else(|| variable("PGHOST"));
    // A host that begins with a slash is the directory of a Unix socket.
    let is_local = host.is_none_or(|host| {
        host == "localhost"
            || host.starts_with('/')
            || host.starts_with("%2f")
            || host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok_and(|address| address.is_loopback())
    });
    !is_local && last(&["sslmode", "ssl-mode"]).or_else(|| variable("PGSSLMODE")).is_none()
}

pub(super) async fn connect(mut options: AnyConnectOptions) -> Result<AnyConnection, ColdError> {
    let is_default_mode = verifies_by_default(&options);
    let parameters: Vec<(String, String)> = options.database_url.query_pairs().into_owned().collect();
    let (mut timeout, mut wanted, mut requires_binding) = (WITHIN, "any", false);
    options.database_url.set_query(None);
    for (name, value) in &parameters {
        match (name.as_str(), value.as_str()) {
            ("connect_timeout", seconds) => {
                timeout =
                    seconds.parse().ok().filter(|seconds| *seconds > 0).map_or(WITHIN, Duration::from_secs);
            }
            ("target_session_attrs", attributes) => wanted = attributes,
            ("channel_binding", mode) => requires_binding = mode == "require",
            (name, value) => {
                // With `allow`, the driver never tries TLS, even if the server requires it.
                let value =
                    if matches!((name, value), ("sslmode" | "ssl-mode", "allow")) { "prefer" } else { value };
                options.database_url.query_pairs_mut().append_pair(name, value);
            }
        }
    }
    if requires_binding || is_default_mode {
        // The driver has no channel binding. A verified certificate also keeps the password and the data from an impostor, and
        // lets the URLs of hosted databases work. The last `sslmode` in the URL applies.
        options.database_url.query_pairs_mut().append_pair("sslmode", "verify-full");
    }
    let advice = match (requires_binding, is_default_mode) {
        (true, _) => BINDING_ADVICE,
        (false, true) => DEFAULT_MODE_ADVICE,
        (false, false) => "",
    };
    let connected = tokio::time::timeout(timeout, options.connect()).await;
    let connected = connected.map_err(|_| away(format!("no answer in {} s", timeout.as_secs())))?;
    let mut connection = connected.map_err(|error| away(explain(&error.to_string()) + advice))?;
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

fn explain(error: &str) -> String {
    match error.contains("extra_float_digits") {
        true => format!("{error}; in PgBouncer, set `ignore_startup_parameters = extra_float_digits`"),
        false => error.into(),
    }
}
