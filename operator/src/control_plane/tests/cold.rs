//! The cold backup: from a Secret to the members, and back into a condition.

use super::*;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;

const URL: &str = "postgres://undb@db:5432/undb?sslmode=require";

impl World {
    async fn with_cold_backup(url: &str) -> Self {
        let world = world(json!({"metadata": {"coldBackup": {"secretName": "db", "key": "uri"}}}));
        world.put_url(url);
        world.pass().await;
        world.everything_runs();
        world.pass().await;
        world
    }

    fn put_url(&self, url: &str) {
        self.server.put(
            "secrets",
            json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "db", "namespace": NS},
                "data": {"uri": BASE64_STANDARD.encode(url)}}),
        );
    }

    fn copied_password(&self) -> Option<String> {
        let copy = self.server.get("secrets", NS, "undb-meta-cold-copy")?;
        String::from_utf8(BASE64_STANDARD.decode(copy["data"]["password"].as_str()?).ok()?).ok()
    }

    /// All that is no Secret, and could say something of one.
    fn in_the_open(&self) -> String {
        let kinds = ["configmaps", "statefulsets.apps", CRD];
        let of = |kind: &'static str| {
            self.server.names(kind, NS).into_iter().filter_map(move |name| self.server.get(kind, NS, &name))
        };
        kinds.into_iter().flat_map(of).map(|object| object.to_string()).collect()
    }

    async fn cold_when(&self, is_written: bool, lag_ms: u64, problem: &str) -> (String, String) {
        let cold_backup = Some(v1::ColdBackupState { is_written, lag_ms, problem: problem.into() });
        let meta =
            v1::MetaStatusResponse { member_id: 3, leader_member_id: 3, cold_backup, ..Default::default() };
        self.control.with(|state| state.status.meta = Some(meta));
        self.pass().await;
        self.condition("ColdBackupCurrent")
    }
}

#[tokio::test]
async fn members_get_the_url_in_their_configuration_and_the_password_in_a_file() {
    let world = World::with_cold_backup(&URL.replace("undb@", "undb:s3cret%2F+&=@")).await;
    assert_eq!(world.copied_password().as_deref(), Some("s3cret/+&="));
    let open = world.in_the_open();
    assert!(open.contains(URL) && open.contains("undb-meta-cold-copy") && !open.contains("s3cret"), "{open}");

    world.put_url(&URL.replace("undb@", "undb:another@"));
    world.pass().await;
    assert_eq!(
        (world.copied_password().as_deref(), world.server.names("pods", NS).len()),
        (Some("another"), 3)
    );
    world.put_url("postgres://undb@elsewhere/undb");
    world.pass().await;
    assert_eq!(world.server.names("pods", NS).len(), 2, "one is restarted for it");

    world.server.change(CRD, NS, "undb", |object| object["spec"] = json!({}));
    world.pass().await;
    assert_eq!(world.copied_password(), None);
    assert!(!world.in_the_open().contains("ColdBackupCurrent"));
}

#[tokio::test]
async fn a_secret_that_a_member_would_refuse_reaches_none_and_is_not_repeated() {
    let world = World::with_cold_backup(URL).await;
    let wrong = [
        "postgres://u@h/d?sslPassword=s3cret",
        "postgres://u:12/s3cret@h/d",
        "postgres://u:s3cret#@h/d",
        "postgres://u@h/d?x=${s3cret}",
        "mysql://u:s3cret@h/d",
        "sqlite:/s3cret",
        "s3cret",
    ];
    for url in wrong {
        world.put_url(url);
        world.pass().await;
        assert_eq!(world.condition("ColdBackupCurrent"), ("False".into(), "SecretUnusable".into()), "{url}");
        assert_eq!(world.condition("Ready"), ("True".into(), "Reconciled".into()), "{url}");
        assert!(world.in_the_open().contains(URL) && !world.in_the_open().contains("s3cret"), "{url}");
    }
}

#[tokio::test]
async fn a_database_that_is_down_shows_with_its_lag_and_stalls_nothing() {
    let world = World::with_cold_backup(URL).await;
    assert_eq!(world.condition("ColdBackupCurrent").0, "Unknown");
    assert_eq!(world.cold_when(false, 0, "").await, ("False".into(), "NotWritten".into()));
    assert_eq!(world.cold_when(true, 800, "").await, ("True".into(), "Written".into()));
    assert_eq!(world.cold_when(true, 95_000, "refused").await, ("False".into(), "Behind".into()));
    assert_eq!(world.parent().status.and_then(|status| status.cold_backup_lag_seconds), Some(90));
    assert_eq!(world.condition("Ready"), ("True".into(), "Reconciled".into()));
}

#[tokio::test]
async fn members_find_their_keys_in_the_secret_and_another_secret_restarts_them() {
    let world = world(json!({"metadata": {"encryption": {"secretName": "our-keys"}}}));
    world.pass().await;
    world.everything_runs();
    world.pass().await;
    let open = world.in_the_open();
    assert_eq!(open.matches(r#"encryption_key_file = \"/etc/undb-encryption/keys\""#).count(), 1, "{open}");
    let pod = world.server.get("statefulsets.apps", NS, "undb-meta").expect("made")["spec"].to_string();
    for text in ["our-keys", "--encrypted", "/etc/undb-encryption"] {
        assert!(pod.contains(text), "{text}: {pod}");
    }
    let other = |object: &mut Value| object["spec"]["metadata"]["encryption"]["secretName"] = json!("other");
    world.server.change(CRD, NS, "undb", other);
    world.pass().await;
    assert_eq!(world.server.names("pods", NS).len(), 2);
}

#[tokio::test]
async fn an_orphaned_copy_is_adopted() {
    let world = World::with_cold_backup(URL).await;
    world.server.restore("secrets", NS, false);
    world.pass().await;
    let copy = world.server.get("secrets", NS, "undb-meta-cold-copy").expect("there");
    assert_eq!(copy["metadata"]["ownerReferences"][0]["uid"], json!(world.parent().metadata.uid));
}
