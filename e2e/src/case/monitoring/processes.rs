//! The processes that the case starts beside the cluster, and the clients that give the panels something to show.

use super::prometheus::now_seconds;
use crate::case::Failure;
use crate::harness::{HarnessError, Process, Ready, binary, unused_address};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use std::collections::HashMap;
use std::path::Path;
use std::time::Duration;
use undb_load::graph::{Bolt, BoltOptions};

const CERTIFICATE_LIFETIME: Duration = Duration::from_secs(3 * 86_400);
const CLIENT_PAUSE: Duration = Duration::from_millis(250);

/// Starts a role, and returns it with the address of its metrics.
pub async fn start(dir: &Path, role: &str, name: &str, config: &str) -> Result<(Process, String), Failure> {
    let (file, admin) = (dir.join(format!("{name}.toml")), unused_address()?);
    std::fs::write(&file, config).map_err(HarnessError::io("writing a configuration"))?;
    let args = ["run", role, "--config", &file.display().to_string(), "--admin", &admin].map(String::from);
    let mut process = Process::new(name, &binary()?, args.into(), dir, Ready::Http(admin.clone()));
    process.start()?;
    process.wait_ready().await?;
    Ok((process, admin))
}

/// Returns the configuration of a lone metadata member whose certificate expires soon.
pub fn expiring_member(dir: &Path) -> Result<String, Failure> {
    let issue = || -> Result<_, rcgen::Error> {
        let mut ca = CertificateParams::new(Vec::new())?;
        ca.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        ca.distinguished_name.push(DnType::CommonName, "undb e2e");
        let (ca, key) = (CertifiedIssuer::self_signed(ca, KeyPair::generate()?)?, KeyPair::generate()?);
        let mut leaf = CertificateParams::new(["127.0.0.1".to_owned()])?;
        leaf.not_after =
            rcgen::date_time_ymd(1970, 1, 1) + Duration::from_secs(now_seconds()) + CERTIFICATE_LIFETIME;
        Ok([("ca", ca.pem()), ("cert", leaf.signed_by(&key, &ca)?.pem()), ("key", key.serialize_pem())])
    };
    let path = |name: &str| dir.join(name).display().to_string();
    let (listen, data) = (unused_address()?, path("meta-other"));
    let mut config = format!(
        "listen = {listen:?}\ndir = {data:?}\ncluster_id = \"other\"\nmember_id = 1\n\
         members = [{{ id = 1, address = {listen:?} }}]\n\n[tls]\n"
    );
    for (name, pem) in
        issue().map_err(|error| HarnessError::Other(format!("making certificates: {error}")))?
    {
        let file = path(&format!("{name}.pem"));
        std::fs::write(&file, pem).map_err(HarnessError::io("writing a certificate"))?;
        config += &format!("{name}_file = {file:?}\n");
    }
    Ok(config)
}

/// Sends Redis commands and graph queries for ever. Failures are expected, because the case causes outages.
pub async fn send_requests(resp: String, bolt: String) {
    let redis = async {
        let Ok(client) = redis::Client::open(format!("redis://{resp}/")) else { return };
        loop {
            if let Ok(mut connection) = client.get_multiplexed_async_connection().await {
                let mut commands = redis::pipe();
                commands.cmd("SET").arg("key").arg("value").cmd("GET").arg("key");
                while commands.exec_async(&mut connection).await.is_ok() {
                    tokio::time::sleep(CLIENT_PAUSE).await;
                }
            }
            tokio::time::sleep(CLIENT_PAUSE).await;
        }
    };
    let graph = async {
        let client = Bolt::new(BoltOptions { address: bolt, database: None, user: None });
        loop {
            let _may_fail = client.run("MERGE (n:City {name: 'Delft'}) RETURN n.name", HashMap::new()).await;
            tokio::time::sleep(CLIENT_PAUSE).await;
        }
    };
    tokio::join!(redis, graph);
}
