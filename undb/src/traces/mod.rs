//! Exports the spans of this process to an OpenTelemetry collector, with OTLP over HTTP (docs/operate/tracing.md).
//!
//! One request is in flight at a time, and a failed request is not retried. The memory for traces is therefore limited
//! to the queue and one batch, whatever the collector does.
//!
//! Traces use the OTLP messages but not the OpenTelemetry SDK's exporter. Spans are recorded in `undb-runtime` and exported
//! only by the `undb` binary, so applications that use the SDK gain no dependency.

mod collector;
mod encode;
mod settings;

use crate::exit::{Failure, Outcome};
use collector::Collector;
use settings::Settings;
use std::time::Duration;
use tokio::sync::mpsc::Receiver;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use undb_runtime::trace::{self, FinishedSpan};

const BATCH_SPANS_MAX: usize = 512;
/// The longest time for which the last spans can delay the end of the process.
const FLUSH_WITHIN: Duration = Duration::from_secs(1);

/// The task that exports spans.
pub struct Exporter {
    stopping: CancellationToken,
    task: JoinHandle<()>,
}

/// Turns tracing on if the environment names a collector. `role` is a part of the default service name.
pub fn start(role: &str) -> Outcome<Option<Exporter>> {
    let variable = |name: &str| std::env::var_os(name).map(|value| value.to_string_lossy().into_owned());
    let Some(settings) = Settings::read(role, &variable)? else { return Ok(None) };
    let collector = Collector::new(&settings)?;
    let spans = trace::install(settings.sampler, settings.queue_len)
        .ok_or_else(|| Failure::internal("tracing was started twice"))?;
    tracing::info!(collector = settings.endpoint.host_str(), "exporting traces");
    let stopping = CancellationToken::new();
    // Detached: it must outlive the role's tasks to send their last spans, and `Exporter::stop` ends it.
    let task = tokio::spawn(export(spans, collector, settings.delay, stopping.clone()));
    Ok(Some(Exporter { stopping, task }))
}

impl Exporter {
    /// Sends the queued spans, unless the collector takes more than a moment.
    pub async fn stop(mut self) {
        self.stopping.cancel();
        if tokio::time::timeout(FLUSH_WITHIN, &mut self.task).await.is_err() {
            self.task.abort();
        }
    }
}

async fn export(
    mut spans: Receiver<FinishedSpan>,
    collector: Collector,
    delay: Duration,
    stopping: CancellationToken,
) {
    const CANNOT_EXPORT: &str =
        "cannot export traces, so spans are dropped; check the collector and OTEL_EXPORTER_OTLP_ENDPOINT";
    let (mut is_failing, mut _raised) = (false, None);
    loop {
        let is_last = stopping.run_until_cancelled(tokio::time::sleep(delay)).await.is_none();
        // Spans that arrive during these requests wait for the next round, so that batches stay large.
        for _ in 0..spans.len().div_ceil(BATCH_SPANS_MAX) {
            let mut batch = Vec::new();
            let count = spans.recv_many(&mut batch, BATCH_SPANS_MAX).await;
            let sent = collector.send(batch).await;
            match &sent {
                Ok(()) if is_failing => tracing::info!("the trace collector accepts spans again"),
                Err(error) if !is_failing => tracing::warn!(
                    %error,
                    "{CANNOT_EXPORT}"
                ),
                _ => {}
            }
            is_failing = sent.is_err();
            let raise = || {
                undb_runtime::Concerns::of_process()
                    .raise(undb_runtime::Concern::warning("traces", CANNOT_EXPORT))
            };
            _raised = is_failing.then(raise);
            if is_failing {
                trace::count_dropped("export_failed", count);
            } else {
                metrics::counter!("undb_trace_spans_exported_total").increment(count as u64);
            }
        }
        if is_last {
            return;
        }
    }
}
