//! Compiles the `.proto` files into `OUT_DIR`.
//!
//! This is a build script so that it shares the protobuf compiler with the build script of `bench`. Cargo would build a second
//! copy of the compiler for a test.

use prost::Message;
use std::path::Path;

const INTERNAL_FILES: [&str; 22] = [
    "common",
    "kv",
    "export",
    "changes",
    "raft",
    "store",
    "migration",
    "recovery",
    "conversion",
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

/// These messages hold secrets, so `base/proto/src/secret.rs` implements `Debug` for them.
const SECRET_MESSAGES: [&str; 4] =
    [".undb.v1.SigningKey", ".undb.v1.LoginRequest", ".undb.v1.LoginResponse", ".undb.v1.DiscoverResponse"];

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let compile = |name: &str, files: &[String]| {
        let folder = format!("../../base/{name}/proto");
        println!("cargo:rerun-if-changed={folder}");
        protox::compile(files, [folder])
    };
    let generator = || tonic_prost_build::configure().bytes(".");

    let internal = compile("proto", &INTERNAL_FILES.map(|name| format!("undb/v1/{name}.proto")))?;
    generator().skip_debug(SECRET_MESSAGES).compile_fds(internal)?;

    let gateway = compile("gateway", &["undb/gateway/v1/gateway.proto".into()])?;
    std::fs::write(Path::new(&std::env::var("OUT_DIR")?).join("descriptor.bin"), gateway.encode_to_vec())?;
    generator().compile_fds(gateway)?;

    let relay = compile("relay", &["undb/relay/v1/relay.proto".into()])?;
    generator().build_server(false).compile_fds(relay)?;
    Ok(())
}
