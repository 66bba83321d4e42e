//! Reports what a StoreCluster still lacks after the plan, and what an administrator can do.

use crate::model::{Cluster, RULE, STORES_MAX};
use crate::{STEPS_MAX, Shortfall, text};

pub(super) fn shortfall(cluster: &Cluster<'_>) -> Option<Shortfall> {
    let (need, hardware) = (cluster.demand.need(), cluster.hardware.as_ref()?);
    if cluster.fits(&need, cluster.stores, RULE) {
        return None;
    }
    let used = cluster.use_of(&need, cluster.stores);
    // The capacity that would bring the use down to its limit, less the capacity that exists.
    let lacking =
        |need: f64, used: f64, limit: f64| if used > limit { need / limit - need / used } else { 0.0 };
    let disk_need = need.bytes.iter().sum::<f64>() * cluster.amplification;
    let disk_bytes = lacking(disk_need, used.disk, RULE.disk).round() as u64;
    let cpu_millicores = (1000.0 * lacking(need.peak_cores, used.cpu, RULE.cpu)).round() as u64;
    let sizes: Vec<u32> =
        (cluster.stores + 1..=STORES_MAX).filter(|size| size.is_multiple_of(hardware.size_step())).collect();
    let stores_needed = cluster.first_fit(&sizes, &need, RULE);

    let mut message =
        format!("StoreCluster {} {}.", cluster.name, cluster.describe_excess(&need, cluster.stores));
    let disk = (disk_bytes > 0).then(|| format!("{} of disk", text::bytes(disk_bytes)));
    let cpu = (cpu_millicores > 0).then(|| format!("{:.2} CPU cores", cpu_millicores as f64 / 1000.0));
    let amounts: Vec<String> = disk.into_iter().chain(cpu).collect();
    if !amounts.is_empty() {
        message += &format!(" It lacks {}.", amounts.join(" and "));
    }
    let elsewhere = "or list a StoreCluster that has room in its tables' spec.planning.storeClusters";
    message += &match (stores_needed, cluster.bounds()) {
        _ if cluster.first_fit(cluster.larger_sizes(), &need, RULE).is_some() => {
            format!(" A plan has at most {STEPS_MAX} steps, so a later plan adds the stores.")
        }
        (None, _) => format!(" Use larger stores, {elsewhere}."),
        (Some(stores), Some(_)) => format!(" Raise spec.planning.maxReplicas to {stores}, {elsewhere}."),
        (Some(stores), None) => {
            format!(" Scale it to {stores} stores, set spec.planning to let plans do that, {elsewhere}.")
        }
    };
    Some(Shortfall { store_cluster: cluster.name.into(), disk_bytes, cpu_millicores, stores_needed, message })
}
