//! TableMigration: how a table moves, and how far it is.
//!
//! Where a table belongs stands in its `spec.storeCluster` and nowhere else. A new TableMigration edits that first; one that
//! finds the table on its way there already, because the Table was edited, takes that move over. Applied again it changes
//! the pace, and one that has ended moves nothing, however often it is applied.

use crate::kubernetes::is_default;
use crate::{ByteSize, Manifest};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::str::FromStr;

/// The object.
pub type TableMigration = Manifest<TableMigrationSpec>;

impl TableMigration {
    /// Its kind.
    pub const KIND: &'static str = "TableMigration";
}

/// Desired state of the TableMigration.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct TableMigrationSpec {
    /// The Table to move. Immutable.
    pub table: String,
    /// The destination StoreCluster. Immutable.
    pub to: String,
    /// Replication factor after the move: 1, 3, 5 or 7. Immutable. Default: unchanged.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 7))]
    pub replication_factor: Option<u32>,
    /// Average copy rate, summed over all replicas. Default: as fast as the stores' limits allow.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bytes_per_second: Option<ByteSize>,
    /// Daily period in UTC in which copies may start, for example `22:00-06:00`. Default: all day.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub window: Option<String>,
    /// Maximum number of shards that move at once. Default: the number of stores in the destination, and at least 4.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 1024))]
    pub concurrency: Option<u32>,
    /// Stops new copies from starting. Running copies finish. Default: false.
    #[serde(default, skip_serializing_if = "is_default")]
    pub paused: bool,
    /// Allows a move from encrypted to unencrypted stores. Default: false.
    #[serde(default, skip_serializing_if = "is_default")]
    pub allow_unencrypted: bool,
    /// Moves the Table back to its source. Cannot be undone. Default: false.
    #[serde(default, skip_serializing_if = "is_default")]
    pub cancel: bool,
}

/// The `status` of a TableMigration, as cluster control gives it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct MigrationProgress {
    /// Phase of the move.
    pub phase: MigrationPhase,
    /// Whether the move has ended, with any outcome.
    pub ready: bool,
    /// What the move is waiting for or why it stopped, if anything.
    pub reason: String,
    /// The source StoreCluster, to which a cancellation returns the table.
    pub from: String,
    /// The replication factor before the move.
    pub from_replication_factor: u32,
    /// Percentage of bytes moved or, after a cancellation, moved back.
    pub percent: u32,
    /// Current number of shards. Shards may split during the move.
    pub shards: u64,
    /// Shards whose replicas are all at the destination.
    pub shards_done: u64,
    /// Shards with a copy in progress.
    pub shards_moving: u64,
    /// Bytes of keys and values left to copy, summed over all replicas.
    pub left_bytes: u64,
    /// New replicas whose checksums matched the old replicas.
    pub replicas_compared: u64,
    /// Bytes in the verified replicas.
    pub moved_bytes: u64,
    /// Average rate of copying and verifying, excluding pauses. 0 if unknown, or while the move is stopped or stalled.
    pub bytes_per_second: u64,
    /// Estimated time left, including hours outside the window. Unset if unknown, stopped or stalled.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub seconds_left: Option<u64>,
    /// Duration of the move so far.
    pub seconds_elapsed: u64,
}

/// What a move does.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum MigrationPhase {
    /// Replicas move, or wait for the window or for stores.
    #[default]
    Moving,
    /// By `spec.paused`.
    Paused,
    /// Checksums differed. Pausing and resuming it tries again.
    Halted,
    /// It was cancelled, and what has moved returns.
    Returning,
    /// The table is where it was sent.
    Done,
    /// The table is back where it was.
    Cancelled,
    /// The Table was sent elsewhere before it had arrived.
    Superseded,
}

/// Hours of each day, in minutes since midnight UTC. It may go past midnight.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Window {
    /// The first minute within.
    pub from_minute: u32,
    /// The first one behind.
    pub until_minute: u32,
}

impl FromStr for Window {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let below = |digits: &str, limit: u32| {
            let is_two_digits = digits.len() == 2 && digits.bytes().all(|b| b.is_ascii_digit());
            digits.parse::<u32>().ok().filter(|number| is_two_digits && *number < limit)
        };
        let minute = |time: &str| {
            let (hours, minutes) = time.split_once(':')?;
            Some(below(hours, 24)? * 60 + below(minutes, 60)?)
        };
        match text.split_once('-').and_then(|(from, until)| minute(from).zip(minute(until))) {
            Some((from_minute, until_minute)) if from_minute != until_minute => {
                Ok(Self { from_minute, until_minute })
            }
            _ => Err(format!(
                "`{}` is not a valid window; use two different times of day in UTC, for example 22:00-06:00",
                text.chars().take(40).collect::<String>()
            )),
        }
    }
}

impl fmt::Display for Window {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (from, until) = (self.from_minute, self.until_minute);
        write!(f, "{:02}:{:02}-{:02}:{:02}", from / 60, from % 60, until / 60, until % 60)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_window_is_written_back_as_it_was_read_and_anything_else_is_refused() {
        let window: Window = "22:30-06:05".parse().expect("a window");
        assert_eq!(window, Window { from_minute: 1350, until_minute: 365 });
        assert_eq!(window.to_string(), "22:30-06:05");
        for text in
            ["", "22-06", "24:00-06:00", "22:60-06:00", "+1:00-06:00", "06:00-06:00", "1:00-2:00-3:00"]
        {
            assert!(text.parse::<Window>().is_err(), "{text}");
        }
    }
}
