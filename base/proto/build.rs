//! Generates the wire types from `proto/`, without protoc.

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let names = [
        "common",
        "kv",
        "export",
        "changes",
        "raft",
        "store",
        "migration",
        "recovery",
        "intercept",
        "groups",
        "meta",
        "control",
        "router",
        "access",
        "quota",
        "bulk",
        "rights",
        "plan",
        "link",
        "splits",
        "health",
    ];
    let files: Vec<String> = names.iter().map(|n| format!("proto/undb/v1/{n}.proto")).collect();
    for file in &files {
        println!("cargo:rerun-if-changed={file}");
    }
    let descriptors = protox::compile(&files, ["proto"])?;
    // They hold secrets; `secret.rs` prints them.
    let secret = [
        ".undb.v1.SigningKey",
        ".undb.v1.LoginRequest",
        ".undb.v1.LoginResponse",
        ".undb.v1.DiscoverResponse",
    ];
    tonic_prost_build::configure().bytes(".").skip_debug(secret).compile_fds(descriptors)?;
    Ok(())
}
