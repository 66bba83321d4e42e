//! Backup, BackupSchedule and Restore. The work is done by Jobs of the undb image; the operator never touches a place.
//!
//! ```text
//! BackupSchedule --at its times, one at a time--> Backup --> Job: take, then prune --report--> status --> ThreeTwoOne of Tables
//!        ^-- deletes the Backups whose data a report says has gone
//! Restore --> Job: check (tables absent or empty) --> status.checked --> Job: fill --> a Table for each --> Completed
//! ```
//! Every Pod of a Job gets the same order, which says all: so one that dies is gone on with by the next. What has ended stays
//! ended.
//!
//! Never: deletes data because an object was deleted. None of the three has a finalizer.
//!
//! Where to look: the Job and what it says -> `job`; the kinds -> `take`, `schedule`, `restore`; the condition -> `copies`;
//! the Pod that saves a schedule's changes -> `follower`.

pub mod copies;
mod follower;
mod freshness;
mod job;
mod restore;
mod schedule;
mod status;
mod take;
#[cfg(test)]
mod tests;
mod unencrypted;

pub(crate) use freshness::REPORT_PREFIX;
pub(crate) use restore::awaited_restore;
pub(crate) use unencrypted::check_schedules;

/// On a Backup: the BackupSchedule that made it. That is no owner: Backups outlive it.
pub const LABEL_SCHEDULE: &str = "undb.io/schedule";

/// The controller of Backups.
pub struct Backups;
/// The controller of BackupSchedules.
pub struct Schedules;
/// The controller of Restores.
pub struct Restores;
