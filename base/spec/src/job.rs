//! What the operator tells a Job of a Backup or a Restore, and what that answers. Both are JSON: the order is the argument of
//! `undb backup job`, the report is the container's termination message. Neither holds a secret.
//!
//! The two may be of different versions: fields are added, with a default, and never changed.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The kubelet cuts a termination message off here.
pub const REPORT_BYTES_MAX: usize = 4096;
/// On the tables that a Restore has made, in the control plane: its uid.
pub const RESTORED_BY: &str = "undb.io/restored-by";

/// May be carried out any number of times: each goes on where the last was cut off.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Order {
    /// A directory, or the URL of an object store.
    pub place: String,
    /// Of the backup.
    pub id: String,
    /// None: all.
    #[serde(default)]
    pub tables: Vec<String>,
    /// What is done with them.
    pub work: Work,
}

/// The three things that Jobs do.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Work {
    /// Takes the backup.
    Take(Take),
    /// Refuses unless the backup is there and each table is absent or empty. Changes nothing.
    Check(Target),
    /// Restores. Only after a check: it takes records that are the backup's for its own earlier work.
    Fill(Target),
}

/// How a backup is taken.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Take {
    /// It shares no file with earlier ones.
    pub full: bool,
    /// Only where the place is one schedule's own. Then older backups that are unfinished go too: nobody will go on with them.
    pub keep: Option<KeepSpec>,
    /// Ids of which the report says whether they have gone.
    pub known: Vec<String>,
}

/// What restored tables become.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Target {
    /// Another name, for one table.
    pub name: Option<String>,
    /// Of a table that is made.
    pub shards: Option<u32>,
    /// Of a table that is made.
    pub store_cluster: Option<String>,
    /// Of a table that is made.
    pub replication: Option<u32>,
    /// The value of [`RESTORED_BY`].
    pub mark: String,
    /// The time to restore, in milliseconds since 1970. The order's id is then empty, which an older version refuses.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub time_ms: Option<u64>,
    /// The time refers to what the backed-up site of a linked table had received.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub as_received: bool,
    /// The tables need not be one consistent cut.
    pub allow_inconsistent: bool,
}

/// Which backups stay: those that any rule keeps, and always the newest.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct KeepSpec {
    /// Keeps the N newest backups.
    #[serde(default)]
    #[schemars(range(max = 250))]
    pub last: u32,
    /// Keeps the last backup of each of the N latest hours that have one.
    #[serde(default)]
    #[schemars(range(max = 250))]
    pub hourly: u32,
    /// Like `hourly`, for days in UTC.
    #[serde(default)]
    #[schemars(range(max = 250))]
    pub daily: u32,
    /// Like `hourly`, for weeks that start on Monday.
    #[serde(default)]
    #[schemars(range(max = 250))]
    pub weekly: u32,
}

/// How an attempt has ended.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Report {
    /// Why it has failed, and what to do.
    pub error: Option<String>,
    /// That are in the backup, or are restored.
    pub tables: u64,
    /// Of these tables.
    pub records: u64,
    /// Of keys and values.
    pub bytes: u64,
    /// Into the place.
    pub written_bytes: u64,
    /// Of a backup: its first attempt. Of a restore: its last.
    pub begun_ms: u64,
    /// Since 1970, as `begun_ms`.
    pub ended_ms: u64,
    /// A table with a higher id was made after the backup began.
    pub table_id_max: u64,
    /// Tables that could not be read for the backup.
    pub lacking_count: u64,
    /// The first of them.
    pub lacking: Vec<String>,
    /// Of [`Take::known`], some that are no longer in the place. The next report has the rest.
    pub gone: Vec<String>,
    /// The backup is good, and the policy could not be carried out.
    pub prune_error: Option<String>,
    /// The time at which all tables are one consistent cut, in milliseconds since 1970.
    pub cut_ms: Option<u64>,
    /// Why the tables are not one consistent cut.
    pub no_cut: Option<String>,
}

impl Report {
    /// Within [`REPORT_BYTES_MAX`]: one that was cut off could not be read at all.
    pub fn into_json(mut self) -> String {
        self.lacking.truncate(10);
        self.gone.truncate(50);
        for (text, bytes_max) in
            [(&mut self.error, 800), (&mut self.prune_error, 600), (&mut self.no_cut, 250)]
        {
            let Some(text) = text else { continue };
            // Quotes take two bytes in JSON, control characters six.
            *text = text.replace(char::is_control, " ").replace(['"', '\\'], "'");
            text.truncate(text.floor_char_boundary(bytes_max));
        }
        serde_json::to_string(&self).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_largest_report_fits_a_termination_message() {
        let (text, n) = (Some("\u{1}\"é".repeat(5000)), u64::MAX);
        let report = Report {
            error: text.clone(),
            tables: n,
            records: n,
            bytes: n,
            written_bytes: n,
            begun_ms: n,
            ended_ms: n,
            table_id_max: n,
            lacking_count: n,
            lacking: vec!["t".repeat(63); 10_000],
            gone: vec!["20270131-235959-0a1b2c3d".into(); 1000],
            prune_error: text.clone(),
            cut_ms: Some(n),
            no_cut: text,
        };
        let json = report.into_json();
        assert!(json.len() <= REPORT_BYTES_MAX, "{}", json.len());
        assert_eq!(serde_json::from_str::<Report>(&json).expect("whole").lacking_count, n);
    }
}
