//! The life cycle of capacity plans in metadata, and their stored format.

use undb_meta::State;
use undb_proto::v1::{self, ErrorCode, PlanPhase, change_plan_request::Change, meta_command::Op};

/// A member and a mirror that follows it.
#[derive(Default)]
struct Metadata {
    state: State,
    mirror: State,
}

impl Metadata {
    fn at_level(level: u32) -> Self {
        let mut metadata = Self::default();
        let lease = v1::AcquireControlLease { owner: "o".into(), address: "h:1".into(), ttl_ms: 600_000 };
        for op in [
            Op::InitCluster(v1::InitCluster { cluster_id: "c".into() }),
            Op::AcquireControlLease(lease),
            Op::RaiseLevel(v1::RaiseLevel { level, stores: Vec::new(), kept: true }),
        ] {
            metadata.run(op).expect("accepted");
        }
        metadata
    }

    /// Returns whether anything changed. After every command, the mirror and a restarted member must agree with the member.
    fn run(&mut self, op: Op) -> Result<bool, ErrorCode> {
        let (control_lease, before) = (self.state.control_lease().epoch, self.state.revision());
        let command = v1::MetaCommand { now_ms: 1000 * before, control_lease, share: None, op: Some(op) };
        let applied = self.state.apply(command).map_err(|reject| reject.code)?;
        self.mirror.absorb(applied.revision, applied.change);
        assert!(self.mirror.plans().eq(self.state.plans()));
        assert_eq!(State::decode(&self.state.encode()).as_ref(), Ok(&self.state));
        Ok(applied.revision != before)
    }

    fn change(&mut self, name: &str, change: Change) -> Result<bool, ErrorCode> {
        self.run(Op::ChangePlan(v1::ChangePlanRequest { name: name.into(), change: Some(change) }))
    }

    /// Sends a change twice, as a caller does that has lost the answer.
    #[track_caller]
    fn accept(&mut self, name: &str, change: Change) {
        assert_eq!([self.change(name, change.clone()), self.change(name, change)], [Ok(true), Ok(false)]);
    }

    fn phases(&self) -> Vec<PlanPhase> {
        self.state.plans().map(v1::PlanRecord::phase).collect()
    }
}

const APPROVE: Change = Change::Approve(v1::Empty {});
const CANCEL: Change = Change::Cancel(v1::Empty {});
const CONFLICT: Result<bool, ErrorCode> = Err(ErrorCode::Conflict);

fn propose(steps: &str, replaces: &str) -> Change {
    Change::Propose(v1::ProposePlan { proposal_json: steps.into(), replaces: replaces.into() })
}

fn progress(phase: PlanPhase, steps_started: u32) -> Change {
    Change::Progress(v1::PlanProgress { phase: phase as i32, steps_started, message: "step".into() })
}

#[test]
fn an_approved_plan_is_never_replaced_and_a_replaced_plan_is_never_approved() {
    let mut metadata = Metadata::at_level(3);
    metadata.accept("a", propose("1", ""));
    assert_eq!(metadata.change("a", propose("2", "a")), CONFLICT);
    assert_eq!(metadata.change("b", propose("2", "")), CONFLICT, "the proposer has not seen a");
    metadata.accept("b", propose("2", "a"));
    assert_eq!(metadata.change("a", APPROVE), CONFLICT);
    assert_eq!(metadata.change("b", progress(PlanPhase::PlanRunning, 1)), CONFLICT);

    metadata.accept("b", APPROVE);
    assert_eq!(metadata.change("c", propose("3", "b")), CONFLICT);
    assert_eq!(metadata.change("b", Change::Supersede("late".into())), CONFLICT);
    metadata.accept("b", progress(PlanPhase::PlanRunning, 2));
    assert_eq!(metadata.change("b", progress(PlanPhase::PlanStale, 1)), CONFLICT, "an outdated report");
    assert_eq!(metadata.change("b", progress(PlanPhase::PlanProposed, 2)), Err(ErrorCode::InvalidArgument));
    metadata.accept("b", progress(PlanPhase::PlanDone, 2));
    assert_eq!(metadata.change("b", CANCEL), CONFLICT);
    assert_eq!(metadata.phases(), [PlanPhase::PlanSuperseded, PlanPhase::PlanDone]);
    assert_eq!(metadata.change("absent", APPROVE), Err(ErrorCode::NotFound));
}

#[test]
fn no_step_starts_after_a_cancellation_and_only_twenty_plans_are_kept() {
    let mut metadata = Metadata::at_level(3);
    for name in (0..25).map(|number| format!("p{number}")) {
        metadata.accept(&name, propose("1", ""));
        metadata.accept(&name, APPROVE);
        metadata.accept(&name, CANCEL);
        assert_eq!(metadata.change(&name, progress(PlanPhase::PlanRunning, 0)), CONFLICT);
        assert_eq!(metadata.change(&name, APPROVE), CONFLICT);
    }
    assert_eq!(metadata.phases(), [PlanPhase::PlanCancelled; 20]);
    assert_eq!(metadata.state.plans().next().map(|plan| &plan.name[..]), Some("p5"));
}

#[test]
fn plans_need_level_3_and_so_does_their_image_format() {
    let mut older = Metadata::at_level(2);
    assert_eq!(older.change("a", propose("1", "")), Err(ErrorCode::NotSupported));
    assert_eq!(older.state.format_version(), 2, "the second release must still open it");

    let mut metadata = Metadata::at_level(3);
    metadata.accept("a", propose("{}", ""));
    metadata.accept("b", propose("{}", "a"));
    metadata.accept("b", APPROVE);
    metadata.accept("b", progress(PlanPhase::PlanWaiting, 1));
    assert_eq!(metadata.state.format_version(), 3);
    let hex: String = metadata.state.encode().iter().map(|byte| format!("{byte:02x}")).collect();
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/data/image_v3.hex");
    if std::env::var_os("UPDATE").is_some() {
        std::fs::write(path, format!("{hex}\n")).expect("writable");
    }
    assert_eq!(std::fs::read_to_string(path).expect("the golden file").trim(), hex);
}
