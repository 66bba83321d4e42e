//! A real S3 server on loopback, and the `undb` tool with the environment for it.

use super::Failure;
use crate::harness::{Env, HarnessError, Process, Ready, binary, unused_address};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::Command;

/// Below the one bucket.
pub const S3: &str = "s3://backups/of/e2e";
const USER: &str = "undb-e2e";
const PASSWORD: &str = "only-for-this-test";

/// Runs `undb`, while the server lives.
pub struct Tool {
    env: Env,
    _minio: Process,
}

impl Tool {
    /// With the server's files in `dir`.
    pub async fn start(dir: &Path) -> Result<Tool, Failure> {
        let (data, address) = (dir.join("minio"), unused_address()?);
        // A folder of its drive is a bucket.
        std::fs::create_dir_all(data.join("backups")).map_err(HarnessError::io("making a bucket"))?;
        let [data, certs] = [data, dir.join("minio-certs")].map(|path| path.display().to_string());
        let args =
            ["server", &data, "--address", &address, "--certs-dir", &certs, "--quiet"].map(String::from);
        let own = [
            ("MINIO_ROOT_USER", USER),
            ("MINIO_ROOT_PASSWORD", PASSWORD),
            ("MINIO_BROWSER", "off"),
            ("MINIO_UPDATE", "off"),
        ];
        let mut minio = Process::new("minio", &minio()?, args.into(), dir, Ready::Accepts(address.clone()))
            .env(env(&own));
        minio.start()?;
        minio.wait_ready().await?;
        let endpoint = format!("http://{address}");
        let env = env(&[
            ("AWS_ENDPOINT", &endpoint),
            ("AWS_ALLOW_HTTP", "true"),
            ("AWS_ACCESS_KEY_ID", USER),
            ("AWS_SECRET_ACCESS_KEY", PASSWORD),
            ("NO_PROXY", "*"),
        ]);
        Ok(Tool { env, _minio: minio })
    }

    fn command(&self, args: &[&str]) -> Result<Command, Failure> {
        let mut command = Command::new(binary()?);
        // Never the account of whoever runs this.
        for (name, _) in std::env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with("AWS_")) {
            command.env_remove(name);
        }
        command.args(args).envs(self.env.iter().cloned()).stdin(Stdio::null()).kill_on_drop(true);
        Ok(command)
    }

    /// What it prints, if it ends well.
    pub async fn run(&self, args: &[&str]) -> Result<String, Failure> {
        let output = self.command(args)?.output().await.map_err(HarnessError::io("running undb"))?;
        if !output.status.success() {
            let said = String::from_utf8_lossy(&output.stderr);
            return Err(Failure::Found(format!(
                "`undb {}` ended with {}: {said}",
                args.join(" "),
                output.status
            )));
        }
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    }

    /// `kill -9`, as soon as it has said that its first shard is done.
    pub async fn cut_off(&self, args: &[&str]) -> Result<(), Failure> {
        let mut command = self.command(args)?;
        let mut child = command.stderr(Stdio::piped()).spawn().map_err(HarnessError::io("running undb"))?;
        let (mut lines, mut last) =
            (BufReader::new(child.stderr.take().expect("piped")).lines(), String::new());
        while let Some(line) = lines.next_line().await.map_err(HarnessError::io("listening to undb"))? {
            if line.contains("records are") {
                return Ok(child.kill().await.map_err(HarnessError::io("killing undb"))?);
            }
            last = line;
        }
        Err(Failure::Found(format!("`undb {}` ended before its first shard: {last}", args.join(" "))))
    }
}

fn env(pairs: &[(&str, &str)]) -> Env {
    pairs.iter().map(|(name, value)| (name.into(), value.into())).collect()
}

fn minio() -> Result<PathBuf, Failure> {
    let on_path = || {
        std::env::split_paths(&std::env::var_os("PATH")?)
            .map(|dir| dir.join("minio"))
            .find(|path| path.is_file())
    };
    std::env::var_os("MINIO_BIN").map(PathBuf::from).or_else(on_path).ok_or_else(|| {
        Failure::Missing(
            "minio is missing: install conda-forge's minio-server, and put it on PATH or into MINIO_BIN"
                .into(),
        )
    })
}
