//! The cold backup, in SQLite and in a real PostgreSQL: what is written, and who may.
//!
//! Without PostgreSQL that test says aloud that it is skipped; where UNDB_REQUIRE_ALL is set it fails instead.

#[path = "../../../../test-support/src/postgres.rs"]
mod postgres;

use super::support::{eventually, shutdown};
use super::unused_addresses;
use postgres::{PASSWORD, Postgres};
use std::path::Path;
use undb_meta::State;
use undb_meta::cold::{self, Backup};
use undb_proto::v1;
use undb_server::meta::cold::{ColdError, Database, Writer};
use undb_server::{Running, meta};

fn table(table_id: u64, spec: &str) -> v1::TableRecord {
    v1::TableRecord { table_id, name: format!("t{table_id}"), spec_json: spec.into(), ..Default::default() }
}

fn state(cluster_id: &str, history: u64, (incarnation, revision): (u32, u64), tables: u64) -> State {
    let cluster =
        v1::ClusterRecord { cluster_id: cluster_id.into(), history, incarnation, ..Default::default() };
    let tables = (1..=tables).map(|id| table(id, "{}")).collect();
    let image =
        v1::MetaImage { format_version: 1, revision, cluster: Some(cluster), tables, ..Default::default() };
    State::from_image(image).expect("whole")
}

fn after(state: &State, change: v1::MetaChange) -> State {
    let mut next = state.clone();
    next.absorb(state.revision() + 1, change);
    next
}

async fn assert_holds(database: &Database, state: &State) -> Backup {
    let kept = database.read().await.expect("read").expect("a backup");
    assert_eq!((&kept.head, cold::differences(&kept.rows, state).len()), (&cold::Head::of(state), 0));
    let backup = Backup::decode(&kept.head, &kept.rows).expect("whole");
    assert_eq!(backup.image.tables.len(), state.tables().count());
    assert!(backup.image.tables.iter().all(|table| state.table(table.table_id) == Some(table)));
    backup
}

/// Gives what the database holds in the end, and its writer.
async fn writes_what_changed_and_only_for_its_owner(database: &Database) -> (State, Writer) {
    assert!(database.read().await.expect("read").is_none());
    let (mut first, mut second) = (Writer::new(database.clone()), Writer::new(database.clone()));
    let begun = state("c", 7, (1, 10), 100);
    assert_eq!(first.write(&begun, 0).await, Ok(101));
    let change =
        v1::MetaChange {
            tables: vec![table(5, "{\"ü\":1}")], deleted_tables: vec![6], ..Default::default()
        };
    let changed = after(&begun, change);
    assert!(!first.is_behind(&after(&begun, v1::MetaChange::default())) && first.is_behind(&changed));
    assert_eq!(first.write(&changed, 0).await, Ok(2));
    assert_holds(database, &changed).await;

    // Another leads, and then the first again, which has not seen what that wrote.
    let made = after(&changed, v1::MetaChange { tables: vec![table(200, "{}")], ..Default::default() });
    assert_eq!(second.write(&made, 0).await, Ok(1));
    let purged = after(&made, v1::MetaChange { deleted_tables: vec![200], ..Default::default() });
    assert_eq!(first.write(&purged, 0).await, Ok(1));

    let others = [
        (made, "newer metadata"),
        (state("other", 7, (9, 999), 1), "backup of cluster c"),
        (state("c", 8, (9, 999), 1), "started empty"),
    ];
    for (other, why) in others {
        let refused = second.write(&other, 0).await;
        assert!(
            matches!(&refused, Err(ColdError::Refused(said)) if said.contains(why)),
            "{why}: {refused:?}"
        );
        assert_holds(database, &purged).await;
    }

    // Restored from an older copy: what it has forgotten stays.
    let restored = state("c", 7, (2, 5), 90);
    first.write(&restored, 0).await.expect("a later incarnation");
    assert_eq!(assert_holds(database, &restored).await.left_over.tables.len(), 10);
    assert!(matches!(second.write(&purged, 0).await, Err(ColdError::Refused(_))));
    (restored, first)
}

#[tokio::test]
async fn sqlite_gets_what_changed_and_no_older_or_foreign_writer_overwrites_it() {
    let dir = tempfile::tempdir().expect("a directory");
    let url = format!("sqlite:{}", dir.path().join("cold ?#%41.sqlite").display());
    writes_what_changed_and_only_for_its_owner(&Database::at(&url, None).expect("a file")).await;
    assert_eq!(std::fs::read_dir(dir.path()).expect("there").count(), 1, "the file of that very name");
}

#[tokio::test]
async fn postgresql_gets_the_same_and_catches_up_after_a_crash() {
    let Some(postgres) = Postgres::start().expect("it starts") else {
        assert!(std::env::var_os("UNDB_REQUIRE_ALL").is_none(), "PostgreSQL is not installed");
        return eprintln!("SKIPPED: PostgreSQL is not installed");
    };
    let database = Database::at(&postgres.url(), Some(&postgres.password_file())).expect("a URL");
    let (state, mut writer) = writes_what_changed_and_only_for_its_owner(&database).await;

    // A transaction that fails half way leaves nothing: PostgreSQL has no text with a zero byte.
    let tables = vec![table(1, "{\"new\":1}"), table(2, "\0")];
    let failed = writer.write(&after(&state, v1::MetaChange { tables, ..Default::default() }), 0).await;
    assert!(matches!(failed, Err(ColdError::Away(_))), "{failed:?}");
    assert_holds(&database, &state).await;

    postgres.stop().expect("stopped");
    let later = after(&state, v1::MetaChange { tables: vec![table(300, "{}")], ..Default::default() });
    assert!(matches!(writer.write(&later, 0).await, Err(ColdError::Away(_))));
    postgres.resume().expect("started");
    assert_eq!(writer.write(&later, 0).await, Ok(1));
    assert_holds(&database, &later).await;

    let with = |parameters: &str| {
        let url = format!("{}?{parameters}", postgres.url());
        Database::at(&url, Some(&postgres.password_file())).expect("a URL")
    };
    assert_holds(&with("target_session_attrs=read-write&connect_timeout=10&sslmode=allow"), &later).await;
    let read_only = "options=-c%20default_transaction_read_only%3Don";
    assert_holds(&with(read_only), &later).await;
    for (parameters, cause) in [
        (format!("{read_only}&target_session_attrs=read-write"), "target_session_attrs=read-write"),
        ("channel_binding=require&sslmode=disable".into(), "channel binding is not supported"),
        // This address reaches the test's server too, but is not a loopback address.
        ("host=0.0.0.0".into(), "a URL without sslmode requires"),
        // A role that may read everything but create nothing, in a schema without the tables.
        ("options=-c%20role%3Dpg_read_all_data%20-c%20search_path%3Dpg_toast".into(), "permission denied"),
    ] {
        let error = with(&parameters).read().await.expect_err(cause).to_string();
        assert!(error.contains(cause), "{error}");
    }

    std::fs::write(postgres.password_file(), format!("{PASSWORD}x")).expect("written");
    let denied = database.read().await.expect_err("a wrong password").to_string();
    assert!(denied.contains("authentication failed") && !denied.contains(&PASSWORD[..6]), "{denied}");
}

#[test]
fn a_server_on_another_machine_is_verified_unless_the_url_chooses_a_mode() {
    for (url, is_verified) in [
        ("postgres://u@db.example/d", true),
        ("postgres://u@192.0.2.7/d?sslrootcert=/ca.crt", true),
        ("postgres://u@localhost/d?host=db.example", true),
        ("postgres://u@db.example/d?sslmode=require", false),
        ("postgres://u@localhost/d", false),
        ("postgres://u@127.0.0.1/d", false),
        ("postgres://u@[::1]:5432/d", false),
        ("postgres://u@%2Frun%2Fpostgresql/d", false),
    ] {
        assert_eq!(Database::at(url, None).expect(url).verifies_by_default(), is_verified, "{url}");
    }
}

#[test]
fn a_url_with_a_password_is_refused_and_not_repeated() {
    let urls = [
        "postgres://u:s3cret@h/d",
        "postgres://u@h/d?password=s3cret",
        "postgres://u@h/d?sslPassword=s3cret",
        "postgres://u:12/s3cret@h/d",
        "postgres://u:s3cret#@h/d",
        "mysql://u:s3cret@h/d",
    ];
    for url in urls {
        let config = undb_server::meta::Config { cold_backup_url: Some(url.into()), ..Default::default() };
        let refused = config.validate().expect_err(url).to_string();
        assert!(refused.contains("cold_backup_url") && !refused.contains("s3cret"), "{refused}");
    }
}

/// Of members with empty directories, one for each of these files of SQLite.
fn configs(dir: &Path, files: &[&Path]) -> Vec<meta::Config> {
    let (addresses, mut configs) = (unused_addresses(3), Vec::new());
    let addresses = &addresses[..files.len()];
    for ((listen, file), member_id) in addresses.iter().zip(files).zip(1..) {
        let members = addresses.iter().zip(1..).map(|(a, id)| meta::Member { id, address: a.clone() });
        let config = meta::Config {
            listen: listen.clone(),
            dir: dir.join(format!("meta-{member_id}")),
            cluster_id: Some("c".into()),
            member_id,
            members: members.collect(),
            cold_backup_url: Some(format!("sqlite:{}", file.display())),
            ..Default::default()
        };
        configs.push(config);
    }
    configs
}

async fn start(configs: &[meta::Config]) -> Vec<Running> {
    let mut started = Vec::new();
    for config in configs {
        started.push(meta::start(config.clone(), shutdown()).await.expect("it starts"));
    }
    started
}

fn all_say(members: &[Running], words: &str) -> Result<(), String> {
    let reasons: Vec<_> = members.iter().map(|member| member.readiness.not_ready()).collect();
    let is_said = reasons.iter().all(|of_one| of_one.iter().any(|(_, why)| why.contains(words)));
    if is_said { Ok(()) } else { Err(format!("{reasons:?}")) }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_group_begins_until_the_database_of_every_member_has_said_that_it_has_no_backup() {
    for count in [1, 3] {
        let dir = tempfile::tempdir().expect("a directory");
        let [away, second, third] = ["1", "2", "3"].map(|name| dir.path().join(name));
        std::fs::create_dir(&away).expect("nothing can be opened there");
        let files = [away.as_path(), second.as_path(), third.as_path()];
        let members = start(&configs(dir.path(), &files[..count])).await;
        let all_wait =
            || all_say(&members[..1], "cannot be checked").and(all_say(&members[1..], "cannot rule out"));
        eventually("all wait", || std::future::ready(all_wait())).await;
        std::fs::remove_dir(&away).expect("removed");
        let all_serve = || {
            let reasons: Vec<_> = members.iter().flat_map(|member| member.readiness.not_ready()).collect();
            if reasons.is_empty() { Ok(()) } else { Err(format!("{reasons:?}")) }
        };
        eventually("a new cluster begins", || std::future::ready(all_serve())).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_that_have_seen_a_backup_begin_no_empty_group_when_its_database_goes_away() {
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("cold.sqlite");
    Writer::new(Database::Sqlite(file.clone())).write(&state("c", 7, (1, 10), 1), 0).await.expect("written");
    let configs = configs(dir.path(), &[file.as_path(); 3]);
    let mut waiting = start(&configs).await;
    eventually("all have seen it", || std::future::ready(all_say(&waiting, "has the cold backup"))).await;
    // The third goes and comes back, so that the others are seen to decide anew once the file is gone.
    let _late_or_not = waiting.pop().expect("three").stop().await;
    eventually("it is missed", || std::future::ready(all_say(&waiting, "do not answer"))).await;
    std::fs::remove_file(&file).expect("removed");
    let third = start(&configs[2..]).await;
    let all_wait = || all_say(&waiting, "has the cold backup").and(all_say(&third, "cannot rule out"));
    eventually("they remember it", || std::future::ready(all_wait())).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_recovery_that_names_a_report_is_done_once_and_only_for_the_loss_of_that_report() {
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("cold.sqlite");
    Writer::new(Database::Sqlite(file.clone())).write(&state("c", 7, (1, 10), 0), 0).await.expect("written");
    let ask = async |member: &Running, report_id: &str| {
        let (confirmed, reason, report_id) = (!report_id.is_empty(), "approved".into(), report_id.into());
        let request = v1::RecoverMetaRequest { confirmed, reason, report_id, ..Default::default() };
        let mut client = v1::meta_client::MetaClient::new(super::support::channel(member.address));
        let answer = client.recover(request).await.expect("an answer").into_inner();
        answer.error.map_or(Ok(answer.report_id), |error| Err(error.message))
    };
    let lost = start(&configs(&dir.path().join("first"), &[file.as_path()])).await;
    let lost_again = start(&configs(&dir.path().join("second"), &[file.as_path()])).await;
    let id = ask(&lost[0], "").await.expect("a report");
    let is_refused =
        |answer: Result<String, String>| answer.is_err_and(|why| why.contains("review a new report"));
    assert!(is_refused(ask(&lost_again[0], &id).await), "another loss");
    assert_eq!(ask(&lost[0], &id).await.as_ref(), Ok(&id));
    assert!(is_refused(ask(&lost[0], &id).await), "the same call again");
}
