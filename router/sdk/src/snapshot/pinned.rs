//! Opens, renews and closes pinned snapshots.
//!
//! A token is `STORE.NONCE.TABLE`. The table leads to a store, which passes the request on to the store that has opened the snapshot.
//! So any proxy can serve a token, and no token can make a proxy connect to an address of its choice.

use super::{Proof, Snapshot, Views};
use crate::client::Core;
use crate::invoke::TableScope;
use crate::table::unfit;
use crate::{Client, Error, Kind, Result, Table};
use bytes::Bytes;
use foldhash::HashMap;
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};
use undb_proto::v1::{self, snapshot_request::Action};

/// The stores keep a snapshot for 30 seconds after its last renewal.
const RENEW_INTERVAL: Duration = Duration::from_secs(5);
/// A proxy that reads by a token renews it at most this often.
const ATTACHED_FOR: Duration = Duration::from_secs(1);

/// Where the requests about one snapshot go.
#[derive(Clone, Debug)]
enum Handle {
    Store(Table, Bytes, v1::SnapshotId),
    Gateway(Arc<Core>, String),
}

impl Handle {
    async fn renew(&self) -> Result<()> {
        match self {
            Self::Store(table, key, id) => {
                table.call_snapshot(key.clone(), Action::Renew(*id)).await.map(drop)
            }
            Self::Gateway(core, token) => {
                gateway_of(core)?.renew_snapshot(token, core.options.timeouts.read).await
            }
        }
    }

    async fn close(&self) -> Result<()> {
        match self {
            Self::Store(table, key, id) => {
                table.call_snapshot(key.clone(), Action::Close(*id)).await.map(drop)
            }
            Self::Gateway(core, token) => {
                gateway_of(core)?.close_snapshot(token, core.options.timeouts.read).await
            }
        }
    }
}

fn gateway_of(core: &Core) -> Result<&crate::gateway::Gateway> {
    core.gateway.as_ref().ok_or_else(unfit)
}

/// Keeps a snapshot open until it is dropped.
#[derive(Debug)]
pub(super) struct Lease {
    handle: Handle,
    /// The snapshot has been closed, or left to the holder of its token.
    is_released: Arc<AtomicBool>,
    _alive: oneshot::Sender<()>,
}

impl Lease {
    fn start(handle: Handle) -> Self {
        let (is_released, (alive, dropped)) = (Arc::<AtomicBool>::default(), oneshot::channel::<()>());
        let (kept, released) = (handle.clone(), is_released.clone());
        // Detached: it ends once the lease is dropped.
        tokio::spawn(async move {
            let renewing = async {
                loop {
                    sleep(RENEW_INTERVAL).await;
                    let is_over = |error: Error| error.kind() == Kind::Reject;
                    if released.load(Ordering::Relaxed) || kept.renew().await.is_err_and(is_over) {
                        return;
                    }
                }
            };
            tokio::select! {
                _ = dropped => {}
                () = renewing => {}
            }
            if !released.load(Ordering::Relaxed) {
                // If this fails, the stores end the snapshot when its time is over.
                let _is_closed = kept.close().await;
            }
        });
        Self { handle, is_released, _alive: alive }
    }

    pub fn is_released(&self) -> bool {
        self.is_released.load(Ordering::Relaxed)
    }

    pub async fn close(&self) -> Result<()> {
        self.is_released.store(true, Ordering::Relaxed);
        self.handle.close().await
    }
}

/// Pins tables that are at one site.
pub(super) async fn open(tables: Vec<TableScope>) -> Result<Snapshot> {
    let (first, keys) = &tables[0];
    let (core, timeout) = (first.core.clone(), first.core.options.timeouts.read);
    if let Some(gateway) = &core.gateway {
        let names = tables.iter().map(|(table, _)| table.name().to_owned()).collect();
        let token = gateway.open_snapshot(names, timeout).await?;
        let lease = Lease::start(Handle::Gateway(core.clone(), token.clone()));
        return Ok(Snapshot::new(core, Proof::Gateway(token), Some(lease)));
    }
    let described = first.call("snapshot", timeout).open_snapshot(&tables).await?;
    let id = described.id.ok_or_else(unfit)?;
    let token = format!("{}.{:016x}.{}", id.store_id, id.nonce, first.name());
    let key = keys.iter().flatten().next().cloned().unwrap_or_default();
    let lease = Lease::start(Handle::Store(first.clone().with_deadline(None), key, id));
    let views = Views { token, described, routes: Mutex::default() };
    Ok(Snapshot::new(core, Proof::Views(Arc::new(views)), Some(lease)))
}

/// The snapshots that were renewed by their tokens a moment ago. Leaf lock.
#[derive(Debug, Default)]
pub(crate) struct AttachedSnapshots(Mutex<HashMap<String, (Arc<Views>, Instant)>>);

fn parse_token(token: &str) -> Result<(v1::SnapshotId, &str)> {
    let parts = || {
        let (store_id, rest) = token.split_once('.')?;
        let (nonce, table) =
            rest.split_once('.').filter(|(nonce, table)| nonce.len() == 16 && !table.is_empty())?;
        Some((
            v1::SnapshotId { store_id: store_id.parse().ok()?, nonce: u64::from_str_radix(nonce, 16).ok()? },
            table,
        ))
    };
    parts().ok_or_else(|| {
        Error::invalid("that is not the token of a snapshot; pass the token that opening it returned")
    })
}

impl Snapshot {
    /// Stops renewing a pinned snapshot, and returns its token. The token's holder must renew and close it.
    #[doc(hidden)] // For proxies.
    pub fn into_token(self) -> Result<String> {
        self.0.lease.iter().for_each(|lease| lease.is_released.store(true, Ordering::Relaxed));
        self.0.token().map(str::to_owned).ok_or_else(|| Error::invalid("only a pinned snapshot has a token"))
    }

    /// Returns the name of the first table of the snapshot with this token.
    #[doc(hidden)] // For proxies.
    pub fn first_table_of(token: &str) -> Result<&str> {
        parse_token(token).map(|(_, table)| table)
    }
}

impl Client {
    /// Returns the snapshot that a token names, and renews it unless that was done within the last second. The result neither
    /// renews nor closes it. This needs a token of the cluster.
    #[doc(hidden)] // For proxies.
    pub async fn attach_snapshot(&self, token: &str) -> Result<Snapshot> {
        let (table, id) = self.table_of_token(token).await?;
        // After a switchover, the other site must not use these views, because it has its own ids for tables.
        let attached = &table.core.attached_snapshots.0;
        let known = attached.lock().get(token).filter(|(_, at)| at.elapsed() < ATTACHED_FOR).cloned();
        let views = match known {
            Some((views, _)) => views,
            None => {
                let described = table.call_snapshot(Bytes::new(), Action::Renew(id)).await?;
                let views = Arc::new(Views { token: token.into(), described, routes: Mutex::default() });
                let mut attached = attached.lock();
                attached.retain(|_, (_, at)| at.elapsed() < ATTACHED_FOR);
                attached.insert(token.into(), (views.clone(), Instant::now()));
                views
            }
        };
        Ok(Snapshot::new(table.core, Proof::Views(views), None))
    }

    /// Renews the snapshot that a token names.
    #[doc(hidden)] // For proxies.
    pub async fn renew_snapshot(&self, token: &str) -> Result<()> {
        let (table, id) = self.table_of_token(token).await?;
        Handle::Store(table, Bytes::new(), id).renew().await
    }

    /// Closes the snapshot that a token names. One that has already ended is no error.
    #[doc(hidden)] // For proxies.
    pub async fn close_snapshot(&self, token: &str) -> Result<()> {
        let (table, id) = self.table_of_token(token).await?;
        table.core.attached_snapshots.0.lock().remove(token);
        Handle::Store(table, Bytes::new(), id).close().await
    }

    async fn table_of_token(&self, token: &str) -> Result<(Table, v1::SnapshotId)> {
        let (id, name) = parse_token(token)?;
        Ok((self.table(name).await?.at_snapshot_site(), id))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_names_its_store_its_nonce_and_a_table_whose_name_may_have_dots() {
        let (id, table) = parse_token("3.00000000000000ff.shop.orders").expect("a token");
        assert_eq!((id.store_id, id.nonce, table), (3, 255, "shop.orders"));
        for wrong in
            ["", "3", "3.ff.t", "x.00000000000000ff.t", "3.00000000000000ff.", "3.000000000000000g.t"]
        {
            assert!(parse_token(wrong).is_err(), "{wrong}");
        }
    }
}
