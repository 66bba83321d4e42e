//! The Go and Rust SDKs take turns with the same closed loop on the same table.

use super::{KEYS, Stage, VALUE_BYTES, compare};
use crate::Result;
use crate::shards::cpu::calm;
use std::path::Path;
use tokio::process::Command;

const MODULE: &str = "router/sdk-go";

pub(super) async fn measure(stage: &Stage, dir: &Path) -> Result<()> {
    let program = dir.join("load");
    let mut build = Command::new("go");
    build.args(["build", "-C", MODULE, "-o"]).arg(&program).arg("./internal/cmd/load");
    output_of(&mut build).await.map_err(|error| {
        format!("cannot build {MODULE}: {error}; install Go, and run this at the repository's root")
    })?;
    for (name, write_bytes) in [("Reads", 0), ("Writes", VALUE_BYTES)] {
        let (mut go, mut rust) = (Vec::new(), Vec::new());
        for turn in 0..2 * stage.args.rounds {
            calm(&stage.cluster.pids()).await?;
            // The first of a round alternates, so that drift affects both alike.
            match (matches!(turn % 4, 0 | 3), write_bytes) {
                (true, _) => go.push(go_turn(stage, &program, write_bytes).await?),
                (false, 0) => rust.push(stage.reads(std::slice::from_ref(&stage.table)).await?),
                (false, _) => rust.push(rust_writes(stage).await?),
            }
        }
        compare(&format!("{name}, Go SDK / Rust SDK"), &go, &rust);
    }
    Ok(())
}

async fn rust_writes(stage: &Stage) -> Result<f64> {
    let (table, value) = (stage.table.clone(), stage.value.clone());
    let write = move |_, key| {
        let (table, value) = (table.clone(), value.clone());
        async move { Ok(table.put(key, value).await.map(drop)?) }
    };
    stage.turn(write).await
}

async fn go_turn(stage: &Stage, program: &Path, write_bytes: usize) -> Result<f64> {
    let flags = [
        format!("-endpoint={}", stage.cluster.endpoint()),
        format!("-table={}", stage.table.name()),
        format!("-keys={KEYS}"),
        format!("-callers={}", stage.args.callers),
        format!("-write-bytes={write_bytes}"),
        format!("-duration={}s", stage.args.seconds),
    ];
    Ok(output_of(Command::new(program).args(flags)).await?.trim().parse()?)
}

async fn output_of(command: &mut Command) -> Result<String> {
    let output = command.kill_on_drop(true).output().await?;
    match output.status.success() {
        true => Ok(String::from_utf8(output.stdout)?),
        false => Err(String::from_utf8_lossy(&output.stderr).trim().into()),
    }
}
