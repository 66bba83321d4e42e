//! What a number of stores can hold, from the measured stores of a StoreCluster.
//!
//! The replicas of a shard need different stores and, if there are enough zones, different zones. So a disk or a zone that
//! is much larger than the others cannot be filled, and the capacity depends on the replication factor.

use super::REPLICATION_MAX;
use crate::StoreUsage;
use std::cell::RefCell;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};

/// With more zones than this, zones are hosts or racks, and sizes need not be multiples of their number.
const EVEN_ZONES_MAX: usize = 6;

/// The capacity that remains after the loss of the largest store.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Capacity {
    pub stores: u32,
    /// The usable disk bytes, indexed by replication factor.
    pub disk_bytes: [f64; REPLICATION_MAX + 1],
    /// `None` if no store has reported a CPU limit.
    pub cpu_cores: Option<f64>,
}

/// The measured stores. New stores, and stores that have not reported, are assumed to equal the median store.
pub(crate) struct Hardware {
    /// The disks of each zone, smallest first.
    zones: Vec<Vec<f64>>,
    /// The CPU limits, smallest first.
    cores: Vec<f64>,
    pub typical_disk_bytes: f64,
    pub typical_cores: Option<f64>,
    /// The search asks for the same few sizes many times.
    known: RefCell<BTreeMap<u32, Capacity>>,
}

impl Hardware {
    /// `None` if no store has reported its capacity.
    pub fn measure(stores: &[&StoreUsage]) -> Option<Self> {
        let disk_of =
            |store: &StoreUsage| (store.capacity_bytes > 0).then(|| store.usable_bytes().max(1) as f64);
        let cores_of =
            |store: &StoreUsage| Some(store.cpu_limit_cores).filter(|cores| (1e-3..1e6).contains(cores));
        let typical_disk_bytes = lower_median(stores.iter().filter_map(|store| disk_of(store)).collect())?;
        let typical_cores = lower_median(stores.iter().filter_map(|store| cores_of(store)).collect());
        let mut zones: BTreeMap<&str, Vec<f64>> = BTreeMap::new();
        for store in stores {
            zones.entry(&store.zone).or_default().push(disk_of(store).unwrap_or(typical_disk_bytes));
        }
        Some(Self {
            zones: zones.into_values().map(sorted).collect(),
            cores: sorted(stores.iter().filter_map(|store| cores_of(store).or(typical_cores)).collect()),
            typical_disk_bytes,
            typical_cores,
            known: RefCell::default(),
        })
    }

    /// Sizes that are multiples of this number spread evenly over the zones.
    pub fn size_step(&self) -> u32 {
        if self.zones.len() <= EVEN_ZONES_MAX { self.zones.len() as u32 } else { 1 }
    }

    /// The capacity with this many stores.
    pub fn capacity(&self, stores: u32) -> Capacity {
        *self.known.borrow_mut().entry(stores).or_insert_with(|| self.compute(stores))
    }

    fn compute(&self, stores: u32) -> Capacity {
        let zones = self.resized(stores as usize);
        let zone_bytes =
            sorted(zones.iter().filter(|zone| !zone.is_empty()).map(|zone| zone.iter().sum()).collect());
        let disks = sorted(zones.concat());
        let disk_bytes = std::array::from_fn(|replication| {
            let replication = replication.max(1);
            // Without a spare store, lost replicas are not recreated and the other disks do not fill.
            let survivors = if disks.len() > replication { &disks[..disks.len() - 1] } else { &disks[..] };
            // Zones do not restrict the recreated replicas, which go to another zone once theirs has no room.
            let by_zone =
                if zone_bytes.len() >= replication { usable(&zone_bytes, replication) } else { f64::MAX };
            usable(survivors, replication).min(by_zone)
        });
        let cpu_cores = self.typical_cores.map(|typical| {
            let mut cores = self.cores.clone();
            cores.resize(stores as usize, typical);
            sorted(cores).iter().take((stores as usize).saturating_sub(1).max(1)).sum()
        });
        Capacity { stores, disk_bytes, cpu_cores }
    }

    /// Adds stores to the zones that have the fewest, or removes the largest stores from the zones that have the most.
    fn resized(&self, stores: usize) -> Vec<Vec<f64>> {
        let mut zones = self.zones.clone();
        let present: usize = zones.iter().map(Vec::len).sum();
        let sizes = self.zones.iter().map(Vec::len).zip(0..);
        let mut fewest: BinaryHeap<Reverse<(usize, usize)>> = sizes.clone().map(Reverse).collect();
        for _ in present..stores {
            let Some(Reverse((size, zone))) = fewest.pop() else { break };
            zones[zone].push(self.typical_disk_bytes);
            fewest.push(Reverse((size + 1, zone)));
        }
        let mut most: BinaryHeap<(usize, usize)> = sizes.collect();
        for _ in stores..present {
            let Some((size, zone)) = most.pop() else { break };
            zones[zone].pop();
            most.push((size - 1, zone));
        }
        zones
    }
}

/// The bytes that fit into `domains`, sorted smallest first, if no domain holds two replicas of a shard.
fn usable(domains: &[f64], replication: usize) -> f64 {
    let replication = replication.min(domains.len()).max(1);
    // If the `large` largest domains each hold one replica of everything, the rest must hold the other replicas.
    let bound =
        |large: usize| domains[..domains.len() - large].iter().sum::<f64>() / (replication - large) as f64;
    (0..replication).map(bound).fold(f64::MAX, f64::min) * replication as f64
}

fn sorted(mut values: Vec<f64>) -> Vec<f64> {
    values.sort_unstable_by(f64::total_cmp);
    values
}

fn lower_median(values: Vec<f64>) -> Option<f64> {
    let middle = values.len().checked_sub(1)? / 2;
    Some(sorted(values)[middle])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hardware(stores: &[(&str, u64)]) -> Hardware {
        let store = |(zone, bytes): &(&str, u64)| StoreUsage {
            zone: zone.to_string(),
            capacity_bytes: *bytes,
            free_bytes: *bytes,
            cpu_limit_cores: *bytes as f64 / 100.0,
            ..StoreUsage::default()
        };
        let stores: Vec<StoreUsage> = stores.iter().map(store).collect();
        Hardware::measure(&stores.iter().collect::<Vec<_>>()).expect("measured")
    }

    #[test]
    fn the_largest_store_is_lost_only_if_its_replicas_can_be_recreated() {
        let three = hardware(&[("", 300); 3]);
        assert_eq!([3, 4, 5].map(|stores| three.capacity(stores).disk_bytes[3]), [900.0, 900.0, 1200.0]);
        assert_eq!((three.capacity(3).disk_bytes[1], three.capacity(3).cpu_cores), (600.0, Some(6.0)));
        assert_eq!((three.capacity(1).disk_bytes[1], three.capacity(1).cpu_cores), (300.0, Some(3.0)));
    }

    #[test]
    fn an_oversized_disk_or_zone_cannot_be_filled() {
        let uneven = hardware(&[("", 100), ("", 100), ("", 1000), ("", 1000)]).capacity(4);
        assert_eq!((uneven.disk_bytes[3], uneven.disk_bytes[1]), (300.0, 1200.0));
        let zones = hardware(&[("a", 300), ("a", 300), ("a", 300), ("b", 300), ("c", 300)]);
        assert_eq!(
            [5, 6, 7, 9].map(|stores| zones.capacity(stores).disk_bytes[3]),
            [900.0, 900.0, 1800.0, 2400.0]
        );
    }

    #[test]
    fn a_store_that_has_not_reported_counts_as_a_typical_store() {
        assert_eq!(hardware(&[("", 300), ("", 0), ("", 300)]).capacity(3).disk_bytes[3], 900.0);
        assert!(Hardware::measure(&[&StoreUsage::default()]).is_none());
    }
}
