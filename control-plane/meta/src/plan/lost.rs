//! Why a replica is made again on another store, the most urgent reason first.
//!
//! | a store | |
//! |---|---|
//! | silent for `disconnected_ms` (20 s) | gets nothing new |
//! | silent for `down_ms` (30 min) | is down: its replicas are made again elsewhere |
//! | silent together with more than 35 % of all | is called down after four times as long: the fault may be ours |
//! | removed, or superseded by an empty one | its replicas are made again at once |
//! | silent while control begins anew | is down as early; the new process listens for 5 min itself, though |
//! | cordoned | gets nothing new, and nothing is taken from it |

use std::fmt;

/// Why a replica, or all of a store, must be made again elsewhere.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Lost {
    /// Its store is fenced for ever.
    Removed,
    /// A store with an empty disk took the place of its store.
    Superseded,
    /// Its store has been silent for too long.
    Down,
    /// Its store was stopped under a disruption lease and has not come back in time.
    Overdue,
    /// Its store lives and does not have it.
    Missing,
    /// It reports a fault.
    Faulty,
    /// Its store is being drained.
    Drained,
    /// Its store is under a lease of kind REMOVE.
    ToRemove,
    /// A person, or balance, wants it elsewhere.
    Moved,
}

impl Lost {
    /// What the store, or its replica, is or does.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Removed => "is removed",
            Self::Superseded => "was replaced by a store with an empty disk",
            Self::Down => "is down",
            Self::Overdue => "was stopped for longer than its disruption lease allows",
            Self::Missing => "does not have its replica",
            Self::Faulty => "reports that its replica has failed",
            Self::Drained => "is being drained",
            Self::ToRemove => "is under a disruption lease for its removal",
            Self::Moved => "is moving its replica to another store",
        }
    }

    /// The copy still serves: there is no hurry, and only so many leave a store at a time.
    pub fn is_planned(self) -> bool {
        matches!(self, Self::Drained | Self::ToRemove | Self::Moved)
    }
}

impl fmt::Display for Lost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}
