//! Several processes of a role: one of them goes, the others go on.

#[path = "members/audit.rs"]
mod audit;
#[path = "members/cold.rs"]
mod cold;
#[path = "members/pushes.rs"]
mod pushes;
#[path = "members/recover.rs"]
mod recover;

use crate::support;
use crate::support::{Shared, World, channel, eventually, shutdown, start_stores, tuning};
use serde_json::json;
use std::path::Path;
use undb_proto::v1::admin_client::AdminClient;
use undb_proto::v1::control_client::ControlClient;
use undb_proto::v1::meta_client::MetaClient;
use undb_proto::v1::router_client::RouterClient;
use undb_proto::v1::{self, ErrorCode};
use undb_server::{Running, access, control, meta, routing};

fn unused_addresses(count: usize) -> Vec<String> {
    let address = |_| undb_runtime::listen::unused_address().expect("a free port").to_string();
    (0..count).map(address).collect()
}

async fn member(dir: &Path, addresses: &[String], id: u64) -> Running {
    let members = addresses.iter().zip(1..).map(|(a, id)| meta::Member { id, address: a.clone() }).collect();
    let config = meta::Config {
        listen: addresses[id as usize - 1].clone(),
        dir: dir.join(format!("meta-{id}")),
        cluster_id: Some("three".into()),
        member_id: id,
        members,
        image_after_entries: 20,
        // Only where a test has put one.
        encryption_key_file: Some(dir.join(format!("keys-{id}"))).filter(|file| file.exists()),
        ..meta::Config::default()
    };
    meta::start(config, shutdown()).await.expect("a member starts")
}

/// The members as the leader sees them, asked through cluster control.
async fn members_now(control: &Running) -> Result<v1::MetaMembersResponse, String> {
    let answer = AdminClient::new(channel(control.address)).meta_members(v1::Empty {}).await;
    let answer = answer.map_err(|e| e.to_string())?.into_inner();
    answer.error.clone().map_or(Ok(answer), |e| Err(e.message))
}

async fn change(control: &Running, remove: u64, add: &str) -> Result<v1::MetaMembersResponse, String> {
    let request = v1::ChangeMetaMembersRequest { remove, add: add.into(), ..Default::default() };
    let answer = AdminClient::new(channel(control.address)).change_meta_members(request).await;
    let answer = answer.map_err(|e| e.to_string())?.into_inner();
    answer.error.clone().map_or(Ok(answer), |e| Err(e.message))
}

/// The first one has a group of its own; a process at each other address becomes a member of it.
async fn join_all(dir: &Path, addresses: &[String], join: &[String], control: &Running) -> Vec<Running> {
    let mut joined = Vec::new();
    for (n, address) in addresses.iter().enumerate().skip(1) {
        let config = meta::Config {
            listen: address.clone(),
            dir: dir.join(format!("joined-{n}")),
            cluster_id: Some("three".into()),
            join: join.to_vec(),
            ..meta::Config::default()
        };
        joined.push(meta::start(config, shutdown()).await.expect("a process starts"));
        let now = eventually("one more", || change(control, 0, address)).await;
        assert_eq!(now.members.iter().filter(|m| m.voter).count(), n + 1, "{now:?}");
    }
    joined
}

async fn control_process(meta: &[String]) -> Running {
    let config = control::Config {
        listen: undb_runtime::listen::unused_address().expect("a free port").to_string(),
        meta: meta.to_vec(),
        tuning: tuning(),
        ..Default::default()
    };
    control::start(config, shutdown()).await.expect("control starts")
}

async fn resolve(address: impl ToString, table: &str) -> Result<v1::TableRoute, String> {
    let request = v1::ResolveRequest { table: table.into(), ..Default::default() };
    let answer = RouterClient::new(channel(address)).resolve(request).await.map_err(|e| e.to_string())?;
    let answer = answer.into_inner();
    answer.route.ok_or_else(|| format!("{:?}", answer.error))
}

/// Who leads, as every living member agrees.
async fn leader(addresses: &[String], except: u64) -> u64 {
    eventually("a leader of metadata", || async {
        for address in addresses {
            let Ok(status) = MetaClient::new(channel(address)).meta_status(v1::Empty {}).await else {
                continue;
            };
            let leader = status.into_inner().leader_member_id;
            if leader != 0 && leader != except {
                return Ok(leader);
            }
        }
        Err("none".to_owned())
    })
    .await
}

async fn apply_table(address: impl ToString + Copy, name: &str) {
    let object = json!({
        "apiVersion": "undb.io/v1alpha1", "kind": "Table", "metadata": {"name": name}, "spec": {},
    });
    eventually("the table applied", || async {
        let request = v1::ApplyRequest { object_json: object.to_string(), ..Default::default() };
        let answer = AdminClient::new(channel(address)).apply(request).await.map_err(|e| e.to_string())?;
        answer.into_inner().error.map_or(Ok(()), |e| Err(e.message))
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tables_are_made_and_found_after_the_leader_of_metadata_is_gone_and_routes_outlive_all_of_it() {
    let dir = tempfile::tempdir().expect("a directory");
    let addresses = unused_addresses(3);
    let mut members = Vec::new();
    for id in 1..=3 {
        members.push(Some(member(dir.path(), &addresses, id).await));
    }
    let control = control_process(&addresses).await;
    let last_good_file = Some(dir.path().join("routes"));
    let routing_config = routing::Config {
        listen: undb_runtime::listen::unused_address().expect("a free port").to_string(),
        meta: addresses.clone(),
        last_good_file: last_good_file.clone(),
        ..Default::default()
    };
    let routing = routing::start(routing_config.clone(), shutdown()).await.expect("routing starts");
    let access_config = access::Config {
        listen: undb_runtime::listen::unused_address().expect("a free port").to_string(),
        meta: addresses.clone(),
        routers: vec![routing.address.to_string()],
        ..Default::default()
    };
    let entry = access::start(access_config, shutdown()).await.expect("access starts");
    let world = Shared::new(parking_lot::Mutex::new(World::default()));
    let _stores = start_stores(&world, 3, control.address.to_string()).await;
    eventually("the default table", || resolve(routing.address, "default")).await;

    let first = leader(&addresses, 0).await;
    let gone = members[first as usize - 1].take().expect("it runs");
    gone.stop().await.expect("an orderly end");
    let second = leader(&addresses, first).await;
    assert_ne!(first, second);
    apply_table(entry.address, "after").await;
    eventually("the table made after it", || resolve(routing.address, "after")).await;

    // The one that was away comes back to its directory and has what it missed.
    members[first as usize - 1] = Some(member(dir.path(), &addresses, first).await);
    eventually("the member caught up", || async {
        let revision = |address: &String| {
            let mut client = MetaClient::new(channel(address));
            async move { client.meta_status(v1::Empty {}).await.map(|s| s.into_inner().revision) }
        };
        let back = revision(&addresses[first as usize - 1]).await.map_err(|e| e.to_string())?;
        let lead = revision(&addresses[second as usize - 1]).await.map_err(|e| e.to_string())?;
        if back + 2 >= lead { Ok(()) } else { Err(format!("{back} of {lead}")) }
    })
    .await;

    // All of metadata goes: what is known stays known, and says that it may be old.
    for running in members.into_iter().flatten() {
        let _late_or_not = running.stop().await;
    }
    let stale = |address| async move {
        let route = resolve(address, "after").await?;
        if route.stale { Ok(route) } else { Err("not stale".into()) }
    };
    eventually("a stale route", || stale(routing.address)).await;
    routing.stop().await.expect("an orderly end");
    let routing = routing::start(routing_config, shutdown()).await.expect("routing starts again");
    let route = eventually("a route from the file", || stale(routing.address)).await;
    assert_eq!(route.shards.len(), 1);
    assert_eq!(routing.readiness.not_ready(), Vec::new());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_control_process_works_and_the_other_names_it_until_it_is_gone() {
    let dir = tempfile::tempdir().expect("a directory");
    let addresses = unused_addresses(1);
    let _member = member(dir.path(), &addresses, 1).await;
    let owner = control_process(&addresses).await;
    let world = Shared::new(parking_lot::Mutex::new(World::default()));
    let stores = start_stores(&world, 1, owner.address.to_string()).await;
    let other = control_process(&addresses).await;
    let request = || v1::RegisterStoreRequest {
        uuid: stores[0].uuid.clone(),
        level: undb_types::LEVEL,
        ..Default::default()
    };
    eventually("a redirect", || async {
        let answer = ControlClient::new(channel(other.address)).register(request()).await;
        let answer = answer.map_err(|e| e.to_string())?.into_inner();
        let code = answer.error.as_ref().map(v1::Error::code);
        match (code, answer.owner_address == owner.address.to_string()) {
            (Some(ErrorCode::NotLeader), true) => Ok(()),
            _ => Err(format!("{answer:?}")),
        }
    })
    .await;
    owner.stop().await.expect("an orderly end");
    apply_table(other.address, "t").await;
}

/// The disk had its votes: a second process with its id could help to elect a second leader.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_metadata_member_that_lost_its_disk_is_replaced_by_one_with_a_new_id() {
    let dir = tempfile::tempdir().expect("a directory");
    let addresses = unused_addresses(3);
    let mut members = Vec::new();
    for id in 1..=3 {
        members.push(Some(member(dir.path(), &addresses, id).await));
    }
    let control = control_process(&addresses).await;
    let before = eventually("the members", || members_now(&control)).await;
    assert_eq!(before.members.iter().map(|m| m.member_id).collect::<Vec<_>>(), [1, 2, 3]);
    let lost = before.members.iter().find(|m| m.member_id != before.leader_member_id).expect("three");
    let (lost_id, address) = (lost.member_id, lost.address.clone());
    let at = lost_id as usize - 1;
    members[at].take().expect("it runs").stop().await.expect("an orderly end");
    let disk = dir.path().join(format!("meta-{lost_id}"));
    std::fs::remove_dir_all(&disk).expect("its disk");
    // This is also how a group becomes encrypted, one member after the other.
    let key = undb_vfs::MasterKeys::generate().expect("a key");
    std::fs::write(dir.path().join(format!("keys-{lost_id}")), key).expect("written");
    members[at] = Some(member(dir.path(), &addresses, lost_id).await);

    eventually("the loss is seen", || async {
        let now = members_now(&control).await?;
        let lost: Vec<u64> = now.members.iter().filter(|m| m.lost).map(|m| m.member_id).collect();
        if lost == [lost_id] { Ok(()) } else { Err(format!("{now:?}")) }
    })
    .await;
    let new = members[at].as_ref().expect("it runs");
    let (_, why) = new.readiness.not_ready().into_iter().next().expect("it is no member");
    assert!(why.contains("undb meta replace"), "{why}");

    let after = eventually("the replacement", || change(&control, lost_id, &address)).await;
    let ids: Vec<u64> = after.members.iter().map(|m| m.member_id).collect();
    assert!(ids.len() == 3 && !ids.contains(&lost_id), "{after:?}");
    change(&control, lost_id, &address).await.expect("asked again it finds it done");
    // It has a vote: without it there would be no majority now.
    let gone = before.members.iter().find(|m| ![lost_id, before.leader_member_id].contains(&m.member_id));
    let gone = gone.expect("three").member_id as usize - 1;
    members[gone].take().expect("it runs").stop().await.expect("an orderly end");
    apply_table(control.address, "after").await;

    // It is the same member when it starts again.
    members[at].take().expect("it runs").stop().await.expect("an orderly end");
    members[at] = Some(member(dir.path(), &addresses, lost_id).await);
    apply_table(control.address, "again").await;
    for n in 0..20 {
        apply_table(control.address, &format!("more-{n}")).await;
    }
    let image =
        eventually("an image", || async { std::fs::read(disk.join("image")).map_err(|e| e.to_string()) });
    assert!(!image.await.windows(5).any(|bytes| bytes == b"three"), "the id of the cluster is in the clear");
    members[at].take().expect("it runs").stop().await.expect("an orderly end");
    members[at] = Some(member(dir.path(), &addresses, lost_id).await);
    apply_table(control.address, "last").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_group_of_one_grows_and_lets_its_first_member_go_while_it_serves() {
    let dir = tempfile::tempdir().expect("a directory");
    let addresses = unused_addresses(3);
    let first = member(dir.path(), &addresses[..1], 1).await;
    let control = control_process(&addresses).await;
    eventually("the member", || members_now(&control)).await;
    apply_table(control.address, "one").await;
    let _joined = join_all(dir.path(), &addresses, &addresses[..1], &control).await;
    let now = eventually("the first one leaves", || change(&control, 1, "")).await;
    assert!(now.members.len() == 2 && now.members.iter().all(|m| m.member_id != 1), "{now:?}");
    first.stop().await.expect("an orderly end");
    apply_table(control.address, "two").await;
    let refused = change(&control, now.members[0].member_id, "127.0.0.1:1").await.expect_err("nobody there");
    assert!(refused.contains("no metadata process answers"), "{refused}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_only_member_that_lost_its_disk_begins_no_empty_group() {
    let dir = tempfile::tempdir().expect("a directory");
    let begun = dir.path().join("begun");
    std::fs::write(&begun, "").expect("written");
    let config = meta::Config {
        listen: undb_runtime::listen::unused_address().expect("a free port").to_string(),
        dir: dir.path().join("meta"),
        begun_file: Some(begun.clone()),
        ..Default::default()
    };
    let lost = meta::start(config.clone(), shutdown()).await.expect("it starts, and waits");
    let waits = lost.readiness.not_ready();
    assert!(waits.iter().any(|(_, why)| why.contains("lost or not")), "{waits:?}");
    lost.stop().await.expect("an orderly end");
    std::fs::remove_file(begun).expect("removed");
    // Within one process, a task that is still ending can keep the log's directory locked for a moment.
    let start = || async { meta::start(config.clone(), shutdown()).await.map_err(|error| error.to_string()) };
    let anew = eventually("a second start", start).await;
    eventually("a group of its own", || async {
        let waits = anew.readiness.not_ready();
        if waits.is_empty() { Ok(()) } else { Err(format!("{waits:?}")) }
    })
    .await;
    anew.stop().await.expect("an orderly end");
}

/// It names only itself, so it begins a group again; control, started anew, asks it first.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_first_member_that_lost_its_disk_leads_nobody_while_its_group_goes_on() {
    let dir = tempfile::tempdir().expect("a directory");
    let addresses = unused_addresses(3);
    let first = member(dir.path(), &addresses[..1], 1).await;
    let control = control_process(&addresses).await;
    eventually("the member", || members_now(&control)).await;
    apply_table(control.address, "kept").await;
    let _joined = join_all(dir.path(), &addresses, &addresses, &control).await;
    first.stop().await.expect("an orderly end");
    std::fs::remove_dir_all(dir.path().join("meta-1")).expect("its disk");
    let first = member(dir.path(), &addresses[..1], 1).await;
    eventually("it steps back", || async {
        let waits = first.readiness.not_ready();
        let is_reported = waits.iter().any(|(_, why)| why.contains("is running without it"));
        if is_reported { Ok(()) } else { Err(format!("{waits:?}")) }
    })
    .await;
    control.stop().await.expect("an orderly end");
    let control = control_process(&addresses).await;
    let kept = eventually("the tables", || async {
        let request = v1::GetObjectsRequest { kind: "tables".into(), ..Default::default() };
        let answer = AdminClient::new(channel(control.address)).get(request).await;
        let answer = answer.map_err(|e| e.to_string())?.into_inner();
        answer.error.map_or(Ok(answer.objects_json), |e| Err(e.message))
    })
    .await;
    assert!(kept.iter().any(|table| table.contains("kept")), "{kept:?}");
    eventually("the loss is seen", || async {
        let now = members_now(&control).await?;
        let seen = now.members.iter().any(|m| m.member_id == 1 && m.lost);
        if seen { Ok(()) } else { Err(format!("{now:?}")) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_first_member_that_lost_its_disk_rebuilds_nothing_while_its_group_goes_on() {
    let dir = tempfile::tempdir().expect("a directory");
    let addresses = unused_addresses(3);
    let first = member(dir.path(), &addresses[..1], 1).await;
    let control = control_process(&addresses).await;
    eventually("the member", || members_now(&control)).await;
    let _joined = join_all(dir.path(), &addresses, &addresses, &control).await;
    first.stop().await.expect("an orderly end");
    let config = meta::Config {
        listen: addresses[0].clone(),
        dir: dir.path().join("empty"),
        cluster_id: Some("three".into()),
        begun_file: Some(dir.path().into()),
        ..Default::default()
    };
    let _waits = meta::start(config, shutdown()).await.expect("it starts");
    eventually("the refusal", || async {
        let answer = MetaClient::new(channel(&addresses[0])).recover(v1::RecoverMetaRequest::default()).await;
        let why = answer.map_err(|e| e.to_string())?.into_inner().error.unwrap_or_default().message;
        if why.contains("is running without it") { Ok(()) } else { Err(why) }
    })
    .await;
}

/// Scenario 10 of the platform: tikv/pd#8800. Metadata is not even there.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_thousand_clients_that_start_together_ask_metadata_nothing() {
    let dir = tempfile::tempdir().expect("a directory");
    let addresses = unused_addresses(1);
    let meta = member(dir.path(), &addresses, 1).await;
    let control = control_process(&addresses).await;
    let config = routing::Config {
        listen: undb_runtime::listen::unused_address().expect("a free port").to_string(),
        meta: addresses,
        ..Default::default()
    };
    let routing = routing::start(config, shutdown()).await.expect("routing starts");
    let world = Shared::new(parking_lot::Mutex::new(World::default()));
    let _stores = start_stores(&world, 3, control.address.to_string()).await;
    apply_table(control.address, "cold").await;
    eventually("a table that is ready", || async {
        let status = AdminClient::new(channel(control.address)).status(v1::Empty {}).await;
        let status = status.map_err(|e| e.to_string())?.into_inner();
        status.healthy.then_some(()).ok_or_else(|| format!("{status:?}"))
    })
    .await;
    // Routing has seen all that came before this one.
    apply_table(control.address, "later").await;
    eventually("a route", || resolve(routing.address, "later")).await;
    let _late_or_not = meta.stop().await;
    let asks =
        (0..10).map(|_| futures::future::try_join_all((0..100).map(|_| resolve(routing.address, "cold"))));
    for clients in asks {
        assert!(clients.await.expect("all have the route").iter().all(|route| route.shards.len() == 1));
    }
}

/// Scenario 11 of the platform: tikv/pd#6556. A slow machine only makes the calls rarer.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn processes_that_find_no_leader_of_metadata_ask_a_few_times_a_second() {
    const PROCESSES: u64 = 8;
    let (calls, mut counted) = tokio::sync::watch::channel(0);
    let refuse = move |_| {
        calls.send_modify(|calls| *calls += 1);
        Err::<tonic::Request<()>, _>(tonic::Status::unavailable("sick"))
    };
    let incoming = tonic::transport::server::TcpIncoming::bind(([127, 0, 0, 1], 0).into()).expect("a port");
    let meta = vec![incoming.local_addr().expect("bound").to_string()];
    let mut sick = tonic::transport::Server::builder().layer(tonic::service::InterceptorLayer::new(refuse));
    tokio::spawn(sick.add_routes(Default::default()).serve_with_incoming(incoming));
    let (began, mut routers) = (std::time::Instant::now(), Vec::new());
    for _ in 0..PROCESSES {
        let config = routing::Config {
            listen: undb_runtime::listen::unused_address().expect("a free port").to_string(),
            meta: meta.clone(),
            ..Default::default()
        };
        routers.push(routing::start(config, shutdown()).await.expect("routing starts"));
    }
    let calls = *counted.wait_for(|calls| *calls >= 16 * PROCESSES).await.expect("it serves");
    let allowed = PROCESSES * (6 + began.elapsed().as_millis() as u64 / 125);
    assert!(calls <= allowed, "{calls} calls, and {allowed} would be 8 a second of each after the first few");
}
