//! Whether the tables of a backup or a restore are one consistent cut. Pure.

use crate::changes::time_text;
use crate::format::{Done, TableDone};
use crate::{Error, Result};
use std::collections::BTreeSet;
use std::fmt;

/// Whether some tables are the state of one moment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Consistency {
    /// The tables have exactly the writes that were committed before a time, and so each transaction completely or not at all.
    Cut {
        /// In milliseconds since 1970, by the stores' clocks.
        time_ms: u64,
    },
    /// The shards are of different times, so a transaction may be incomplete.
    NoCut {
        /// The reason, which names one of the affected tables.
        why: String,
    },
}

impl Consistency {
    pub(crate) fn no_cut(table: &str, why: &str) -> Self {
        Self::NoCut { why: format!("table {table}: {why}") }
    }

    /// Returns the consistency of several tables together, or `None` if there are none.
    pub fn of_all(tables: impl IntoIterator<Item = Consistency>) -> Option<Self> {
        tables.into_iter().reduce(|all, next| match (all, next) {
            (none @ Self::NoCut { .. }, _) | (_, none @ Self::NoCut { .. }) => none,
            (all, next) if all == next => all,
            _ => Self::NoCut { why: "the tables are of different times".into() },
        })
    }

    /// Fails unless several tables together are one cut.
    pub fn require_cut(tables: impl IntoIterator<Item = Consistency>) -> Result<()> {
        match Self::of_all(tables) {
            Some(Self::NoCut { why }) => Err(Error::Inconsistent { why }),
            _ => Ok(()),
        }
    }

    /// Returns the time of the cut, if there is one.
    pub fn time_ms(&self) -> Option<u64> {
        match self {
            Self::Cut { time_ms } => Some(*time_ms),
            Self::NoCut { .. } => None,
        }
    }

    /// Returns why there is no cut.
    pub fn why_not(&self) -> Option<&str> {
        match self {
            Self::Cut { .. } => None,
            Self::NoCut { why } => Some(why),
        }
    }
}

impl fmt::Display for Consistency {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Cut { time_ms } => write!(f, "one consistent cut at {}", time_text(*time_ms)),
            Self::NoCut { why } => write!(f, "NOT a consistent cut: {why}"),
        }
    }
}

impl TableDone {
    /// Returns whether the table belongs to the cut of its backup.
    pub fn consistency(&self) -> Consistency {
        match (self.cut_ms, self.no_cut.as_str()) {
            (0, "") => Consistency::no_cut(&self.name, "an older undb read its shards at different times"),
            (0, why) => Consistency::no_cut(&self.name, why),
            (time_ms, _) => Consistency::Cut { time_ms },
        }
    }
}

impl Done {
    /// Returns whether the tables that the backup has are one consistent cut.
    pub fn cut(&self) -> Consistency {
        let tables = self.tables.iter().map(TableDone::consistency);
        Consistency::of_all(tables).unwrap_or(Consistency::Cut { time_ms: self.ended_ms })
    }

    /// Returns the names of the tables that the backup has, but not as a part of its cut.
    pub(crate) fn outside_cut(&self) -> BTreeSet<&str> {
        self.tables.iter().filter(|table| table.cut_ms == 0).map(|table| table.name.as_str()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backup_is_a_cut_only_if_every_table_is_of_the_same_time() {
        let cut = |tables: &[(u64, &str)]| {
            let table = |&(cut_ms, why): &(u64, &str)| TableDone {
                name: "t".into(),
                cut_ms,
                no_cut: why.into(),
                ..TableDone::default()
            };
            Done { tables: tables.iter().map(table).collect(), ..Done::default() }.cut().to_string()
        };
        assert_eq!(cut(&[(5, ""), (5, "")]), "one consistent cut at 1970-01-01T00:00:00.005Z");
        assert_eq!(cut(&[(5, ""), (0, "a reason"), (5, "")]), "NOT a consistent cut: table t: a reason");
        assert!(cut(&[(0, "")]).starts_with("NOT a consistent cut: table t: an older undb"));
        assert!(cut(&[(5, ""), (6, "")]).starts_with("NOT"));
    }
}
