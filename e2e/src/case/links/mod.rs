//! Cases with two linked clusters on the loopback interface. East is the first primary.

mod conversion;
pub mod recovery;
pub mod tables;
pub mod upgrade;

use super::Failure;
use crate::harness::{Cluster, Env, Result, Role, Setup, Shape, Site, wait_for_table};
use std::path::Path;

const SHAPE: Shape = Shape { members: 1, stores: 3, tokens: None, descriptors: None };
const EAST: usize = 0;
const WEST: usize = 1;

/// The processes of both sites, and a client of each.
struct SitePair {
    clusters: [Cluster; 2],
    sites: [Site; 2],
}

impl SitePair {
    /// Starts both sites with `program`, or with this version. The stores of west keep their data in `west_disk` if it is set.
    async fn start(program: Option<&Path>, west_disk: Option<&Path>) -> Result<Self> {
        let (east, west) = tokio::try_join!(
            start_cluster("east", program, None),
            start_cluster("west", program, west_disk)
        )?;
        let site = |name, cluster: &Cluster| Site::new(name, cluster.endpoint(), cluster.resp(), east.dir());
        let mut sites = [site("east", &east)?, site("west", &west)?];
        if let Some(program) = program {
            sites.iter_mut().for_each(|site| site.program = program.into());
        }
        Ok(Self { clusters: [east, west], sites })
    }

    /// Stops both sites, and keeps their logs and data after a failure.
    fn end<T>(self, case: &str, result: Result<T>) -> Result<T, Failure> {
        let [east, west] = self.clusters;
        Ok(west.end(case, east.end(case, result))?)
    }
}

async fn start_cluster(name: &str, program: Option<&Path>, disk: Option<&Path>) -> Result<Cluster> {
    let prepare = |role: &mut Role| {
        role.config = role.config.replace("cluster_id = \"e2e\"", &format!("cluster_id = {name:?}"));
        if role.role == "proxy" {
            role.config += "tables = [\"default\", \"*\"]\n";
        }
        if let Some(disk) = disk.filter(|_| role.role == "store") {
            let others: String =
                role.config.split_inclusive('\n').filter(|line| !line.starts_with("dir =")).collect();
            role.config = format!("dir = {:?}\n{others}", disk.join(&role.name));
        }
        Ok(Env::new())
    };
    let mut cluster = Cluster::launch(SHAPE, Setup { program, ..Setup::default() }, prepare).await?;
    wait_for_table(&undb_sdk::Options::new([cluster.endpoint()]), "default").await?;
    cluster.add_link().await?;
    Ok(cluster)
}

fn kill_site(cluster: &mut Cluster) {
    cluster.processes().iter_mut().for_each(|process| process.kill());
}
