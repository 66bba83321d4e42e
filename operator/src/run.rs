//! The process: elector, controllers, webhook.
//!
//! ```text
//! every replica:  admin 9090, webhook 9443 (+ its certificate), elector
//! the leader:     one controller a kind
//! SIGTERM:        controllers end -> the Lease is given back -> webhook and admin end -> 0
//! Lease lost:     the process ends at once, whatever controllers are doing; no orderly end is due
//! ```

use crate::access::{AccessPolicies, Tenants};
use crate::backup::{Backups, Restores, Schedules};
use crate::cli::Run;
use crate::control::KubeConnector;
use crate::control_plane::ControlPlanes;
use crate::ctx::Ctx;
use crate::elector::{self, Elector, Leadership};
use crate::error::{Error, Result};
use crate::link::Links;
use crate::migration::Migrations;
use crate::plan::{self, Plans};
use crate::router::Routers;
use crate::store_cluster::StoreClusters;
use crate::table::Tables;
use crate::{client, definitions, driver, finalizer, telemetry, webhook};
use k8s_openapi::api::coordination::v1::Lease;
use kube::{Api, Config};
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use undb_runtime::admin::{self, Readiness};
use undb_runtime::{Shutdown, Tasks, rpc};

/// How the process ended, if it did not fail.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum End {
    /// As it was told to.
    Orderly,
    /// Another replica leads now; this one must not do anything more.
    LeadershipLost { reason: String },
}

/// Why it could not start, or go on.
#[derive(Debug, thiserror::Error)]
pub enum Failure {
    #[error("cannot reach the API server: {0}; in a Pod it needs a service account, elsewhere a kubeconfig")]
    ApiServer(String),
    #[error(
        "the resource definitions of {group} are missing or outdated: the API server does not serve {missing}; \
         install them with `undb-operator crds | kubectl apply --server-side --force-conflicts -f -`, or upgrade \
         the chart undb-crds"
    )]
    Definitions { missing: String, group: String },
    #[error(transparent)]
    Runtime(#[from] undb_runtime::RuntimeError),
    #[error("{0}")]
    Task(String),
}

/// One controller: named for its kind.
type Controller = (&'static str, Pin<Box<dyn Future<Output = Result<()>> + Send>>);

/// All of them, to be polled by the leader only.
fn controllers(ctx: &Arc<Ctx>, shutdown: &Shutdown) -> Vec<Controller> {
    vec![
        ("ControlPlane", Box::pin(driver::run::<ControlPlanes>(ctx.clone(), shutdown.clone()))),
        ("StoreCluster", Box::pin(driver::run::<StoreClusters>(ctx.clone(), shutdown.clone()))),
        ("Router", Box::pin(driver::run::<Routers>(ctx.clone(), shutdown.clone()))),
        ("Tenant", Box::pin(driver::run::<Tenants>(ctx.clone(), shutdown.clone()))),
        ("AccessPolicy", Box::pin(driver::run::<AccessPolicies>(ctx.clone(), shutdown.clone()))),
        ("Table", Box::pin(driver::run::<Tables>(ctx.clone(), shutdown.clone()))),
        ("Backup", Box::pin(driver::run::<Backups>(ctx.clone(), shutdown.clone()))),
        ("BackupSchedule", Box::pin(driver::run::<Schedules>(ctx.clone(), shutdown.clone()))),
        ("Restore", Box::pin(driver::run::<Restores>(ctx.clone(), shutdown.clone()))),
        ("TableMigration", Box::pin(driver::run::<Migrations>(ctx.clone(), shutdown.clone()))),
        ("TableLink", Box::pin(driver::run::<Links>(ctx.clone(), shutdown.clone()))),
        ("Plan", Box::pin(driver::run::<Plans>(ctx.clone(), shutdown.clone()))),
        ("Plan mirror", Box::pin(plan::mirror::run(ctx.clone(), shutdown.clone()))),
    ]
}

/// Runs until told to end, or until leadership is lost.
pub async fn run(options: Run) -> Result<End, Failure> {
    // kube's own connector takes whatever provider is installed: there is one in the tree.
    undb_runtime::tls::install_default_provider();
    let shutdown = Shutdown::on_signals(options.grace());
    let _first_recorder = admin::install_metrics();
    let admin_listener = rpc::bind(&options.listen_address(&options.admin), "--admin").await?;
    let webhook_listener =
        rpc::bind(&options.listen_address(&options.webhook_listen), "--webhook-listen").await?;
    let config = Config::infer().await.map_err(|e| Failure::ApiServer(e.to_string()))?;
    let client = client::of_one_attempt(config).map_err(|e| Failure::ApiServer(e.to_string()))?;
    let settings = options.settings();
    tracing::info!(
        version = env!("CARGO_PKG_VERSION"),
        commit = undb_runtime::process::commit(),
        image = settings.image,
        namespace = settings.namespace,
        watch_namespaces = ?settings.watch_namespaces,
        "operator starting"
    );
    let connector = Arc::new(KubeConnector::new(client.clone(), settings.unsafe_gate_off));
    let ctx = Ctx::new(client.clone(), settings, connector);
    let tasks = Tasks::new(shutdown.clone());
    let readiness = Readiness::default();
    let page = admin::router(readiness.clone());
    tasks.spawn_critical("admin", admin::serve(admin_listener, page, shutdown.clone()));
    definitions::check(&client).await?;

    let (leadership_tx, leadership_rx) = watch::channel(Leadership::Following);
    let end = CancellationToken::new();
    serve_webhook(&tasks, &ctx, webhook_listener, &readiness, leadership_rx.clone());
    let identity = format!("{}_{:08x}", ctx.settings.pod_name, rand::random::<u32>());
    let leases: Api<Lease> = Api::namespaced(client, &ctx.settings.namespace);
    let elector = Elector::new(identity, options.terms());
    let election = elector::run(leases, options.lease.clone(), elector, end.clone(), leadership_tx);
    tasks.spawn_lasting("elector", election);

    let ended = lead(leadership_rx, end, &shutdown, |shutdown| controllers(&ctx, shutdown)).await;
    if let Ok(End::LeadershipLost { .. }) = ended {
        return ended;
    }
    shutdown.begin();
    let released = tokio::time::timeout(RELEASE, release(&ctx)).await;
    if !matches!(released, Ok(Ok(()))) {
        tracing::warn!(?released, "could not check for finalizers to release");
    }
    tasks.join().await.map_err(|failure| Failure::Task(failure.to_string()))?;
    ended
}

/// Of each kind with a finalizer: see [`finalizer::release`].
async fn release(ctx: &Ctx) -> Result<()> {
    finalizer::release::<undb_crd::AccessPolicy>(ctx).await?;
    finalizer::release::<undb_crd::Tenant>(ctx).await?;
    finalizer::release::<undb_crd::Router>(ctx).await?;
    finalizer::release::<undb_crd::TableLink>(ctx).await?;
    finalizer::release::<undb_crd::Table>(ctx).await?;
    crate::table::scope::release_team_tables(ctx).await
}

fn serve_webhook(
    tasks: &Tasks,
    ctx: &Arc<Ctx>,
    listener: tokio::net::TcpListener,
    readiness: &Readiness,
    leadership_rx: watch::Receiver<Leadership>,
) {
    let shutdown = tasks.shutdown().clone();
    let identity = webhook::Identity::default();
    let ready = identity.clone();
    readiness.register("webhook", move || ready.ready());
    let router = webhook::router(ctx.clone(), identity.clone());
    tasks.spawn_critical("webhook", webhook::serve(listener, identity.clone(), router, shutdown.clone()));
    let leads = move || matches!(*leadership_rx.borrow(), Leadership::Leading { .. });
    let maintained = webhook::maintain(ctx.clone(), identity, leads, shutdown);
    tasks.spawn_critical("webhook certificate", maintained);
}

/// Starts controllers while this process leads; on an orderly end they stop before the Lease is given back.
async fn lead(
    mut leadership_rx: watch::Receiver<Leadership>,
    end: CancellationToken,
    shutdown: &Shutdown,
    controllers: impl Fn(&Shutdown) -> Vec<Controller>,
) -> Result<End, Failure> {
    telemetry::leads(telemetry::Leads::No);
    let led = tokio::select! {
        () = shutdown.begun() => false,
        led = leadership_rx.wait_for(|now| *now != Leadership::Following) => led.is_ok(),
    };
    let mut outcome = Ok(End::Orderly);
    if led {
        telemetry::leads(telemetry::Leads::Yes);
        let running = Tasks::new(shutdown.child());
        for (name, controller) in controllers(running.shutdown()) {
            running.spawn_critical(name, controller);
        }
        let lost = leadership_rx.wait_for(|now| matches!(now, Leadership::Lost { .. }));
        tokio::select! {
            biased;
            Ok(lost) = lost => {
                telemetry::leads(telemetry::Leads::No);
                let reason = match &*lost {
                    Leadership::Lost { reason } => reason.clone(),
                    other => format!("{other:?}"),
                };
                // No controller is waited for: another replica may lead already.
                return Ok(End::LeadershipLost { reason });
            }
            joined = join(&running, shutdown) => {
                if let Err(failure) = joined {
                    outcome = Err(Failure::Task(failure.to_string()));
                }
            }
        }
    }
    end.cancel();
    let over = leadership_rx.wait_for(|now| matches!(now, Leadership::Over | Leadership::Lost { .. }));
    let _late = tokio::time::timeout(RELEASE, over).await;
    telemetry::leads(telemetry::Leads::No);
    outcome
}

/// How long giving the Lease back may take; without it others wait for it to run out.
const RELEASE: Duration = Duration::from_secs(5);

/// Controllers end when the process does, or when one of them fails.
async fn join(running: &Tasks, shutdown: &Shutdown) -> Result<(), undb_runtime::TaskFailure> {
    tokio::select! {
        () = shutdown.begun() => {}
        () = running.shutdown().token().cancelled_owned() => {}
    }
    running.shutdown().begin();
    running.join().await
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        Self::Task(error.to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use parking_lot::Mutex;

    fn noted(notes: &Arc<Mutex<Vec<&'static str>>>, shutdown: &Shutdown) -> Vec<Controller> {
        let (notes, shutdown) = (notes.clone(), shutdown.clone());
        notes.lock().push("started");
        let controller = async move {
            shutdown.begun().await;
            tokio::time::sleep(Duration::from_secs(3)).await;
            notes.lock().push("stopped");
            Ok(())
        };
        vec![("Table", Box::pin(controller))]
    }

    struct Leading {
        leadership_tx: watch::Sender<Leadership>,
        end: CancellationToken,
        shutdown: Shutdown,
        notes: Arc<Mutex<Vec<&'static str>>>,
        ended: tokio::task::JoinHandle<Result<End, Failure>>,
    }

    fn start() -> Leading {
        let (leadership_tx, leadership_rx) = watch::channel(Leadership::Following);
        let end = CancellationToken::new();
        let shutdown = Shutdown::new(Duration::from_secs(25));
        let notes: Arc<Mutex<Vec<&'static str>>> = Arc::default();
        let ended = {
            let (end, shutdown, notes) = (end.clone(), shutdown.clone(), notes.clone());
            tokio::spawn(async move { lead(leadership_rx, end, &shutdown, |s| noted(&notes, s)).await })
        };
        Leading { leadership_tx, end, shutdown, notes, ended }
    }

    #[tokio::test(start_paused = true)]
    async fn a_follower_starts_nothing_and_ends_in_order() {
        let leading = start();
        tokio::time::sleep(Duration::from_secs(100)).await;
        leading.shutdown.begin();
        leading.end.cancelled().await;
        leading.leadership_tx.send_replace(Leadership::Over);
        assert_eq!(leading.ended.await.expect("joined").expect("no failure"), End::Orderly);
        assert!(leading.notes.lock().is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn the_lease_is_given_back_only_after_the_controllers_have_stopped() {
        let leading = start();
        leading.leadership_tx.send_replace(Leadership::Leading { transitions: 1 });
        tokio::time::sleep(Duration::from_secs(1)).await;
        assert_eq!(*leading.notes.lock(), ["started"]);
        leading.shutdown.begin();
        tokio::time::sleep(Duration::from_secs(1)).await;
        assert!(!leading.end.is_cancelled(), "the controllers still run");
        leading.end.cancelled().await;
        assert_eq!(*leading.notes.lock(), ["started", "stopped"]);
        leading.leadership_tx.send_replace(Leadership::Over);
        assert_eq!(leading.ended.await.expect("joined").expect("no failure"), End::Orderly);
    }

    #[tokio::test(start_paused = true)]
    async fn losing_the_lease_ends_at_once_and_waits_for_nobody() {
        let leading = start();
        leading.leadership_tx.send_replace(Leadership::Leading { transitions: 1 });
        tokio::time::sleep(Duration::from_secs(1)).await;
        let before = tokio::time::Instant::now();
        leading.leadership_tx.send_replace(Leadership::Lost { reason: "asleep".into() });
        let ended = leading.ended.await.expect("joined").expect("no failure");
        assert_eq!(ended, End::LeadershipLost { reason: "asleep".into() });
        assert_eq!(before.elapsed(), Duration::ZERO);
        assert!(!leading.end.is_cancelled(), "nothing is given back");
    }
}
