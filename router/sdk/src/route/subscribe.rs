//! The task that listens to a router and keeps all open tables fresh.
//!
//! ```text
//! connect to a router ──> say which tables and versions ──> snapshot | delta | digests ...
//!        ^ next router, pausing 100 ms to 5 s                  │ stream ends, 35 s of silence, goaway
//!        └─────────────────────────────────────────────────────┘
//! ```
//! An update that does not fit is dropped and a snapshot is asked for, as after a delta for another base or a
//! digest that differs (it is the server's; here it is only compared). A router that is away costs freshness,
//! not service: errors of stores teach the leaders and ranges that matter.

use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;
use undb_proto::v1::{self, ErrorCode, route_update::Update, router_client::RouterClient};
use undb_runtime::{Backoff, rpc};

use super::table::{Refused, version_of};
use crate::client::Core;
use crate::login::showing;

const SILENCE_MAX: Duration = Duration::from_secs(35);
const REDISCOVER_TIMEOUT: Duration = Duration::from_secs(2);
/// The shortest time between two reports that no digest has prompted.
const REPORT_PAUSE: Duration = Duration::from_secs(10);
/// A router takes no more in one subscription. Of further tables the stores' refusals teach what has changed.
const TABLES_MAX: usize = 16_384;
/// Likewise: half of what a router takes in one message.
const TICKETS_BYTES_MAX: usize = 512 << 10;

/// Runs until the client is dropped.
pub(crate) async fn subscribe(core: Weak<Core>) {
    let mut backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(5));
    let mut turn = rand::random::<u32>() as usize;
    loop {
        let Some(strong) = core.upgrade() else { return };
        let routers = strong.discovery.load().routers.clone();
        turn = turn.wrapping_add(1);
        if let Some(router) = routers.get(turn % routers.len().max(1)) {
            let began = Instant::now();
            let reason = listen(strong, &core, router).await;
            tracing::debug!(router, reason, "route subscription ended");
            // Only one that lasted is a success: a router may accept each subscription and end it at once.
            if began.elapsed() > SILENCE_MAX {
                backoff.reset();
            }
        }
        tokio::time::sleep(backoff.next_delay()).await;
        // Not where a router has just said who they are.
        if let Some(strong) = core.upgrade().filter(|strong| strong.discovery.load().routers == routers) {
            let _ = strong.rediscover(Instant::now() + REDISCOVER_TIMEOUT).await;
        }
    }
}

/// One subscription; returns why it ended. Holds the client only while it handles something.
async fn listen(strong: Arc<Core>, core: &Weak<Core>, router: &str) -> String {
    let channel = match strong.router_channel(router) {
        Ok(channel) => channel,
        Err(error) => return error.to_string(),
    };
    let (tables_changed, intercepts) = (strong.tables_changed.clone(), strong.intercepts.clone());
    let (requests, outgoing) = mpsc::channel(16);
    let _ = requests.try_send(request(&strong, &[]));
    let login = strong.login.clone();
    // Before the first wait: this task must not keep a client alive that nobody uses any more.
    drop(strong);
    let mut issued = None;
    if let Some(login) = login {
        // A new one: the subscription lasts as long as this counts.
        issued = login.renew("", login.held("")).await.ok().or_else(|| login.held(""));
        if issued.is_none() {
            return "no ticket".into();
        }
    }
    let mut client = RouterClient::new(channel).max_decoding_message_size(rpc::MESSAGE_BYTES_MAX);
    let opened = tokio::time::timeout(
        Duration::from_secs(2),
        client.subscribe(showing(issued.as_deref(), ReceiverStream::new(outgoing))),
    );
    let mut updates = match opened.await {
        Ok(Ok(response)) => response.into_inner(),
        Ok(Err(status)) => return status.message().to_owned(),
        Err(_) => return "no answer".into(),
    };
    let mut silent_until = Instant::now() + SILENCE_MAX;
    let mut report_from = Instant::now();
    loop {
        let mut unfit = Vec::new();
        tokio::select! {
            update = updates.message() => {
                let Some(core) = core.upgrade() else { return "client dropped".into() };
                if matches!(&update, Ok(Some(v1::RouteUpdate { update: Some(Update::Digests(_)), .. }))) {
                    core.intercepts.report(&client, issued.as_deref());
                }
                match update {
                    Ok(Some(update)) => match handle(&core, update) {
                        Handled::Fine => {}
                        Handled::Unfit(tables) => unfit = tables,
                        Handled::End(reason) => return reason,
                    },
                    Ok(None) => return "the router ended the stream".into(),
                    Err(status) => return status.message().to_owned(),
                }
                silent_until = Instant::now() + SILENCE_MAX;
                if unfit.is_empty() { continue }
            }
            () = tables_changed.notified() => {}
            () = async { tokio::time::sleep_until(report_from).await; intercepts.noted.notified().await } => {
                let Some(core) = core.upgrade() else { return "client dropped".into() };
                core.intercepts.report(&client, issued.as_deref());
                report_from = Instant::now() + REPORT_PAUSE;
                continue;
            }
            () = tokio::time::sleep_until(silent_until) => return "silence".into(),
        }
        let Some(core) = core.upgrade() else { return "client dropped".into() };
        if requests.try_send(request(&core, &unfit)).is_err() {
            return "the router does not accept requests".into();
        }
    }
}

/// Which tables, and what is known of each; nothing of those in `unfit`, which asks for a snapshot.
fn request(core: &Core, unfit: &[String]) -> v1::SubscribeRequest {
    let mut tickets_bytes = 0;
    let known = |route: Arc<super::LiveRoute>| {
        let (incarnation, version) = route.current().version;
        // A deleted table needs the whole route of its successor, even if a late notice has outdated that very route.
        let fits = !unfit.contains(&route.name) && !route.is_gone();
        let held = core.login.as_ref().and_then(|login| login.held(&route.name));
        tickets_bytes += held.as_ref().map_or(0, |held| held.signed.len());
        v1::KnownTable {
            ticket: held
                .filter(|_| tickets_bytes <= TICKETS_BYTES_MAX)
                .map(|held| held.signed.clone())
                .unwrap_or_default(),
            table: route.name.clone(),
            known: fits.then_some(v1::RouteVersion { incarnation, version }),
        }
    };
    v1::SubscribeRequest {
        cluster_id: core.discovery.load().cluster_id.clone(),
        // It travels in the call's metadata.
        token: String::new(),
        groups_known: core.options.door.as_ref().map(|door| door.groups().revision),
        level: undb_types::LEVEL,
        tables: core.open_tables().into_iter().take(TABLES_MAX).map(known).collect(),
    }
}

enum Handled {
    Fine,
    Unfit(Vec<String>),
    End(String),
}

fn handle(core: &Arc<Core>, update: v1::RouteUpdate) -> Handled {
    let named = update.table;
    match update.update {
        Some(Update::Snapshot(route)) => {
            let Some(live) = core.open_table(&route.name) else { return Handled::Fine };
            // Asking again at once would bring the same hole again: the next digest asks.
            if let Err(refused) = live.take_snapshot(route, core)
                && !matches!(refused, Refused::Older | Refused::Held)
            {
                tracing::warn!(table = live.name, %refused, "route snapshot refused, keeping the last good one");
            }
            Handled::Fine
        }
        Some(Update::Delta(delta)) => {
            // A delta that was on its way when this client deleted the table must not bring it back.
            let Some(live) = core.open_table(&delta.name).filter(|live| !live.is_gone()) else {
                return Handled::Fine;
            };
            match live.take_delta(delta, core) {
                Ok(()) | Err(Refused::Older | Refused::Held) => Handled::Fine,
                Err(refused) => {
                    tracing::debug!(table = live.name, %refused, "route delta refused");
                    Handled::Unfit(vec![live.name.clone()])
                }
            }
        }
        Some(Update::Digests(digests)) => {
            let differs = |d: &v1::TableDigest| {
                let Some(live) = core.open_table(&d.table) else { return false };
                let (known, theirs) = (live.current(), version_of(&d.version));
                theirs > known.version || (theirs == known.version && d.digest != known.digest)
            };
            // What was held and dropped is asked for again when a person lets it through.
            let mut unfit = core.intercepts.take_passes(digests.passes);
            unfit.extend(digests.digests.iter().filter(|d| differs(d)).map(|d| d.table.clone()));
            if unfit.is_empty() { Handled::Fine } else { Handled::Unfit(unfit) }
        }
        Some(Update::Goaway(goaway)) => {
            core.turn_to(goaway.endpoints);
            Handled::End("goaway".into())
        }
        Some(Update::Groups(groups)) => {
            super::take_groups(&core.options, &core.cache, Some(groups));
            if core.turn_to_own_group() {
                Handled::End("its group has other routers".into())
            } else {
                Handled::Fine
            }
        }
        Some(Update::Error(error)) if error.rule() == v1::Rule::EmptiesTable => {
            if let Some(live) = core.open_table(&named) {
                live.take_absence(core);
            }
            Handled::Fine
        }
        Some(Update::Error(error)) if error.code() == ErrorCode::TableNotFound => {
            core.close_table(&named);
            Handled::Fine
        }
        Some(Update::Error(error)) => Handled::End(error.message),
        None => Handled::Fine,
    }
}
