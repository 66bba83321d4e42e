//! What commands do and say when something beside them is broken: a pipe, a file.

use crate::harness::{Dev, command, shared, undb, until};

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
fn a_plain_backup_of_encrypted_stores_says_that_it_has_the_table_in_the_clear() {
    let dir = tempfile::tempdir().expect("temp dir");
    let [keys, place] = ["keys", "backups"].map(|name| dir.path().join(name).display().to_string());
    assert_eq!(undb(&["key", "new", &keys]).code, 0);
    let dev = Dev::start_at(&dir.path().join("data"), ["127.0.0.1:0"; 3], &["--encryption-key-file", &keys]);
    let ran = dev.run(&["backup", "create", &place, "--all"]);
    assert!(ran.code == 0 && ran.stderr.contains("default is backed up IN THE CLEAR"), "{}", ran.stderr);
}

#[test]
fn status_says_that_tenants_are_not_kept_apart_without_a_token() {
    let dir = tempfile::tempdir().expect("temp dir");
    let dev = Dev::start(dir.path());
    let warns = || dev.run(&["status"]).text().contains("the cluster has no token");
    assert!(!warns(), "there is no tenant yet");
    let shop = concat!(env!("CARGO_MANIFEST_DIR"), "/../examples/access/shop.yaml");
    until("the cluster takes tenants", || dev.run(&["apply", "-f", shop]).code == 0);
    until("the status warns", warns);
}
