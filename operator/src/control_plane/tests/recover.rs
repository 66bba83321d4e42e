//! All members of metadata have lost their disks, pass by pass.

use super::super::loss::{Disks, judge};
use super::*;
use crate::control::{MembersApi, MetaMember};
use crate::testing::Fault;
use crate::workload::names;
use parking_lot::Mutex;
use undb_crd::RecoveryStatus;

/// As the real ones answer.
#[derive(Default)]
struct Members {
    /// Of the directories, and so of their loss.
    volume: u64,
    silent: Option<usize>,
    holes: usize,
    /// Appears between the next dry run and the call that follows it.
    hole_to_come: bool,
    is_rebuilt: bool,
    dry_runs: usize,
    rebuilds: usize,
    stores: Vec<String>,
}

/// One operator's way to them.
struct Dialled(Arc<Mutex<Members>>, Link);

fn address(ordinal: u32) -> String {
    names::meta_address("undb", NS, ordinal)
}

fn empty(volume: u64) -> Option<v1::MetaStatusResponse> {
    Some(v1::MetaStatusResponse { volume, ..Default::default() })
}

fn kept(leader_member_id: u64, last_index: u64) -> Option<v1::MetaStatusResponse> {
    let members = vec![v1::MetaMember::default()];
    Some(v1::MetaStatusResponse { volume: 1, members, leader_member_id, last_index, ..Default::default() })
}

impl Members {
    fn answer(&mut self, request: v1::RecoverMetaRequest) -> Result<v1::RecoverMetaResponse, String> {
        let report_id = format!("{}-{}", self.volume, self.holes);
        if self.is_rebuilt || request.confirmed && request.report_id != report_id {
            return Err("things are not as in the report".into());
        }
        assert_eq!(request.accept_data_loss, "", "no hole is filled");
        let hole = v1::Finding {
            kind: "Hole".into(),
            message: "no store has these keys".into(),
            ..Default::default()
        };
        let answer = v1::RecoverMetaResponse {
            report_id,
            findings: vec!["3 stores answer".into()],
            details: vec![hole; self.holes],
            doubts: (self.holes > 0).then(|| "there are holes".to_owned()).into_iter().collect(),
            tables: vec!["users".into()],
            error: None,
        };
        (self.is_rebuilt, self.stores) = (request.confirmed, request.stores);
        self.rebuilds += usize::from(request.confirmed);
        self.dry_runs += usize::from(!request.confirmed);
        self.holes += usize::from(std::mem::take(&mut self.hole_to_come));
        Ok(answer)
    }
}

#[async_trait::async_trait]
impl MembersApi for Dialled {
    async fn status(&self, at: &str) -> Option<v1::MetaStatusResponse> {
        let (members, ordinal) = (self.0.lock(), (0..3).position(|ordinal| address(ordinal) == at));
        match ordinal {
            _ if ordinal == members.silent => None,
            Some(0) if members.is_rebuilt => kept(7, 1),
            _ => empty(members.volume),
        }
    }

    async fn recover(
        &self,
        at: &str,
        request: v1::RecoverMetaRequest,
    ) -> Result<v1::RecoverMetaResponse, String> {
        assert_eq!(at, address(0));
        match self.1.take_outside(if request.confirmed { "recover" } else { "get" }) {
            None => self.0.lock().answer(request),
            Some(Fault::AnswerLost) => self.0.lock().answer(request).and(Err("the answer is lost".into())),
            Some(_) => Err("no connection".into()),
        }
    }
}

struct Loss {
    world: World,
    members: Arc<Mutex<Members>>,
}

impl Loss {
    /// A cluster with a store and a table that has served, and lost its metadata.
    async fn happened() -> Self {
        let mut loss = Self { world: world(json!({})), members: Arc::default() };
        loss.another_operator();
        let world = &loss.world;
        let labels = json!({"undb.io/control-plane": "undb", "undb.io/store-cluster": "main"});
        world.server.put(
            "stores.undb.io",
            json!({"apiVersion": "undb.io/v1alpha1", "kind": "Store",
                "metadata": {"name": "main-0", "namespace": NS, "labels": labels}, "spec": {}}),
        );
        loss.declare("users");
        world.pass().await;
        world.everything_runs();
        world.pass().await;
        loss.lose();
        loss
    }

    fn declare(&self, table: &str) {
        self.world.server.put(
            "tables.undb.io",
            json!({"apiVersion": "undb.io/v1alpha1", "kind": "Table",
                "metadata": {"name": table, "namespace": NS}, "spec": {}, "status": {"tableId": 9}}),
        );
    }

    fn another_operator(&mut self) {
        let (client, link) = self.world.server.client(NS);
        let dialled = Dialled(self.members.clone(), link.clone());
        self.world.control.with(|state| state.dialled = Some(Arc::new(dialled)));
        self.world.ctx =
            Ctx::new(client, self.world.ctx.settings.clone(), Arc::new(self.world.control.clone()));
        self.world.link = link;
    }

    fn lose(&self) {
        (0..3).for_each(|ordinal| self.runs(ordinal, "False"));
        self.world.control.with(|state| state.down = true);
        let mut members = self.members.lock();
        (members.volume, members.is_rebuilt) = (members.volume + 1, false);
    }

    fn runs(&self, ordinal: u32, ready: &str) {
        self.world.server.change("pods", NS, &format!("undb-meta-{ordinal}"), |pod| {
            pod["status"] = json!({"phase": "Running", "conditions": [{"type": "Ready", "status": ready}],
                "containerStatuses": [{"name": "undb", "ready": ready == "True", "restartCount": 0, "image": "i",
                    "imageID": "i", "state": {"running": {}}}]});
        });
    }

    /// As the ControlPlane tells a person to.
    fn approve(&self) {
        let message = self.message();
        let (command, id) = message.rsplit_once("undb.io/recover=").expect("a command");
        assert!(command.ends_with("kubectl -n ns annotate --overwrite controlplane undb "), "{message}");
        self.annotate(id);
    }

    fn annotate(&self, id: &str) {
        self.world.server.change(CRD, NS, "undb", |object| {
            object["metadata"]["annotations"] = json!({"undb.io/recover": id});
        });
    }

    /// Until the next report is due.
    fn time_passes(&self) {
        self.world.server.change(CRD, NS, "undb", |object| {
            if let Some(at) = object.pointer_mut("/status/recovery/reportedAt") {
                *at = json!("2020-01-01T00:00:00Z");
            }
        });
    }

    fn message(&self) -> String {
        let conditions = self.world.parent().status.expect("a status").conditions;
        conditions.into_iter().find(|c| c.type_ == "MetadataLost").expect("said").message
    }

    fn recovery(&self) -> RecoveryStatus {
        self.world.parent().status.and_then(|status| status.recovery).expect("a report")
    }

    fn rebuilds(&self) -> usize {
        self.members.lock().rebuilds
    }

    /// What follows a rebuild, until all is well.
    async fn comes_back(&self) {
        self.runs(0, "True");
        self.world.control.with(|state| {
            let meta = Some(v1::MetaStatusResponse { leader_member_id: 1, ..Default::default() });
            state.status = v1::StatusResponse {
                meta,
                level: undb_types::LEVEL,
                mode: v1::Mode::Frozen as i32,
                ..Default::default()
            };
            (state.down, state.members) =
                (false, vec![MetaMember { id: 7, address: address(0), ..Default::default() }]);
        });
        self.world.pass().await;
        self.world.pass().await;
        assert_eq!(self.world.control.with(|state| state.members.len()), 3, "the others are taken in");
        (1..3).for_each(|ordinal| self.runs(ordinal, "True"));
        self.world.pass().await;
        assert_eq!(self.world.condition("Ready"), ("True".into(), "Reconciled".into()));
        assert_eq!(self.world.condition("MetadataLost").0, "False");
    }
}

#[tokio::test]
async fn a_loss_is_reported_and_nothing_is_done_until_a_person_has_said_so() {
    let loss = Loss::happened().await;
    loss.annotate("true");
    loss.world.pass().await;
    assert_eq!(loss.world.condition("MetadataLost"), ("True".into(), "AwaitsApproval".into()));
    assert_eq!(loss.world.condition("Stalled"), ("True".into(), "MetadataLost".into()));
    assert_eq!(loss.world.condition("Ready"), ("False".into(), "MetadataLost".into()));
    assert_eq!(loss.recovery().report[0], "3 stores answer");
    assert_eq!(loss.members.lock().stores, ["main-0.main-stores.ns.svc:7400"]);
    assert!(loss.world.server.get("configmaps", NS, "undb-begun").is_some(), "it keeps them from beginning");
    loss.world.link.clear();
    loss.world.pass().await;
    assert_eq!((loss.world.link.writes(), loss.rebuilds()), (Vec::new(), 0));

    loss.approve();
    loss.world.pass().await;
    assert_eq!((loss.world.condition("MetadataLost").1, loss.rebuilds()), ("Recovering".into(), 1));
    loss.comes_back().await;
    assert_eq!(loss.world.parent().status.and_then(|status| status.mode).as_deref(), Some("frozen"));
    assert!(loss.message().contains("/undb mode lively --endpoint undb-access:7380"), "{}", loss.message());
}

#[tokio::test]
async fn an_approval_that_stays_is_not_one_of_the_next_loss() {
    let loss = Loss::happened().await;
    loss.world.pass().await;
    loss.approve();
    loss.world.pass().await;
    loss.comes_back().await;
    loss.lose();
    loss.world.pass().await;
    loss.world.pass().await;
    assert_eq!((loss.world.condition("MetadataLost").1, loss.rebuilds()), ("AwaitsApproval".into(), 1));
}

#[tokio::test]
async fn an_approval_is_of_one_report_and_holes_need_a_word_of_their_own() {
    let loss = Loss::happened().await;
    loss.world.pass().await;
    loss.approve();
    loss.members.lock().hole_to_come = true;
    loss.world.pass().await;
    assert_eq!(loss.world.condition("MetadataLost").1, "RecoveryFailed");
    loss.declare("unheard-of");
    loss.time_passes();
    loss.world.pass().await;
    assert_eq!((loss.world.condition("MetadataLost").1, loss.rebuilds()), ("AwaitsApproval".into(), 0));
    assert!(loss.message().contains("Warning: there are holes. Warning: 1 Tables"), "{}", loss.message());
    let report = loss.recovery().report;
    assert!(report[0].contains("table unheard-of") && report[1].starts_with("Hole: "), "{report:?}");
    loss.approve();
    loss.world.pass().await;
    loss.comes_back().await;
    let word = "exec undb-meta-0 -- /undb meta recover --config /etc/undb/config.toml --accept-data-loss";
    assert!(loss.message().contains(word), "{}", loss.message());
}

#[tokio::test]
async fn whenever_the_operator_dies_the_next_one_goes_on_and_metadata_is_rebuilt_once() {
    for is_done in [false, true] {
        for call in 0.. {
            let mut loss = Loss::happened().await;
            loss.annotate("1-0");
            loss.world.link.die_at_write(call, is_done);
            let parent = by_name(&loss.world.parent());
            let _cut_off = reconcile::<ControlPlanes>(parent, loss.world.ctx.clone()).await;
            if !loss.world.link.is_dead() {
                assert!(call >= 3 && loss.rebuilds() == 1, "the report, the call, the status: {call}");
                break;
            }
            if loss.rebuilds() > 0 {
                assert!(loss.recovery().reported_at.is_some(), "call {call}: Tables know of the loss");
            }
            loss.another_operator();
            loss.time_passes();
            loss.world.pass().await;
            loss.world.pass().await;
            assert_eq!(loss.rebuilds(), 1, "call {call}");
            loss.comes_back().await;
        }
    }
}

#[tokio::test]
async fn neither_silence_nor_a_pause_nor_a_first_start_leads_to_a_recovery() {
    let loss = Loss::happened().await;
    loss.annotate("1-0");
    loss.members.lock().silent = Some(2);
    loss.world.pass().await;
    assert_eq!(loss.world.condition("MetadataLost"), ("Unknown".into(), "MembersSilent".into()));
    assert!(loss.message().contains("undb-meta-2 may still have"), "{}", loss.message());
    assert_eq!(loss.members.lock().dry_runs, 0);
    loss.members.lock().silent = None;
    loss.world.server.change(CRD, NS, "undb", |object| object["spec"]["paused"] = json!(true));
    loss.world.pass().await;
    assert_eq!((loss.world.condition("MetadataLost").0, loss.rebuilds()), ("True".into(), 0));

    let mut new = Loss { world: world(json!({})), members: Arc::default() };
    new.another_operator();
    new.world.control.with(|state| state.down = true);
    new.world.pass().await;
    new.world.members_run();
    new.lose();
    new.world.pass().await;
    assert_eq!((new.world.condition("Stalled").0, new.members.lock().dry_runs), ("False".into(), 0));
}

/// Their budget lets none of them go while none is ready.
#[tokio::test]
async fn empty_members_get_another_template_at_once_and_before_a_recovery() {
    let loss = Loss::happened().await;
    loss.annotate("1-0");
    loss.world.set_image("undb:2");
    loss.world.pass().await;
    assert!(loss.world.link.writes().iter().all(|line| !line.contains("eviction")));
    assert_eq!((loss.world.server.names("pods", NS).len(), loss.rebuilds()), (2, 0));
}

#[test]
fn a_disk_that_is_left_counts_more_than_any_rebuild() {
    assert_eq!(judge(&[empty(4), empty(5), empty(6)]), Disks::Empty);
    assert_eq!(judge(&[empty(4), empty(5), kept(0, 9)]), Disks::Kept(2));
    assert_eq!(judge(&[empty(4), empty(0), empty(6)]), Disks::Kept(1), "one that was given up");
    assert_eq!(judge(&[empty(4), kept(0, 9), empty(5), kept(0, 8), empty(6)]), Disks::Kept(1));
    assert_eq!(judge(&[empty(4), None, kept(0, 9)]), Disks::Unknown);
    assert_eq!(judge(&[None, None, None]), Disks::Unknown);
    assert_eq!(judge(&[kept(7, 1), empty(5), empty(6)]), Disks::Serve);
}
