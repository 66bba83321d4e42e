//! Every process reports itself to cluster control, which uses the reports as evidence for the health verdict.
//!
//! ```text
//! meta, control, router, access, store ---------------> the holder of the control lease
//! proxy, graph, planner, link ----------> access ---'
//! ```
//! A report that fails is not queued, and nothing in the process waits for it. Each answer carries the cluster's time, which is how
//! a process learns whether its own clock is right (docs/internals/clocks.md).

use crate::access::{Caller, Callers};
use crate::running::Shell;
use std::collections::VecDeque;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tonic::service::Interceptor;
use tonic::{Request, Status};
use undb_proto::v1;
use undb_proto::v1::health_client::HealthClient;
use undb_proto::v1::health_server::{Health, HealthServer};
use undb_runtime::admin::Readiness;
use undb_runtime::rpc::{AuthChannel, Routes, auth_channel};
use undb_runtime::{
    CallCheck, Clock, Concern, Concerns, Credentials, RoleTokens, RuntimeError, Shutdown, Tls, TlsFiles,
};

const REPORT_INTERVAL: Duration = Duration::from_secs(3);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
const CALL_TIMEOUT: Duration = Duration::from_secs(2);
/// The time in a slower answer is too inexact.
const ROUND_TRIP_MAX: Duration = Duration::from_secs(2);
const REPORT_BYTES_MAX: usize = 128 << 10;
/// Of one process.
pub(crate) const CONCERNS_MAX: usize = 12;
pub(crate) const CONCERN_CHARS_MAX: usize = 500;

/// A process that does not follow metadata, or one part of `undb dev`.
#[derive(Clone, Default)]
pub struct Process {
    /// As in `undb run ROLE`.
    pub role: &'static str,
    /// The RouterGroup of a proxy.
    pub group: String,
    /// Where it listens.
    pub address: String,
    /// The ID of a store.
    pub store_id: u64,
    /// Summarizes the requests of a store.
    pub requests: Option<Arc<dyn Fn() -> v1::RequestStats + Send + Sync>>,
    /// Whether it is a part of `undb dev`.
    pub is_embedded: bool,
    /// Its readiness checks.
    pub readiness: Readiness,
    /// The concerns of its role.
    pub concerns: Concerns,
}

impl Process {
    /// Reports to any of `endpoints`, which are access or control processes, until `shutdown` begins.
    pub fn start_reporting(self, endpoints: Vec<String>, credentials: Credentials, shutdown: &Shutdown) {
        let reporting = {
            let mut reporter = Reporter::new(credentials, self.concerns.clone());
            // The parts of `undb dev` share one process, whose concerns only one of them reports.
            if self.is_embedded && self.role != "control" {
                reporter.of_process = Concerns::default();
            }
            self.report_forever(endpoints, reporter)
        };
        // Detached: it holds nothing that must be released, and ends with the shutdown.
        tokio::spawn(shutdown.token().run_until_cancelled_owned(reporting));
    }

    async fn report_forever(self, endpoints: Vec<String>, mut reporter: Reporter) {
        let identity = v1::ProcessReport {
            group: self.group,
            id: self.store_id,
            is_embedded: self.is_embedded,
            ..describe(self.role, &self.address)
        };
        loop {
            let mut report = identity.clone();
            report.not_ready = self.readiness.check().err().unwrap_or_default();
            if let Some(summarize) = self.requests.clone() {
                report.requests = tokio::task::spawn_blocking(move || summarize()).await.ok();
            }
            reporter.send_and_pause(endpoints.clone(), report).await;
        }
    }
}

/// Asks cluster control for the time, so that a store with a wrong clock does not begin by expiring records. It gives up after
/// two seconds, because a store must also start without the control plane.
pub async fn learn_time(endpoints: Vec<String>, credentials: Credentials) {
    let ask = async |endpoint| {
        Reporter::new(credentials.clone(), Concerns::default())
            .send(vec![endpoint], &Default::default())
            .await
    };
    let _unreachable =
        tokio::time::timeout(CALL_TIMEOUT, futures::future::join_all(endpoints.into_iter().map(ask))).await;
}

/// Returns the token and the certificates that a process with this configuration shows to others.
pub fn credentials(
    token_file: Option<&Path>,
    admin_token_file: Option<&Path>,
    tls: Option<TlsFiles>,
) -> Result<Credentials, RuntimeError> {
    let tokens = RoleTokens::open(token_file, admin_token_file)?;
    Ok(Credentials::new(tokens.shown(), tls.map(Tls::open).transpose()?))
}

/// Starts to report a role of the control plane. `holder` returns the address in the control lease.
pub(crate) fn start_in_control_plane(
    shell: &Shell,
    identity: v1::ProcessReport,
    holder: impl Fn() -> String + Send + 'static,
) {
    let readiness = shell.readiness.clone();
    let mut reporter = Reporter::new(shell.credentials.clone(), shell.concerns.clone());
    shell.tasks.spawn_until_end("report", async move {
        loop {
            let (not_ready, targets) = (readiness.check().err().unwrap_or_default(), vec![holder()]);
            reporter.send_and_pause(targets, v1::ProcessReport { not_ready, ..identity.clone() }).await;
        }
    });
}

/// Returns the parts of this process's report that never change.
pub(crate) fn describe(role: &str, address: &str) -> v1::ProcessReport {
    let host = std::fs::read_to_string("/proc/sys/kernel/hostname").or_else(|_| std::env::var("HOSTNAME"));
    let host = host.unwrap_or_default().trim().to_owned();
    let node = std::env::var("UNDB_NODE").ok().filter(|node| !node.is_empty());
    v1::ProcessReport {
        role: role.into(),
        address: address.into(),
        node: node.unwrap_or_else(|| host.clone()),
        host,
        version: env!("CARGO_PKG_VERSION").into(),
        commit: undb_runtime::process::commit().into(),
        level: undb_types::LEVEL,
        is_managed: std::env::var_os("UNDB_MANAGED_BY").is_some(),
        ..Default::default()
    }
}

/// Sends reports over one connection, for as long as that connection works.
pub(crate) struct Reporter {
    credentials: Credentials,
    of_role: Concerns,
    of_process: Concerns,
    connection: Option<(String, HealthClient<AuthChannel>)>,
}

impl Reporter {
    pub fn new(credentials: Credentials, of_role: Concerns) -> Self {
        Clock::real().resist_jumps();
        Self { credentials, of_role, of_process: Concerns::of_process(), connection: None }
    }

    async fn concerns(&self) -> Vec<v1::ProcessConcern> {
        let (of_role, of_process) = (self.of_role.clone(), self.of_process.clone());
        let listed = tokio::task::spawn_blocking(move || [of_role.list(), of_process.list()].concat()).await;
        let mut all = listed.unwrap_or_default();
        all.sort_by_key(|concern| !concern.is_problem);
        let to_wire = |concern: Concern| v1::ProcessConcern {
            kind: concern.kind.into(),
            message: concern.message.chars().take(CONCERN_CHARS_MAX).collect(),
            is_problem: concern.is_problem,
        };
        all.into_iter().take(CONCERNS_MAX).map(to_wire).collect()
    }

    /// Sends a report, and waits until the next is due. That is sooner after a failure, so that recovery shows quickly.
    pub async fn send_and_pause(&mut self, targets: Vec<String>, mut report: v1::ProcessReport) {
        report.uptime_ms = u64::try_from(undb_runtime::process::uptime().as_millis()).unwrap_or(u64::MAX);
        report.concerns = self.concerns().await;
        let is_settled = self.send(targets, &report).await && report.probe_failure.is_none();
        tokio::time::sleep(if is_settled { REPORT_INTERVAL } else { RETRY_INTERVAL }).await;
    }

    /// Tries the target that answered last, then the others, and follows one redirect.
    async fn send(&mut self, targets: Vec<String>, report: &v1::ProcessReport) -> bool {
        let mut queue = VecDeque::from(targets);
        if let Some((last, _)) = &self.connection {
            queue.retain(|target| target != last);
            queue.push_front(last.clone());
        }
        let mut may_redirect = true;
        while let Some(target) = queue.pop_front() {
            let Some(response) = self.call(target, report.clone()).await else { continue };
            if response.error.is_none() {
                return true;
            }
            if !response.owner_address.is_empty() && std::mem::take(&mut may_redirect) {
                queue.push_front(response.owner_address);
            }
        }
        false
    }

    async fn call(
        &mut self,
        target: String,
        mut report: v1::ProcessReport,
    ) -> Option<v1::ProcessReportResponse> {
        let (clock, sent) = (Clock::real(), Instant::now());
        let (wall_ms, time_ms) = (clock.wall_ms(), clock.now_ms());
        report.clock = Some(v1::ProcessClock { wall_ms, time_ms, is_confirmed: clock.is_confirmed() });
        let mut client = match self.connection.take().filter(|(address, _)| *address == target) {
            Some((_, client)) => client,
            None => HealthClient::new(auth_channel(&target, self.credentials.clone()).ok()?),
        };
        let response =
            tokio::time::timeout(CALL_TIMEOUT, client.report(report)).await.ok()?.ok()?.into_inner();
        if response.time_ms > 0 && sent.elapsed() <= ROUND_TRIP_MAX {
            let time_ms = response.time_ms.saturating_add(sent.elapsed().as_millis() as u64 / 2);
            if response.is_time_agreed { clock.confirm(time_ms) } else { clock.limit(time_ms) }
        }
        self.connection = Some((target, client));
        Some(response)
    }
}

/// What a server does with a report whose sender is allowed to send it.
#[tonic::async_trait]
pub(crate) trait ReportSink: Send + Sync + 'static {
    async fn accept(&self, report: v1::ProcessReport) -> v1::ProcessReportResponse;
    async fn survey(&self, request: v1::SurveyRequest) -> Result<v1::SurveyResponse, v1::Error>;
}

/// Adds the Health service.
pub(crate) fn add_to(routes: Routes, sink: impl ReportSink, callers: &Callers, shell: &Shell) -> Routes {
    let service = HealthServer::new(Authorized { sink, admin: shell.admin.clone() });
    routes.add_service(callers.before(service.max_decoding_message_size(REPORT_BYTES_MAX), &shell.check))
}

struct Authorized<S> {
    sink: S,
    admin: CallCheck,
}

#[tonic::async_trait]
impl<S: ReportSink> Health for Authorized<S> {
    async fn report(
        &self,
        request: Request<v1::ProcessReport>,
    ) -> Result<tonic::Response<v1::ProcessReportResponse>, Status> {
        if Caller::of(&request)?.user().is_some() {
            return Err(Status::permission_denied("reporting a process requires a cluster token"));
        }
        let (metadata, extensions, report) = request.into_parts();
        // Proxies have only the client token.
        if !matches!(report.role.as_str(), "proxy" | "graph") {
            self.admin.clone().call(Request::from_parts(metadata, extensions, ()))?;
        }
        Ok(tonic::Response::new(self.sink.accept(report).await))
    }

    async fn survey(
        &self,
        request: Request<v1::SurveyRequest>,
    ) -> Result<tonic::Response<v1::SurveyResponse>, Status> {
        if Caller::of(&request)?.user().is_some() {
            return Err(Status::permission_denied("surveying a table requires a cluster token"));
        }
        let failed = |error| v1::SurveyResponse { error: Some(error), ..Default::default() };
        Ok(tonic::Response::new(self.sink.survey(request.into_inner()).await.unwrap_or_else(failed)))
    }
}
