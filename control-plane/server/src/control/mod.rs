//! Cluster control: hears stores, decides with `undb_meta::plan`, and does it.
//!
//! ```text
//!  lease --epoch--> driver: plan(metadata mirror, heard, now) -> tasks --> stores, metadata
//!                      ^                     ^
//!  Admin (Apply ..) -> metadata       Register, Heartbeat (soft state) --> WatchLeaders
//! ```
//! Any number of processes may run; the one that holds the lease works, the others name it, or with
//! `tuning.shares_work` plan for a part of the tables (`duty`). Every
//! write to metadata and every call to a store carries the lease's epoch, so that an owner that was
//! paused while another took over changes nothing.
//!
//! Where to look: why something is done -> the reason in the log line `task begun`, and `undb_meta::plan`;
//! what `undb get` and `undb status` show -> `describe`, `health`; leases that let stores be down -> `gate`.

mod admin;
mod census;
mod clocks;
mod compact;
mod config;
mod conversions;
mod deleted;
mod describe;
mod driver;
mod duty;
mod encryption;
mod execute;
mod explain;
mod gate;
mod gate_ask;
mod gate_gauges;
mod gate_since;
mod gather;
mod groups;
mod health;
mod intercept;
mod kind;
mod lease;
mod level;
mod links;
mod log_marks;
mod migrations;
mod mirror;
mod monitoring;
mod moves;
mod plans;
mod quotas;
mod recovery;
mod registration;
mod reports;
mod reshape;
mod restoring;
mod review;
mod rights;
mod rollout;
mod service;
mod shared;
mod status;
mod stopped;
mod store_client;
mod stores;
mod strays;
mod surveys;
mod table_spec;
mod takeover;
pub(crate) mod usage;

pub use config::{Config, Tuning};
pub use monitoring::HealthSampler;

use crate::access::{Callers, Guard};
use crate::client::MetaClient;
use crate::running::{Bound, Shell, refuse_wildcard};
use crate::{Running, ServerError};
pub(crate) use shared::Control;

use futures::future::BoxFuture;
use lease::Lease;
use reports::Reports;
use shared::{Inner, monotonic_ms};
use std::sync::Arc;
use store_client::StoreClients;
use tonic::service::interceptor::InterceptedService;
use undb_meta::plan::Settings;
use undb_proto::v1::admin_server::AdminServer;
use undb_proto::v1::control_server::ControlServer;
use undb_runtime::rpc::{MESSAGE_BYTES_MAX, Routes};
use undb_runtime::{Clock, Shutdown};

/// Starts cluster control on its own listener.
pub fn start(config: Config, shutdown: Shutdown) -> BoxFuture<'static, Result<Running, ServerError>> {
    Box::pin(async move {
        config.validate()?;
        let tokens = [&config.token_file, &config.admin_token_file];
        let bound = Bound::open(&config.listen, &config.advertise, tokens, &config.tls, shutdown).await?;
        let shell = &bound.shell;
        refuse_wildcard(&shell.advertise)?;
        let meta = MetaClient::start(&config.meta, shell.credentials.clone(), &shell.tasks)?;
        let control = open(config.tuning, shell, meta.clone())?;
        let identity = crate::report::describe("control", &shell.advertise);
        crate::report::start_in_control_plane(shell, identity, move || {
            meta.state().control_lease().address.clone()
        });
        let offers = mirror::keep_offering(control.clone(), config.meta, shell.credentials.clone());
        shell.tasks.spawn_until_end("control-mirror", offers);
        let routes = add_to(Routes::default(), &control, shell);
        Ok(bound.serve(routes))
    })
}

/// Control without its listener; begins to ask for the lease.
pub(crate) fn open(tuning: Tuning, shell: &Shell, meta: MetaClient) -> Result<Control, ServerError> {
    tuning.validate()?;
    if tuning.unsafe_gate_off {
        const GATE_OFF: &str = "THE AVAILABILITY GATE IS OFF (tuning.unsafe_gate_off): every store may be stopped \
                                at any time, and shards will become unavailable";
        tracing::warn!("{GATE_OFF}");
        shell.concerns.watch(|| vec![undb_runtime::Concern::warning("gate", GATE_OFF)]);
    }
    let clock = Clock::real();
    let settings = settings_of(&tuning);
    let control = Control(
        Arc::new(Inner {
            lease: Lease::new(shell.advertise.clone(), tuning.lease_ttl_ms),
            reports: Reports::new(monotonic_ms(&clock), settings.clone()),
            gather: gather::Gather::new(shell.credentials.clone()),
            worker_until: tokio::time::Instant::now().into(),
            stores: StoreClients::new(shell.credentials.clone()),
            gate: gate_settings_of(&tuning),
            blocked_since: parking_lot::Mutex::default(),
            census: parking_lot::Mutex::default(),
            redirects: parking_lot::Mutex::default(),
            reused_id: parking_lot::Mutex::default(),
            recovering: Default::default(),
            applying: Default::default(),
            log_marks: Default::default(),
            links: parking_lot::Mutex::default(),
            stopped: parking_lot::Mutex::default(),
            health: health::HealthState::default(),
            surveys: parking_lot::Mutex::default(),
            callers: Callers::start("control", meta.clone(), &shell.tasks),
            asks_for_token: shell.check.asks_for_token(),
            settings,
            meta,
            clock,
            tasks: shell.tasks.clone(),
            tuning,
        }),
        None,
    );
    if control.0.tuning.shares_work {
        shell.tasks.spawn_until_end("control-worker", level::while_serving(control.clone(), duty::keep));
    }
    let own = control.clone();
    let keep = async move {
        lease::keep(&own.0.lease, &own.0.meta, || own.now().wall_ms, || own.takeover_due()).await
    };
    shell.tasks.spawn_until_end("control-lease", keep);
    shell
        .tasks
        .spawn_until_end("control-reach", level::while_serving(control.clone(), takeover::yield_if_cut_off));
    shell.tasks.spawn_until_end("control-driver", driver::drive(control.clone()));
    shell.tasks.spawn_until_end("control-level", level::keep(control.clone()));
    shell.tasks.spawn_until_end("control-conversions", conversions::keep(control.clone()));
    shell.tasks.spawn_until_end(
        "control-system-tables",
        level::while_serving(control.clone(), usage::system::keep_placed),
    );
    shell.tasks.spawn_until_end("control-log-marks", level::while_serving(control.clone(), log_marks::keep));
    shell.tasks.spawn_until_end("control-trust", level::while_serving(control.clone(), rights::keep));
    shell.tasks.spawn_until_end("control-gate-gauges", gate_gauges::keep(control.clone()));
    shell.tasks.spawn_until_end("control-monitoring", monitoring::keep(control.clone()));
    shell.tasks.spawn_until_end("control-health", health::keep(control.clone()));
    shell.tasks.spawn_until_end("control-strays", level::while_serving(control.clone(), strays::keep));
    // Ready also without the lease, since it names the holder. Else only one process could ever be ready, and
    // a rollout of several would never end.
    let known = control.clone();
    shell.readiness.register("control", move || match known.0.meta.state().control_lease().epoch {
        0 => Err("no process holds the control lease yet; check that metadata is ready".into()),
        _ => Ok(()),
    });
    Ok(control)
}

impl Control {
    /// No other process can decide, so the lease of the one before is not waited for.
    pub(crate) fn note_alone(&self) {
        self.0.lease.note_alone();
    }
}

/// Adds what control serves.
pub(crate) fn add_to(routes: Routes, control: &Control, shell: &Shell) -> Routes {
    let service = ControlServer::new(control.clone())
        .max_decoding_message_size(MESSAGE_BYTES_MAX)
        .max_encoding_message_size(MESSAGE_BYTES_MAX);
    let callers = &control.0.callers;
    let admin = AdminServer::new(Guard::new(callers, control.clone()))
        .max_decoding_message_size(MESSAGE_BYTES_MAX)
        .max_encoding_message_size(MESSAGE_BYTES_MAX);
    crate::report::add_to(routes, control.clone(), callers, shell)
        .add_service(InterceptedService::new(service, callers.audit.noting(&shell.internal)))
        .add_service(callers.before(gather::Gathering(control.clone(), admin), &shell.admin))
}

fn settings_of(tuning: &Tuning) -> Settings {
    let automatic = undb_meta::plan::Sizes::default();
    Settings {
        disconnected_ms: tuning.disconnected_ms,
        down_ms: tuning.down_ms,
        suspect_ms: tuning.suspect_ms,
        moves_per_store_max: tuning.moves_per_store_max,
        balance_moves_per_store_max: tuning.balance_moves_per_store_max,
        lag_entries_max: tuning.lag_entries_max,
        leader_cooldown_ms: tuning.leader_cooldown_ms,
        leader_moves_max: tuning.leader_moves_max,
        sizes: undb_meta::plan::Sizes {
            split_bytes: tuning.split_bytes.unwrap_or(automatic.split_bytes),
            split_bytes_min: tuning.split_bytes.unwrap_or(automatic.split_bytes_min),
            split_requests_per_s: tuning.split_requests_per_s,
            split_load_after_ms: tuning.split_load_after_ms,
            merge_after_ms: tuning.merge_after_ms,
        },
        share_default_stores: tuning.share_default_stores,
    }
}

fn gate_settings_of(tuning: &Tuning) -> undb_meta::gate::Settings {
    undb_meta::gate::Settings {
        fresh_ms: tuning.gate_fresh_ms,
        lag_entries_max: tuning.lag_entries_max,
        share_default_stores: tuning.share_default_stores,
    }
}
