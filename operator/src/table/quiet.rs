//! Passes over Tables that are left out: the object has the version that the last pass read, and the control plane
//! shows what it showed then. Finding that out costs one call of the control plane, and none of the API server.
//!
//! A whole pass reads five objects. With 10,000 Tables that was 1,700 reads a second; now it is 28, since a watch may
//! be silent and each Table is read anew twice an hour.

use super::status::Shown;
use super::team::Grant;
use crate::backup::copies::Held;
use crate::conditions::Condition;
use crate::control::ControlApi;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

/// After it the object is read whatever the watch says.
pub(super) const TRUSTED_MS: u64 = 30 * 60 * 1000;

/// What a pass that had nothing to write has seen.
#[derive(Clone)]
pub(super) struct Note {
    pub resource_version: String,
    pub shown: Shown,
    pub held: Option<Held>,
    /// It changes with Backups and with time, which change neither the object nor the table.
    pub three_two_one: Option<Condition>,
    /// It changes with Tenants, Routers and certificates.
    pub grant: Option<Grant>,
    pub control: Arc<dyn ControlApi>,
    pub read_at_ms: u64,
    /// Until the next look.
    pub pause: Duration,
}

/// By the Table's uid. Clones share it.
#[derive(Clone, Default)]
pub struct Quiet(
    // Leaf lock.
    Arc<Mutex<HashMap<String, Note>>>,
);

impl Quiet {
    pub(super) fn note(&self, uid: String, note: Note) {
        let mut notes = self.0.lock();
        // Before it grows: a Table that went without a pass has left its note.
        if notes.len() == notes.capacity() {
            notes.retain(|_, old| note.read_at_ms.saturating_sub(old.read_at_ms) < TRUSTED_MS);
        }
        notes.insert(uid, note);
    }

    /// Gives the note away; who finds it true puts it back.
    pub(super) fn take(&self, uid: &str, resource_version: &str, now_ms: u64) -> Option<Note> {
        let note = self.0.lock().remove(uid)?;
        let is_young = now_ms.abs_diff(note.read_at_ms) < TRUSTED_MS;
        (is_young && note.resource_version == resource_version).then_some(note)
    }
}
