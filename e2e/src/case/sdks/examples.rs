//! The clients as users install them, outside the checkout, against `undb dev`. `e2e/sdks/examples` does the work.

use super::output_of;
use crate::case::{Failure, Run};
use crate::harness::{Dev, binary, unused_address};
use tokio::process::Command;

/// Runs the case. With less than 60 seconds, only the first 2,000 packages of the index are imported.
pub async fn run(run: Run) -> Result<String, Failure> {
    let gateway = unused_address()?;
    let dev = Dev::start_with(&["--grpc", &gateway]).await?;
    let mut script = Command::new("e2e/sdks/examples");
    script.arg(dev.dir()).arg(if run.duration.as_secs() < 60 { "short" } else { "full" });
    script.env("UNDB", binary()?).envs([
        ("UNDB_ENDPOINT", dev.endpoint()),
        ("UNDB_GATEWAY", &gateway),
        ("UNDB_HTTP", dev.http()),
    ]);
    match output_of(&mut script).await {
        Ok(lines) => Ok(lines.lines().collect::<Vec<_>>().join("; ")),
        Err(error) => Err(Failure::Found(format!(
            "{error}\nthe examples and the log are kept in {}",
            dev.keep().display()
        ))),
    }
}
