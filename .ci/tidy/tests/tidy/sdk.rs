//! What an application has to compile when it depends on the Rust SDK.

use super::root;
use std::process::Command;

#[test]
fn the_sdk_needs_no_server_library_and_no_protobuf_compiler() {
    let output = Command::new(env!("CARGO"))
        .args(["tree", "--package", "undb-sdk", "--edges", "normal,build"])
        .args(["--prefix", "none", "--color", "never", "--format", "{p};{f}"])
        .current_dir(root())
        .output()
        .expect("cargo tree runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let tree = String::from_utf8_lossy(&output.stdout);
    let features = |name: &str| {
        let line = tree.lines().find(|line| line.split(' ').next() == Some(name))?;
        Some(line.trim_end_matches(" (*)").rsplit_once(';')?.1)
    };
    for name in ["axum", "metrics-exporter-prometheus", "prost-build", "protox", "toml", "tracing-subscriber"]
    {
        assert!(
            features(name).is_none(),
            "the SDK needs {name}; see `cargo tree -p undb-sdk -e no-dev -i {name}`"
        );
    }
    for name in ["hyper", "tonic", "undb-runtime"] {
        let features = features(name).unwrap_or_else(|| panic!("{name} is not in the tree"));
        assert!(!features.split(',').any(|feature| feature == "server"), "the SDK enables {name}/server");
    }
}
