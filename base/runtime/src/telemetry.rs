//! Tracing to stderr, as text for people or as one JSON object a line for machines.
//!
//! Messages are fixed lower-case phrases; fields carry the rest. Keys, values and tokens are never
//! logged. Every error is also a warning in the health verdict: see `concerns`.

use crate::{Concern, Concerns, RuntimeError};
use std::fmt::Write;
use std::time::Duration;
use tracing::field::{Field, Visit};
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::layer::{Context, Layer};
use tracing_subscriber::{EnvFilter, fmt, prelude::*};

/// How long a logged error stays in the verdict.
const ERROR_LISTED_FOR: Duration = Duration::from_secs(3600);

/// How a line of the log looks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Format {
    /// For people.
    #[default]
    Text,
    /// For machines.
    Json,
}

impl std::str::FromStr for Format {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text {
            "text" => Ok(Self::Text),
            "json" => Ok(Self::Json),
            other => Err(format!("unknown log format `{other}`; use text or json")),
        }
    }
}

/// Starts logging. The first call of a process counts; later ones change nothing, so that tests may
/// call it freely.
pub fn init(format: Format, filter: &str) -> Result<(), RuntimeError> {
    let filter = EnvFilter::try_new(filter)
        .map_err(|e| RuntimeError::Filter { filter: filter.into(), reason: e.to_string() })?;
    let registry =
        tracing_subscriber::registry().with(filter).with(ErrorsAsConcerns(Concerns::keep_for_process()));
    let line = fmt::layer().with_writer(std::io::stderr);
    let _already_started = match format {
        Format::Text => registry.with(line.with_ansi(false).compact()).try_init(),
        Format::Json => registry.with(line.json().flatten_event(true)).try_init(),
    };
    Ok(())
}

/// Notes the errors that UNDB's own code logs, one for each log statement.
struct ErrorsAsConcerns(Concerns);

impl<S: Subscriber> Layer<S> for ErrorsAsConcerns {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let site = event.metadata();
        if *site.level() != Level::ERROR
            || !site.target().starts_with("undb")
            || site.fields().field("in_status").is_some()
        {
            return;
        }
        let mut text = EventText::default();
        event.record(&mut text);
        let message = format!("logged an error in the last hour: {}{}", text.message, text.fields);
        self.0.note(Concern::warning(site.name(), message), ERROR_LISTED_FOR);
    }
}

#[derive(Default)]
struct EventText {
    message: String,
    fields: String,
}

impl Visit for EventText {
    fn record_debug(&mut self, field: &Field, value: &dyn std::fmt::Debug) {
        let _infallible = match field.name() {
            "message" => write!(self.message, "{value:?}"),
            name => write!(self.fields, " {name}={value:?}"),
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_logged_error_is_a_warning_for_an_hour_unless_the_status_already_has_it() {
        let concerns = Concerns::default();
        let subscriber = tracing_subscriber::registry().with(ErrorsAsConcerns(concerns.clone()));
        tracing::subscriber::with_default(subscriber, || {
            for segment in 1..=3 {
                tracing::error!(segment, "bad frame");
            }
            tracing::error!(in_status = true, "disk full");
            tracing::error!(target: "openraft", "a peer does not answer");
            tracing::warn!("retrying");
        });
        let listed = Vec::from_iter(concerns.list().into_iter().map(|one| (one.is_problem, one.message)));
        assert_eq!(listed, [(false, "logged an error in the last hour: bad frame segment=3".to_owned())]);
        tokio::time::advance(ERROR_LISTED_FOR).await;
        assert!(concerns.list().is_empty());
    }
}
