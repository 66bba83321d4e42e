//! Shell completions, tried in a real shell.

use crate::harness::undb;

#[test]
fn bash_completes_a_subcommand() {
    let script = undb(&["completions", "bash"]);
    assert_eq!(script.code, 0, "{}", script.stderr);
    let dir = tempfile::tempdir().expect("temp dir");
    let file = dir.path().join("undb.bash");
    std::fs::write(&file, script.stdout).expect("written");
    let complete =
        r#"source "$0"; COMP_WORDS=(undb kv pu) COMP_CWORD=2; _undb undb pu kv; echo "${COMPREPLY[@]}""#;
    let output =
        std::process::Command::new("bash").args(["-c", complete]).arg(file).output().expect("bash runs");
    assert_eq!(String::from_utf8_lossy(&output.stdout), "put\n");
}

#[test]
fn an_unknown_shell_is_refused_with_the_known_ones() {
    let refused = undb(&["completions", "csh"]);
    assert!(refused.code == 2 && refused.stderr.contains("zsh"), "{}", refused.stderr);
}
