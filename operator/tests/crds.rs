//! The committed definitions are those of the code. `UPDATE=1 cargo test -p undb-operator crds::`
//! writes them again.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

/// A chart's copy: the same with the annotation that lets it outlive the release.
fn in_chart(yaml: &str) -> String {
    yaml.replacen("metadata:\n", "metadata:\n  annotations:\n    helm.sh/resource-policy: keep\n", 1)
}

fn same(folder: &Path, files: &[(String, String)]) {
    if std::env::var_os("UPDATE").is_some() {
        std::fs::create_dir_all(folder).expect("folder");
        for (name, yaml) in files {
            std::fs::write(folder.join(name), yaml).expect("written");
        }
    }
    let there: BTreeSet<String> = std::fs::read_dir(folder)
        .expect("committed")
        .map(|entry| entry.expect("entry").file_name().to_string_lossy().into_owned())
        .collect();
    let expected: BTreeSet<String> = files.iter().map(|(name, _)| name.clone()).collect();
    assert_eq!(there, expected, "{}", folder.display());
    for (name, yaml) in files {
        let committed = std::fs::read_to_string(folder.join(name)).expect("read");
        assert!(
            committed == *yaml,
            "{name} in {} differs from base/spec; run this test with UPDATE=1",
            folder.display()
        );
    }
}

#[test]
fn the_committed_definitions_are_those_of_the_code() {
    same(&root().join("crds"), &undb_operator::crds::render());
}

#[test]
fn both_charts_have_the_same_definitions_and_keep_them() {
    let files: Vec<_> =
        undb_operator::crds::render().into_iter().map(|(name, yaml)| (name, in_chart(&yaml))).collect();
    assert!(files.iter().all(|(_, yaml)| yaml.contains("helm.sh/resource-policy: keep")));
    assert!(files.iter().all(|(_, yaml)| !yaml.contains("{{")), "a template must not read them as its own");
    // Helm installs those of `crds/` and never touches them again; the other chart upgrades them.
    same(&root().join("charts/undb/crds"), &files);
    same(&root().join("charts/undb-crds/templates"), &files);
}

#[test]
fn whole_numbers_are_written_without_a_fraction() {
    let files = undb_operator::crds::render();
    let lines: Vec<&str> = files.iter().flat_map(|(_, yaml)| yaml.lines().map(str::trim)).collect();
    assert!(lines.contains(&"maximum: 315576000"));
    assert_eq!(lines.iter().find(|line| line.ends_with(".0")), None);
}

#[test]
fn a_reader_that_has_seen_enough_ends_the_print_quietly() {
    let (reader, writer) = std::io::pipe().expect("a pipe");
    drop(reader);
    let printed = std::process::Command::new(env!("CARGO_BIN_EXE_undb-operator"))
        .arg("crds")
        .stdout(writer)
        .output()
        .expect("the binary runs");
    assert!(printed.status.success() && printed.stderr.is_empty(), "{printed:?}");
}
