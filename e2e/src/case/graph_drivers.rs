//! Neo4j's own drivers run their own examples against `undb dev`. `e2e/drivers/run` installs them and does so.

use super::{Failure, Run};
use crate::harness::{Dev, HarnessError};

/// Where the examples connect.
const BOLT: &str = "127.0.0.1:7687";
const SCRIPT: &str = "e2e/drivers/run";

/// Runs the case.
pub async fn run(_: Run) -> Result<String, Failure> {
    if let Err(error) = std::net::TcpListener::bind(BOLT) {
        return Err(Failure::Missing(format!(
            "the examples connect to {BOLT}: {error}; stop what listens there"
        )));
    }
    let dev = Dev::start_with(&["--bolt", BOLT]).await?;
    let status = tokio::process::Command::new(SCRIPT).arg(dev.dir()).kill_on_drop(true).status().await;
    if !status.map_err(HarnessError::io(format!("running {SCRIPT}")))?.success() {
        return Err(Failure::Found(format!(
            "see above; examples and log are kept in {}",
            dev.keep().display()
        )));
    }
    Ok("the drivers for Python, JavaScript and Go run the examples of their READMEs unchanged".into())
}
