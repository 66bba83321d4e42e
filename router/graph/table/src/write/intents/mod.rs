//! The commit protocol of catalog formats 1 and 2, which needs only conditional batches within one shard.
//!
//! It runs below cluster level 4, and `upgrade.rs` ends its use. Once neither such clusters nor their backups are
//! supported, delete this directory with its callers, `layout/announcement.rs`, `IntentId` and `CLAIM`.
//!
//! ```text
//! 1 open     write the intent: which records it will claim
//! 2 claim    beside each of them a claim with the intent's id, if there is none
//! 3 resolve  read the catalog and what is updated; compute the records; write the index entries that they need;
//!            then check unique values (`unique.rs`) and validate the transaction's reads (`holders.rs`)
//! 4 COMMIT   replace the intent by one with these records, if it still has the version of step 1
//! 5 apply    each record in one batch with the removal of its claim, if that claim is still there
//! 6 tidy     remove the index entries that are stale now, then the intent
//! ```
//! Anybody may do 5 and 6 for a committed intent, and may abort an open one by giving it a new version (`settle.rs`).
//!
//! **All or nothing.** Nothing that a reader believes is written before 4, and whatever can be refused is refused before
//! it. Step 4 and an abort are conditional on one version, so only one of them happens. The claims of an intent are
//! removed without their effect only if it can no longer commit, and it is deleted only after its claims.
//!
//! **No replay, and no process that wakes up, undoes a later write.** A claim is written once, by its owner, before 4;
//! another attempt has another id. Applying uses it up, so a record takes an intent's effect once, however many try and
//! however late. A later commit needs the same claim, so it applies or aborts the earlier one there first. An owner that
//! writes claims after it was aborted fails at 4. No clock has a part in this: time only says when to stop waiting.
//!
//! **One order.** At 4 a commit holds all its claims, and has held them since before it read. So commits that share a
//! record are ordered by their step 4, everywhere alike: the halves of an edge end equal, and an update builds on the
//! one before. Of two that wait for each other, the older aborts the younger.
//!
//! **No entry is missing.** Entries are written under the vertex's claim and before the vertex. A stale one is removed
//! only in the version that it had under that claim; whoever needs it again writes it again. For backfills: `index.rs`.
//!
//! **Nothing piles up.** Claims and intent go with their commit, or with the sweep that finds the intent. Claims are left
//! only by a request that arrives after its intent is gone, and whose sender has died or given it up; the next writer there
//! removes them.
//!
//! An update of one vertex that changes no entry needs no intent (`in_place.rs`).

mod commit;
mod holders;
mod in_place;
mod settle;
mod upgrade;

pub(super) use holders::Holders;
