//! What commands do and say when something beside them is broken: a pipe, a file.

use crate::harness::{Dev, command, shared, until};

#[test]
fn a_closed_pipe_cuts_no_command_short_and_hides_no_exit_code() {
    let dir = tempfile::tempdir().expect("temp dir");
    let [file, place] = ["tables.yaml", "backups"].map(|name| dir.path().join(name).display().to_string());
    let dev = shared::dev();
    let unread = |args: &[&str]| {
        let (reader, writer) = std::io::pipe().expect("a pipe");
        drop(reader);
        let ran = command().args(args).env("UNDB_ENDPOINT", &dev.api).stdout(writer).output();
        ran.expect("the binary runs").status.code()
    };
    let tables = ["pipe-first", "pipe-second"].map(|name| {
        format!("apiVersion: undb.io/v1alpha1\nkind: Table\nmetadata: {{name: {name}}}\nspec: {{}}\n")
    });
    std::fs::write(&file, tables.join("---\n")).expect("written");
    assert_eq!(unread(&["apply", "-f", &file]), Some(0));
    dev.good(&["kv", "put", "--table", "pipe-second", "a", "b"]);
    assert_eq!(unread(&["kv", "scan", "--table", "pipe-second"]), Some(0));

    dev.good(&["backup", "create", &place, "--table", "pipe-second"]);
    let folder = std::fs::read_dir(&place).expect("made").next().expect("a backup").expect("listed");
    let id = folder.file_name().into_string().expect("text");
    assert_eq!(unread(&["backup", "verify", &place, &id, "none"]), Some(5));
}

#[test]
fn a_cold_backup_that_cannot_be_read_is_not_called_a_write_of_unknown_outcome() {
    let dir = tempfile::tempdir().expect("temp dir");
    let data = dir.path().join("data");
    let dev = Dev::start(&data);
    let api = dev.api.clone();
    dev.stop();
    std::fs::write(data.join("metadata.sqlite"), [7_u8; 5000]).expect("damaged");
    let dev = Dev::start_at(&data, [&api, "127.0.0.1:0", "127.0.0.1:0"], &[]);
    until("it says what it could not read", || {
        let ran = dev.run(&["meta", "verify-backup"]);
        ran.code == 3 && ran.stderr.contains("nothing was compared: the cold backup in")
    });
}

#[test]
fn a_cluster_without_tokens_refuses_what_it_would_not_enforce() {
    let dir = tempfile::tempdir().expect("temp dir");
    let (data, token) = (dir.path().join("data"), dir.path().join("token").display().to_string());
    std::fs::write(&token, "token-of-clients").expect("written");
    let dev = Dev::start_at(&data, ["127.0.0.1:0"; 3], &["--stores", "1", "--token-file", &token]);
    let object = |kind: &str, spec: &str| {
        format!("{{apiVersion: undb.io/v1alpha1, kind: {kind}, metadata: {{name: default}}, spec: {spec}}}")
    };
    let rules = "subjects: [{user: ann}], rules: [{tables: [default], allKeys: true, role: read}]";
    let policy = object("AccessPolicy", &format!("{{tenant: default, {rules}}}"));
    let admin_token = data.join("admin-token").display().to_string();
    for object in [&object("Tenant", "{tables: [default]}"), &policy] {
        let apply = ["apply", "-f", "-", "--token-file", &admin_token];
        until(object, || dev.run_fed(&apply, object.as_bytes()).code == 0);
    }
    let link = dir.path().join("link.toml").display().to_string();
    std::fs::write(&link, "").expect("written");
    dev.good(&["upgrade", "check", &link, "--token-file", &admin_token]);

    let dev = dev.restart(&data);
    let limits = object("RouterGroup", "{limits: {connections: 5}}");
    let apply = |object: &str| dev.run_fed(&["apply", "-f", "-"], object.as_bytes());
    for ran in
        [apply(&policy), apply(&limits), dev.run(&["access", "add-user", "ann", "--tenant", "default"])]
    {
        assert!(ran.code == 6 && ran.stderr.contains("would not be enforced"), "{}", ran.stderr);
    }
    until("the status warns", || dev.run(&["status"]).text().contains("AccessPolicies are not enforced"));
    let check = dev.run(&["upgrade", "check", &link]);
    assert!(check.code == 6 && check.text().contains("AccessPolicies but no tokens"), "{}", check.text());
}
