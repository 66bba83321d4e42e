//! Whether a tree may be used. What is wrong with one tree costs that tree, and no other of the store.
//!
//! Wrong bytes in it, or a panic while it was changed: it is refused until it is dropped.

use super::shared::Shared;
use crate::error::{EngineError, Result};
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use undb_types::GroupId;

/// What is wrong with a tree.
#[derive(Clone, Debug)]
pub struct Damage {
    /// Which part of it.
    pub what: String,
    /// What is wrong there.
    pub detail: String,
}

impl From<Damage> for EngineError {
    fn from(Damage { what, detail }: Damage) -> Self {
        EngineError::Corrupt { what, detail }
    }
}

/// The health of one tree.
#[derive(Debug)]
pub struct Health {
    group: GroupId,
    gone: AtomicBool,
    damage: OnceLock<Damage>,
    /// Of all trees of the store.
    suspects: Arc<Mutex<BTreeSet<GroupId>>>,
}

impl Health {
    /// A tree that was just opened.
    pub fn new(group: GroupId, suspects: Arc<Mutex<BTreeSet<GroupId>>>) -> Self {
        Self { group, gone: AtomicBool::new(false), damage: OnceLock::new(), suspects }
    }

    /// The tree was dropped.
    pub fn retire(&self) {
        self.gone.store(true, Ordering::Release);
    }

    /// What is wrong, once something was found.
    pub fn damage(&self) -> Option<Damage> {
        self.damage.get().cloned()
    }

    /// Refuses a tree that was dropped.
    pub fn check_readable(&self) -> Result<()> {
        if self.gone.load(Ordering::Acquire) { Err(EngineError::Gone(self.group)) } else { Ok(()) }
    }

    /// Refuses a tree that may not be written any more.
    pub fn check_usable(&self, shared: &Shared) -> Result<()> {
        self.check_readable()?;
        match self.damage() {
            Some(damage) => Err(damage.into()),
            None => shared.check_poison(),
        }
    }

    /// Takes note of why a change or a flush failed. Wrong bytes are this tree's own; after any other failure nobody
    /// knows what the disk holds, which ends all writing.
    pub fn failed(&self, shared: &Shared, error: EngineError) -> EngineError {
        match self.misread(error) {
            error @ EngineError::Corrupt { .. } => error,
            error => shared.poison_unless_full(error),
        }
    }

    /// Takes note of why the tree could not be read.
    pub fn misread(&self, error: EngineError) -> EngineError {
        if let EngineError::Corrupt { what, detail } = &error {
            self.set_damage(Damage { what: what.clone(), detail: detail.clone() });
        }
        error
    }

    fn set_damage(&self, damage: Damage) {
        if self.damage.get().is_none() {
            tracing::error!(group = %self.group, what = damage.what, detail = damage.detail, "corrupt tree");
        }
        self.suspects.lock().insert(self.group);
        self.damage.get_or_init(|| damage);
    }

    /// Runs background work on this tree, which callers do for many in a row. A panic costs the tree and not them.
    pub fn guard<T>(&self, work: impl FnOnce() -> Result<T>) -> Result<T> {
        catch_unwind(AssertUnwindSafe(work)).unwrap_or_else(|panic| {
            let text = panic.downcast_ref::<&str>().map(|text| (*text).to_owned());
            let text = text.or_else(|| panic.downcast_ref::<String>().cloned()).unwrap_or_default();
            Err(self.abandon(format!("panicked: {text}")))
        })
    }

    /// Nobody reads or writes the tree until the process starts again: somebody panicked while using it, so its memory
    /// may be wrong. What is durable of it stays, and keeps its values.
    pub fn abandon(&self, why: impl Into<String>) -> EngineError {
        let damage = Damage { what: format!("tree of {}", self.group), detail: why.into() };
        self.set_damage(damage.clone());
        self.retire();
        damage.into()
    }

    /// Held over a change of several parts, inside of the lock. A panic leaves them at odds, and our locks do not
    /// poison: whoever gets the lock next must find the tree abandoned, before anybody has caught the panic.
    pub fn change(&self) -> Change<'_> {
        Change(self)
    }
}

/// A change that is under way.
pub struct Change<'a>(&'a Health);

impl Drop for Change<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.0.abandon("an update panicked partway through");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use undb_types::{ReplicaId, ShardId};

    #[test]
    fn a_panic_half_way_through_a_change_closes_the_tree() {
        let health = Health::new(GroupId { shard: ShardId(1), replica: ReplicaId(2) }, Arc::default());
        drop(health.change());
        assert!(health.damage().is_none() && health.check_readable().is_ok());
        let caught = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            let _change = health.change();
            panic!("an invariant");
        }));
        assert!(caught.is_err() && health.damage().is_some());
        assert!(matches!(health.check_readable(), Err(EngineError::Gone(_))));
    }
}
