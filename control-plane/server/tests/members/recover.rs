//! The disks of most members are lost: one that is left begins the group anew, and those of before step back.

use super::*;

const STEPS_BACK: &str = "was recovered on another member";

async fn recover(address: &str, reason: &str, confirmed: bool) -> Result<Vec<String>, String> {
    let request = v1::RecoverMetaRequest { confirmed, reason: reason.into(), ..Default::default() };
    let answer = MetaClient::new(channel(address)).recover(request).await.map_err(|e| e.to_string())?;
    let answer = answer.into_inner();
    answer.error.map_or(Ok(answer.findings), |e| Err(e.message))
}

async fn revision(address: &str) -> Result<u64, String> {
    let status = MetaClient::new(channel(address)).meta_status(v1::Empty {}).await;
    status.map(|s| s.into_inner().revision).map_err(|e| e.to_string())
}

/// After a recovery, cluster control refuses calls until it has its lease again.
async fn has_table(control: &Running, name: &str) -> bool {
    eventually("an answer of the active process", || async {
        let request =
            v1::GetObjectsRequest { kind: "tables".into(), name: name.into(), ..Default::default() };
        let found = AdminClient::new(channel(control.address)).get(request).await.expect("an answer");
        match found.into_inner().error {
            Some(error) if error.code() == v1::ErrorCode::NotLeader => Err(error.message),
            error => Ok(error.is_none()),
        }
    })
    .await
}

/// Three members, from 1, and their disks.
struct Three {
    dir: tempfile::TempDir,
    addresses: Vec<String>,
    running: Vec<Option<Running>>,
}

impl Three {
    /// All of them have the table `kept`.
    async fn begin() -> (Self, Running) {
        let dir = tempfile::tempdir().expect("a directory");
        let mut three = Self { dir, addresses: unused_addresses(3), running: vec![None, None, None] };
        for id in 1..=3 {
            three.start(id).await;
        }
        let control = control_process(&three.addresses).await;
        apply_table(control.address, "kept").await;
        eventually("the last entries everywhere", || async {
            let mut known = Vec::new();
            for address in &three.addresses {
                known.push(revision(address).await?);
            }
            if known.iter().all(|revision| *revision == known[0]) {
                Ok(())
            } else {
                Err(format!("{known:?}"))
            }
        })
        .await;
        (three, control)
    }

    async fn start(&mut self, id: usize) {
        let started = member(self.dir.path(), &self.addresses, id as u64).await;
        self.running[id - 1] = Some(started);
    }

    async fn stop(&mut self, id: usize) {
        let running = self.running[id - 1].take().expect("it runs");
        running.stop().await.expect("an orderly end");
    }

    fn address(&self, id: usize) -> &str {
        &self.addresses[id - 1]
    }

    fn disk(&self, id: usize) -> std::path::PathBuf {
        self.dir.path().join(format!("meta-{id}"))
    }

    /// Why it is not ready.
    fn waits(&self, id: usize) -> String {
        let running = self.running[id - 1].as_ref().expect("it runs");
        running.readiness.not_ready().into_iter().map(|(_, why)| why).collect()
    }

    async fn says(&self, id: usize, wanted: &str) {
        eventually("it says why it waits", || async {
            let waits = self.waits(id);
            if waits.contains(wanted) { Ok(()) } else { Err(format!("member {id}, not {wanted}: {waits}")) }
        })
        .await;
    }
}

/// The others come back with their old disks: a majority of the old group, which would elect a leader.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_group_that_lost_most_disks_begins_anew_at_once_and_members_of_before_step_back() {
    let (mut three, control) = Three::begin().await;
    let refused = recover(three.address(1), "", true).await.expect_err("all are there");
    assert!(refused.contains("a majority"), "{refused}");
    let refused = recover(three.address(1), "I know better", true).await.expect_err("they have a leader");
    assert!(refused.contains("the group is still running"), "{refused}");
    let aside = |id: usize| three.dir.path().join(format!("aside-{id}"));
    let aside = [aside(2), aside(3)];
    for id in [2, 3] {
        three.stop(id).await;
    }
    let refused = recover(three.address(1), "", true).await.expect_err("who is silent may have its disk");
    assert!(refused.contains("may still have their disks"), "{refused}");
    for id in [2, 3] {
        std::fs::rename(three.disk(id), &aside[id - 2]).expect("its disk is away");
        three.start(id).await;
    }
    three.says(1, "most members have lost their disks: run `undb meta recover`").await;
    let findings = recover(three.address(1), "", false).await.expect("two of three").join("\n");
    assert!(findings.contains("May be lost") && findings.contains("has lost its disk"), "{findings}");
    recover(three.address(1), "", true).await.expect("confirmed");
    apply_table(control.address, "after").await;
    assert!(has_table(&control, "kept").await);

    for id in [2, 3] {
        three.stop(id).await;
        std::fs::remove_dir_all(three.disk(id)).expect("the empty one");
        std::fs::rename(&aside[id - 2], three.disk(id)).expect("its disk is back");
        three.start(id).await;
    }
    for id in [2, 3] {
        three.says(id, STEPS_BACK).await;
    }
    let now = eventually("the members", || members_now(&control)).await;
    assert_eq!(now.members.len(), 1, "{now:?}");
    let refused = change(&control, 0, three.address(2)).await.expect_err("it has its old disk");
    assert!(refused.contains("Move its directory away"), "{refused}");

    // With an empty directory it becomes a member, and gets what was there before the group began anew.
    three.stop(2).await;
    std::fs::remove_dir_all(three.disk(2)).expect("its old disk");
    three.start(2).await;
    eventually("one more", || change(&control, 0, three.address(2))).await;
    apply_table(control.address, "last").await;
    eventually("it has everything", || async {
        let (new, first) = (revision(three.address(2)).await?, revision(three.address(1)).await?);
        if new + 2 >= first { Ok(()) } else { Err(format!("{new} of {first}")) }
    })
    .await;

    // It is the same member when it starts again.
    three.stop(1).await;
    three.start(1).await;
    apply_table(control.address, "again").await;
}

/// The first is away while the second begins, so neither has heard of the other.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn of_two_members_that_have_begun_anew_one_steps_back() {
    let (mut three, control) = Three::begin().await;
    control.stop().await.expect("an orderly end");
    three.stop(2).await;
    three.stop(3).await;
    recover(three.address(1), "the others are gone", true).await.expect("there is a reason");
    three.stop(1).await;
    three.start(2).await;
    recover(three.address(2), "the others are gone", true).await.expect("there is a reason");
    three.start(1).await;
    eventually("one leads, and one steps back", || async {
        let waits = [three.waits(1), three.waits(2)];
        let leads = waits.iter().filter(|waits| waits.is_empty()).count();
        let steps_back = waits.iter().filter(|waits| waits.contains(STEPS_BACK)).count();
        if (leads, steps_back) == (1, 1) { Ok(()) } else { Err(format!("{waits:?}")) }
    })
    .await;
    let control = control_process(&three.addresses).await;
    apply_table(control.address, "after").await;
    assert!(has_table(&control, "kept").await);
}

/// They never meet the member that has begun anew. Stores have, and control proposes what these have seen.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_of_before_step_back_though_only_stores_know_better() {
    let (mut three, control) = Three::begin().await;
    control.stop().await.expect("an orderly end");
    three.stop(2).await;
    three.stop(3).await;
    recover(three.address(1), "the others are gone", true).await.expect("there is a reason");
    let anew = MetaClient::new(channel(three.address(1))).meta_status(v1::Empty {}).await;
    let seen_incarnation = anew.expect("an answer").into_inner().incarnation;
    three.stop(1).await;
    for id in [2, 3] {
        three.start(id).await;
    }
    let seen = v1::RaiseIncarnation { seen_incarnation, ..Default::default() };
    let op = Some(v1::meta_command::Op::RaiseIncarnation(seen));
    let command = Some(v1::MetaCommand { op, ..Default::default() });
    let request = v1::ProposeRequest { command, level: undb_types::LEVEL, ..Default::default() };
    eventually("it hears of it", || async {
        let proposed = MetaClient::new(channel(three.address(2))).propose(request.clone()).await;
        proposed.map_err(|e| e.to_string())?;
        let waits = three.waits(2);
        if waits.contains(STEPS_BACK) { Ok(()) } else { Err(waits) }
    })
    .await;
    three.says(3, STEPS_BACK).await;
}

/// What says that they were given up is gone, and they have the only copies.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_was_given_up_begins_anew_for_a_reason_and_above_all_that_was_seen() {
    let (mut three, control) = Three::begin().await;
    three.stop(2).await;
    three.stop(3).await;
    recover(three.address(1), "the others are gone", true).await.expect("there is a reason");
    apply_table(control.address, "seen").await;
    for id in [2, 3] {
        three.start(id).await;
    }
    for id in [2, 3] {
        eventually("it has written down that it was given up", || async {
            let text =
                std::fs::read_to_string(three.disk(id).join("identity.json")).map_err(|e| e.to_string())?;
            if text.contains("\"heard\": 0") { Err(text) } else { Ok(()) }
        })
        .await;
    }
    for id in [1, 2, 3] {
        three.stop(id).await;
    }
    for id in [2, 3] {
        three.start(id).await;
        three.says(id, STEPS_BACK).await;
    }
    let refused = recover(three.address(2), "", true).await.expect_err("it was given up");
    assert!(refused.contains("--reason"), "{refused}");
    recover(three.address(2), "member 1 is lost for good", true).await.expect("there is a reason");
    // Control has seen what member 1 had.
    apply_table(control.address, "after").await;
    assert!(has_table(&control, "kept").await);
    three.says(3, STEPS_BACK).await;
}
