//! The network between the sites. Each site has a network namespace, whose only neighbour is the namespace of this process.
//!
//! ```text
//! site N (10.77.N.2) --veth-- hub (10.77.N.1, and 10.77.0.1)
//! ```
//! The hub forwards no packets. A site reaches another only through a relay in the hub, which delays what passes, and holds it
//! back in a partition. Clients run in the hub, and reach every site at once.

use crate::case::Failure;
use crate::harness::{HarnessError, Result};
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::process::Command;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::JoinSet;

pub const HUB_IP: &str = "10.77.0.1";
const ROUND_TRIP: Duration = Duration::from_millis(50);

/// The ordered pairs of sites between which nothing passes.
type Cuts = BTreeSet<(usize, usize)>;

/// The namespaces. They are deleted with this.
pub struct Namespaces {
    prefix: String,
    sites: usize,
}

pub fn site_ip(site: usize) -> String {
    format!("10.77.{}.2", site + 1)
}

pub fn site_namespace(prefix: &str, site: usize) -> String {
    format!("{prefix}-{site}")
}

fn ip(words: &str) -> Result<(), Failure> {
    let missing = |why: String| {
        Failure::Missing(format!("`ip {words}` failed ({why}); the case needs root and iproute2"))
    };
    let ran =
        Command::new("ip").args(words.split(' ')).output().map_err(|error| missing(error.to_string()))?;
    if ran.status.success() {
        Ok(())
    } else {
        Err(missing(String::from_utf8_lossy(&ran.stderr).trim().into()))
    }
}

impl Namespaces {
    /// The hub is named `prefix`.
    pub fn create(prefix: &str, sites: usize) -> Result<Self, Failure> {
        let made = Self { prefix: prefix.into(), sites };
        ip(&format!("netns add {prefix}"))?;
        ip(&format!("-n {prefix} link set lo up"))?;
        ip(&format!("-n {prefix} address add {HUB_IP}/32 dev lo"))?;
        for site in 0..sites {
            let (own, gateway) = (site_namespace(prefix, site), format!("10.77.{}.1", site + 1));
            for words in [
                format!("netns add {own}"),
                format!("-n {prefix} link add site{site} type veth peer name hub netns {own}"),
                format!("-n {prefix} address add {gateway}/24 dev site{site}"),
                format!("-n {own} address add {}/24 dev hub", site_ip(site)),
                format!("-n {prefix} link set site{site} up"),
                format!("-n {own} link set hub up"),
                format!("-n {own} link set lo up"),
                format!("-n {own} route add {HUB_IP}/32 via {gateway}"),
            ] {
                ip(&words)?;
            }
        }
        Ok(made)
    }
}

impl Drop for Namespaces {
    fn drop(&mut self) {
        for name in
            (0..self.sites).map(|site| site_namespace(&self.prefix, site)).chain([self.prefix.clone()])
        {
            let _never_made = ip(&format!("netns delete {name}"));
        }
    }
}

/// The relays.
#[derive(Default)]
pub struct Wan {
    cuts: watch::Sender<Cuts>,
    relays: JoinSet<()>,
}

impl Wan {
    /// Returns the address at which the other sites reach `behind` in site `to`.
    pub async fn relay(&mut self, to: usize, behind: String) -> Result<String> {
        let listener =
            TcpListener::bind((HUB_IP, 0)).await.map_err(HarnessError::io("listening for a relay"))?;
        let (address, cuts) = (
            listener.local_addr().map_err(HarnessError::io("reading a relay's address"))?,
            self.cuts.subscribe(),
        );
        self.relays.spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((caller, address)) = listener.accept().await {
                while connections.try_join_next().is_some() {}
                let IpAddr::V4(address) = address.ip() else { continue };
                // The hub itself counts as one more site.
                let (from, behind, cuts) =
                    (usize::from(address.octets()[2].wrapping_sub(1)), behind.clone(), cuts.clone());
                connections.spawn(undb_load::delay::relay(caller, behind, ROUND_TRIP, move |is_reply| {
                    let (mut cuts, direction) =
                        (cuts.clone(), if is_reply { (to, from) } else { (from, to) });
                    async move { drop(cuts.wait_for(|cuts| !cuts.contains(&direction)).await) }
                }));
            }
        });
        Ok(address.to_string())
    }

    /// From now on, nothing passes in these directions, and everything else does.
    pub fn cut(&self, directions: impl IntoIterator<Item = (usize, usize)>) {
        self.cuts.send_replace(directions.into_iter().collect());
    }

    /// Cuts both directions between one site and all others.
    pub fn isolate(&self, site: usize, sites: usize) {
        self.cut((0..sites).flat_map(|other| [(site, other), (other, site)]));
    }

    pub fn heal(&self) {
        self.cut([]);
    }
}
