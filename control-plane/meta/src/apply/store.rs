//! Stores come, move, are drained and are removed.
//!
//! ```text
//!            same uuid: new address
//!               +----+    +----------+
//! Register ---> | UP |<-->| CORDONED |
//!               +----+    +----------+
//!                  ^------v   v-----+        holds nothing, or its disk is lost and the gate
//!                       DRAINING ----------> REMOVED (for ever)
//! ```
//! An empty store at the address of one that is disconnected takes its place when the gate bears it. The old
//! one is then *superseded*: its replicas are made again elsewhere, and it is itself again when its disk
//! comes back before that is done. A mount that failed looks just like a disk that was lost.
//!
//! A store that still has replicas is removed only as lost: silent, and by a decision of the gate at this
//! revision.

use super::{Done, unchanged};
use crate::destruction::is_superseded;
use crate::rebuild::is_nameless;
use crate::{Reject, State};
use undb_proto::v1::{self, ErrorCode, StoreState};
use undb_types::counted;

impl State {
    pub(super) fn register_store(&mut self, op: v1::RegisterStore) -> Done {
        if op.uuid.is_empty() || op.address.is_empty() {
            return Err(Reject::invalid("a store needs a uuid and an address to register"));
        }
        if !self.store_clusters.contains_key(&op.store_cluster) {
            let message = format!("there is no store cluster `{}`; apply it first", op.store_cluster);
            return Err(Reject::new(ErrorCode::NotFound, message));
        }
        match self.store_by_uuid(&op.uuid).cloned() {
            Some(known) => self.register_again(known, op),
            None => self.register_new(op),
        }
    }

    fn register_again(&mut self, known: v1::StoreRecord, op: v1::RegisterStore) -> Done {
        if known.state() == StoreState::StoreRemoved {
            let by = if known.superseded_by.is_empty() { "nobody" } else { &known.superseded_by };
            let message = format!(
                "store {} was permanently removed (superseded by {by}); start with an empty directory",
                known.store_id
            );
            return Err(Reject::new(ErrorCode::Fenced, message));
        }
        if known.store_cluster != op.store_cluster {
            let message = format!(
                "store {} belongs to store cluster {}, not {}; drain it and start with an empty directory",
                known.store_id, known.store_cluster, op.store_cluster
            );
            return Err(Reject::conflict(message));
        }
        if known.address == op.address && known.zone == op.zone && !is_superseded(&known) {
            return unchanged(store_result(known));
        }
        let mut written = Vec::from_iter(self.free_address(known.store_id, &op)?);
        let superseded_by = String::new();
        written.push(v1::StoreRecord { address: op.address, zone: op.zone, superseded_by, ..known });
        self.write_stores(written)
    }

    fn register_new(&mut self, op: v1::RegisterStore) -> Done {
        if op.store_id > 0 || !op.empty {
            return self.register_from_after(op);
        }
        let mut written = Vec::new();
        if let Some(old) = self.holder_of(&op.address).cloned() {
            self.refuse_unless_disconnected(&old, &op)?;
            let superseded_by = op.uuid.clone();
            written.push(match op.gated {
                true => {
                    self.check_decision(op.replaces, &[old.store_id])?;
                    v1::StoreRecord { address: String::new(), superseded_by, ..old }
                }
                // As older builds wrote it: an entry of the log means for ever what it meant.
                false => v1::StoreRecord { state: StoreState::StoreRemoved as i32, superseded_by, ..old },
            });
        }
        let store_id = self.cluster.next_id;
        self.cluster.next_id += 1;
        written.push(new_record(store_id, op));
        let (result, mut change) = self.write_stores(written)?;
        change.cluster = Some(self.cluster.clone());
        Ok((result, change))
    }

    /// Metadata was restored from a copy that is older than this store. It keeps its id, also when it holds nothing: by that
    /// one the others of its shards know it, it calls itself so, and an id is never given twice.
    fn register_from_after(&mut self, op: v1::RegisterStore) -> Done {
        let was_given = self.cluster.incarnation > 1 && (1..self.cluster.next_id).contains(&op.store_id);
        // Rebuilt metadata has a record of one that others had named.
        let is_awaited = |s: &v1::StoreRecord| is_nameless(s) && s.state() != StoreState::StoreRemoved;
        if !was_given || !self.stores.get(&op.store_id).is_none_or(is_awaited) {
            let message = "this store has registered before, but no store with its uuid was ever part of \
                           this cluster; check that its directory belongs to this cluster";
            return Err(Reject::conflict(message));
        }
        let mut written = Vec::from_iter(self.free_address(op.store_id, &op)?);
        written.push(new_record(op.store_id, op));
        self.write_stores(written)
    }

    /// Another store that has the address is not there any more; where it is, it will say itself.
    fn free_address(&self, store_id: u64, op: &v1::RegisterStore) -> Result<Option<v1::StoreRecord>, Reject> {
        let holder = self.holder_of(&op.address).filter(|holder| holder.store_id != store_id);
        let Some(other) = holder.cloned() else { return Ok(None) };
        self.refuse_unless_disconnected(&other, op)?;
        Ok(Some(v1::StoreRecord { address: String::new(), ..other }))
    }

    pub(super) fn set_store_state(&mut self, op: v1::SetStoreState) -> Done {
        let wanted = op.state();
        let Some(known) = self.stores.get(&op.store_id).cloned() else {
            let message = format!("there is no store {}", op.store_id);
            return Err(Reject::new(ErrorCode::NotFound, message));
        };
        if known.state() == wanted && known.emptied >= op.emptied {
            return unchanged(store_result(known));
        }
        if known.revision != op.expected_revision {
            return Err(Reject::conflict(format!("store {} is at revision {}", op.store_id, known.revision)));
        }
        match (known.state(), wanted) {
            (_, StoreState::Unspecified) => return Err(Reject::invalid("a store state is missing")),
            (StoreState::StoreRemoved, _) => {
                let message = format!("store {} was permanently removed", op.store_id);
                return Err(Reject::new(ErrorCode::Fenced, message));
            }
            (_, StoreState::StoreRemoved) if op.lost.is_some() => {
                self.check_decision(op.lost, &[op.store_id])?
            }
            (_, StoreState::StoreRemoved) => self.refuse_while_listed(op.store_id)?,
            (StoreState::StoreDraining, StoreState::StoreDraining) => {
                self.refuse_while_listed(op.store_id)?
            }
            _ if op.emptied => {
                return Err(Reject::invalid("only a store that is being drained can be marked as empty"));
            }
            _ => {}
        }
        // What it said holds while nothing can be placed on it.
        let emptied = op.emptied || known.emptied && wanted == StoreState::StoreRemoved;
        self.write_stores(vec![v1::StoreRecord { state: wanted as i32, emptied, ..known }])
    }

    /// Who reads this is another owner of the control lease.
    pub(super) fn note_silence(&mut self, op: v1::NoteSilence) -> Done {
        let Some(known) = self.stores.get(&op.store_id).cloned() else {
            let message = format!("there is no store {}", op.store_id);
            return Err(Reject::new(ErrorCode::NotFound, message));
        };
        if known.silent_ms == op.silent_ms {
            return unchanged(store_result(known));
        }
        self.write_stores(vec![v1::StoreRecord { silent_ms: op.silent_ms, ..known }])
    }

    fn refuse_while_listed(&self, store_id: u64) -> Result<(), Reject> {
        let count = self.replica_count(store_id);
        if count > 0 {
            let message =
                format!("store {store_id} still holds {}; drain it first", counted(count, "replica"));
            return Err(Reject::conflict(message).by(v1::Rule::LastCopy));
        }
        Ok(())
    }

    fn holder_of(&self, address: &str) -> Option<&v1::StoreRecord> {
        self.stores.values().find(|s| s.address == address && s.state() != StoreState::StoreRemoved)
    }

    fn refuse_unless_disconnected(
        &self,
        holder: &v1::StoreRecord,
        op: &v1::RegisterStore,
    ) -> Result<(), Reject> {
        if op.disconnected.contains(&holder.store_id) {
            return Ok(());
        }
        let message = format!(
            "store {} is running at {}; a store that lost its disk can replace it only after it has \
             stopped responding",
            holder.store_id, op.address
        );
        Err(Reject::new(ErrorCode::AlreadyExists, message).by(v1::Rule::TakenAddress))
    }

    /// The answer names the last one written.
    fn write_stores(&mut self, mut records: Vec<v1::StoreRecord>) -> Done {
        let revision = self.next_revision();
        for record in &mut records {
            record.revision = revision;
            self.stores.insert(record.store_id, record.clone());
        }
        for numbered in self.give_roll_groups() {
            match records.iter_mut().find(|record| record.store_id == numbered.store_id) {
                Some(record) => *record = numbered,
                None => records.insert(0, numbered),
            }
        }
        let result = records.last().cloned().map(store_result).unwrap_or_default();
        Ok((result, v1::MetaChange { stores: records, ..Default::default() }))
    }
}

fn new_record(store_id: u64, op: v1::RegisterStore) -> v1::StoreRecord {
    v1::StoreRecord {
        store_id,
        uuid: op.uuid,
        address: op.address,
        zone: op.zone,
        store_cluster: op.store_cluster,
        state: StoreState::StoreUp as i32,
        ..Default::default()
    }
}

fn store_result(store: v1::StoreRecord) -> v1::MetaResult {
    v1::MetaResult { store: Some(store), ..Default::default() }
}
