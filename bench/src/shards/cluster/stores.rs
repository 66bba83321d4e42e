//! Adds, replaces and drains the stores of a cluster.

use super::{ASK_INTERVAL, Cluster, PATIENCE, STORES, store_id};
use crate::Result;
use serde_json::json;
use std::time::Instant;
use undb_proto::v1::StoreAction;
use undb_sdk::Table;
use undb_test_support::{LockLifetime, Poll, roles};

impl Cluster {
    /// Applies a StoreCluster, starts three stores in it, and returns their indexes.
    pub async fn add_store_cluster(&mut self, name: &str) -> Result<[usize; STORES]> {
        self.apply("StoreCluster", name, json!({"replicas": STORES})).await?;
        let first = self.stores().count();
        let indexes: [usize; STORES] = std::array::from_fn(|nth| first + nth);
        for index in indexes {
            let mut role = roles::store(self.processes.addresses(), self.processes.dir(), index as u64 + 1)?;
            role.config += &format!("store_cluster = {name:?}\n");
            self.processes.add(&role).await?;
        }
        Ok(indexes)
    }

    /// Kills a store, erases its directory and starts it again. Returns its new id when it has replaced the lost store.
    pub async fn replace_store(&mut self, index: usize) -> Result<u64> {
        let lost = store_id(&self.status().await?[index]);
        let dir = self.processes.dir().to_owned();
        let store = self.store(index)?;
        store.kill();
        std::fs::remove_dir_all(dir.join(&store.name))?;
        store.start()?;
        // A rebuild is timed from here, so the poll is frequent.
        let poll = Poll::new("an empty store to replace the lost one").within(PATIENCE);
        loop {
            self.store(index)?.check_running()?;
            match store_id(&self.status().await?[index]) {
                id if id != lost => return Ok(id),
                _ => poll.pause("cluster control still lists the lost store").await?,
            }
        }
    }

    /// Kills a store while transactions run on `table`, and waits until their locks are gone. The store stays down.
    pub async fn kill_during_commits(&mut self, index: usize, table: &Table) -> Result<LockLifetime> {
        let name = self.store(index)?.name.clone();
        Ok(self.processes.kill_during_commits(&name, table).await?)
    }

    pub async fn set_stores(&self, indexes: &[usize], action: StoreAction) -> Result<()> {
        let stores = self.status().await?;
        for index in indexes {
            self.client.admin().set_store(store_id(&stores[*index]), action, false).await?;
        }
        Ok(())
    }

    /// Drains the table's `other` stores, which give up their leaders but keep their replicas for lack of another place.
    /// Returns false if the store `to` does not lead all shards in time.
    pub async fn move_leaders(&self, table: &Table, to: usize, others: &[usize]) -> Result<bool> {
        self.set_stores(others, StoreAction::StoreDrain).await?;
        let since = Instant::now();
        while since.elapsed() < PATIENCE {
            if self.led(table).await?[to] >= table.shard_count() {
                return Ok(true);
            }
            tokio::time::sleep(ASK_INTERVAL).await;
        }
        Ok(false)
    }
}
