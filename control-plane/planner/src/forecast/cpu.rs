//! The CPU use of a table, which stores do not measure: its share of its StoreCluster's CPU use.
//!
//! Compute the share when a sample is taken, and keep it in the table's history. It then stays right after a move.

/// The relative cost of a table's requests. Every replica applies a write, but only one replica serves a read.
pub fn request_cost(reads_per_s: f64, writes_per_s: f64, replication: u32) -> f64 {
    reads_per_s + writes_per_s * f64::from(replication)
}

/// A table's share of `store_cluster_cores`, given its [`request_cost`] and the sum over all tables of the StoreCluster.
pub fn table_cpu_cores(store_cluster_cores: f64, table_cost: f64, store_cluster_cost: f64) -> f64 {
    if store_cluster_cost > 0.0 { store_cluster_cores * (table_cost / store_cluster_cost) } else { 0.0 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_costs_one_read_for_each_replica() {
        let (reader, writer) = (request_cost(100.0, 0.0, 3), request_cost(0.0, 100.0, 3));
        assert_eq!([reader, writer].map(|cost| table_cpu_cores(8.0, cost, reader + writer)), [2.0, 6.0]);
        assert_eq!(table_cpu_cores(0.1, 0.0, 0.0), 0.0);
    }
}
