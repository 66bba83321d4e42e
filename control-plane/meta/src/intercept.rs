//! What is held back though it could be done, and how a person lets it through (docs/concepts/safety-checks.md).
//!
//! ```text
//! a person:  lively <--> steady <--> frozen            with a reason; stays until a person sets another
//! control:   whatever is set --more than a third of the stores are gone--> frozen
//!                            <--they are back, removed or given up; or a person sets a mode--
//! ```
//! IMPORTANT: no mode delays a repair, and none stops what has begun. A freeze only keeps copies where they are, so it
//! cannot make a loss more likely.
//!
//! The record is written in `apply/intercept.rs`; `plan/hold.rs` says when control freezes.

use crate::migration::under_way;
use crate::{Feature, Reject, State};
use undb_proto::v1::meta_command::Op;
use undb_proto::v1::{self, DisruptionKind, Mode, Rule, reshape_shard, step_migration};

/// How long a rule lets changes of a table pass once a person has said so.
pub const PASS_MS: u64 = 3600 * 1000;
pub(crate) const UNFORCED_WINDOW_MS: u64 = 60_000;
/// In a minute control begins changes that nothing forces for a tenth of the shards at most, but for so many in any
/// cluster: a small one that grows changes all its shards, and rightly.
pub const UNFORCED_MIN: usize = 200;

/// The record of metadata that begins frozen, until a person sets another mode.
pub fn begin_frozen(who: &str, reason: &str, at_ms: u64) -> v1::Interception {
    let word = v1::Word { at_ms, who: who.into(), what: "set the mode frozen".into(), reason: reason.into() };
    let history = vec![word.clone()];
    v1::Interception { mode: Mode::Frozen as i32, why: Some(word), history, ..Default::default() }
}

/// What a mode may hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Change {
    /// Control's own idea: a move for balance, a split or a merge.
    Unforced,
    /// Somebody wants it, and it can wait: it moves or destroys a copy that serves.
    Wanted,
}

impl Change {
    pub fn of(op: &Op) -> Option<Self> {
        match op {
            Op::Balance(_) => Some(Self::Unforced),
            Op::ReshapeShard(op) => Self::of_reshape(op),
            Op::StartMove(_) | Op::BeginPurge(_) => Some(Self::Wanted),
            Op::StepMigration(op) => {
                matches!(op.step, Some(step_migration::Step::BeginCopy(_))).then_some(Self::Wanted)
            }
            _ => None,
        }
    }

    pub fn of_reshape(op: &v1::ReshapeShard) -> Option<Self> {
        use reshape_shard::Step::{BeginMerge, BeginSplit};
        let begins = matches!(op.step, Some(BeginSplit(_) | BeginMerge(_)));
        begins.then_some(if op.by_hand { Self::Wanted } else { Self::Unforced })
    }

    pub fn held_by(self, mode: Mode, unforced_left: usize) -> Option<Rule> {
        match (mode, self) {
            (Mode::Frozen, _) => Some(Rule::Frozen),
            (Mode::Steady, Self::Unforced) => Some(Rule::Steady),
            (_, Self::Unforced) if unforced_left == 0 => Some(Rule::TooLarge),
            _ => None,
        }
    }
}

/// A table as it is to be, as far as rules look at it.
#[derive(Clone, Copy, Debug, Default)]
pub struct TableChange {
    pub replication: u32,
    /// Its quota of bytes, if that is new or lower than before.
    pub lower_quota_bytes: Option<u64>,
    /// What it holds, as far as leaders have said.
    pub live_bytes: u64,
}

impl State {
    pub fn interception(&self) -> &v1::Interception {
        &self.interception
    }

    /// The one that holds now; never unspecified.
    pub fn mode(&self) -> Mode {
        match Mode::try_from(self.interception.mode) {
            _ if self.interception.self_freeze.is_some() => Mode::Frozen,
            Ok(Mode::Unspecified) => Mode::Lively,
            Ok(mode) => mode,
            // What is not known allows nothing.
            Err(_) => Mode::Frozen,
        }
    }

    /// What people have let through, as far as it still counts.
    pub fn open_passes(&self, now_ms: u64) -> impl Iterator<Item = &v1::Pass> {
        self.interception.passes.iter().filter(move |pass| now_ms < pass.until_ms)
    }

    /// True while a person has lifted a rule for cluster control as a whole.
    pub(crate) fn is_lifted(&self, rule: Rule, now_ms: u64) -> bool {
        self.open_passes(now_ms).any(|pass| pass.rule() == rule && pass.route_of.is_empty())
    }

    /// How many changes that nothing forces may still begin in this minute.
    pub(crate) fn unforced_left(&self, now_ms: u64) -> usize {
        if self.is_lifted(Rule::TooLarge, now_ms) {
            return usize::MAX;
        }
        let is_over = now_ms >= self.cluster.unforced_since_ms.saturating_add(UNFORCED_WINDOW_MS);
        let begun = if is_over { 0 } else { self.cluster.unforced as usize };
        (self.shard_count() / 10).max(UNFORCED_MIN).saturating_sub(begun)
    }

    /// Why the cluster is not lively, and what ends that; none: it is.
    pub fn why_not_lively(&self) -> Option<String> {
        if let Some(v1::SelfFreeze { gone, of, .. }) = self.interception.self_freeze {
            return Some(format!(
                "the cluster has frozen itself because {gone} of {of} stores became unavailable at once. \
                 The freeze ends automatically when enough of them are back, removed or replaced, or when \
                 you run `undb mode lively --reason WHY`"
            ));
        }
        let mode = Some(self.mode()).filter(|mode| *mode != Mode::Lively)?.name();
        let v1::Word { who, reason, .. } = self.interception.why.clone().unwrap_or_default();
        Some(format!(
            "the cluster is {mode}, as set by {who} ({reason}); `undb mode lively --reason WHY` returns it \
             to normal operation"
        ))
    }

    pub(crate) fn why_held(&self, rule: Rule) -> String {
        match rule {
            Rule::TooLarge => {
                "cluster control has reached its limit of moves, splits and merges per minute; it continues \
                 in the next minute"
                    .into()
            }
            _ => self.why_not_lively().unwrap_or_else(|| "the cluster is freezing".into()),
        }
    }

    /// A person's freeze lets no store stop that runs. Control's own leaves that to the gate, which asks the stores and
    /// knows more than that some are silent: a restart may be the cure, and nobody may be there to allow it.
    pub fn check_disruption(&self, request: &v1::AcquireDisruptionRequest) -> Result<(), Reject> {
        let runs = request.stores.iter().any(|id| !request.stopped_stores.contains(id));
        if self.interception.mode() == Mode::Frozen && request.kind() != DisruptionKind::Replace && runs {
            let message = format!("no running store may be stopped: {}", self.why_held(Rule::Frozen));
            return Err(Reject::conflict(message).by(Rule::Frozen));
        }
        Ok(())
    }

    /// Holds what one wrong character in a manifest would do to a table that is used, unless a person has let it through.
    pub fn check_table_change(
        &self,
        known: &v1::TableRecord,
        change: TableChange,
        now_ms: u64,
    ) -> Result<(), Reject> {
        // A cancel only takes the copies away that the migration has made.
        let had_one =
            under_way(known).and_then(|m| m.from.as_ref()).is_some_and(|from| from.replication == 1);
        // Where nothing was placed yet, nothing is taken away.
        let is_placed =
            || self.shards_of_table(known.table_id).any(|s| !crate::apply::replicas(s).is_empty());
        if change.replication == 1 && known.replication > 1 && !had_one && is_placed() {
            let what = format!(
                "go from {} replicas to one, so a single disk failure would lose it",
                known.replication
            );
            self.require_pass(known, Rule::OneCopy, &what, now_ms)?;
        }
        if let Some(quota) = change.lower_quota_bytes.filter(|quota| *quota < change.live_bytes) {
            let used = change.live_bytes;
            let what = format!(
                "immediately reject all writes: it holds {used} bytes, and its quota would be {quota}"
            );
            self.require_pass(known, Rule::QuotaBelowUse, &what, now_ms)?;
        }
        Ok(())
    }

    fn require_pass(
        &self,
        table: &v1::TableRecord,
        rule: Rule,
        what: &str,
        now_ms: u64,
    ) -> Result<(), Reject> {
        let fits = |pass: &v1::Pass| (pass.rule(), pass.table_id) == (rule, table.table_id);
        // Below the level nobody could let it through; and neither a lower factor nor a quota has an effect there.
        if !self.allows(Feature::Interception) || self.open_passes(now_ms).any(fits) {
            return Ok(());
        }
        let (name, word) = (&table.name, rule.name());
        let message = format!(
            "blocked by a safety check: table {name} would {what}. If you intend that, run `undb allow \
             {word} --table {name} --reason WHY` and try again"
        );
        Err(Reject::conflict(message).by(rule))
    }
}
