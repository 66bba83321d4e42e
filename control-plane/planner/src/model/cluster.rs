//! A StoreCluster as the planner sees it, and the capacity rule.

use super::{Capacity, Demand, Hardware, Need, has_full_history};
use crate::forecast::{history_start, plausible_amplification};
use crate::text::percent;
use crate::{
    Bounds, DISK_USE_MAX, Hour, StoreClusterHistory, StoreClusterSpec, StoreState, StoreUsage, Utilization,
    highest_cap, space_amplification,
};

/// No search goes beyond this number of stores, which is the most that a StoreCluster's spec accepts.
pub(crate) const STORES_MAX: u32 = 1000;
/// Sums of floats drift when tables are added and removed. An excess below this fraction is such drift.
pub(crate) const TOLERANCE: f64 = 1e-9;

/// The capacity rule.
pub(crate) const RULE: Fractions = Fractions { disk: DISK_USE_MAX, cpu: 1.0 };
/// The limits after a step that saves cost. The distance to [`RULE`] keeps such a step from being undone soon.
pub(crate) const SAVING: Fractions = Fractions { disk: 0.6, cpu: 0.7 };

/// Fractions of the disk and of the CPU.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Fractions {
    pub disk: f64,
    pub cpu: f64,
}

pub(crate) struct Cluster<'a> {
    pub name: &'a str,
    pub spec: Option<&'a StoreClusterSpec>,
    /// `None` if no store has reported. Such a StoreCluster has no use, and is neither scaled nor given tables.
    pub hardware: Option<Hardware>,
    pub amplification: f64,
    /// The number of stores before the plan.
    pub origin_stores: u32,
    /// The number of stores that is being tried.
    pub stores: u32,
    /// The sizes that a plan may choose besides `origin_stores`, in ascending order.
    pub sizes: Vec<u32>,
    /// The indexes of the tables before the plan.
    pub origin_tables: Vec<usize>,
    pub demand: Demand,
    /// Exactly the desired stores exist, and all of them serve.
    pub has_all_stores: bool,
    /// The number of stores has changed within the last 28 days. A shorter rest lets the size follow every burst that
    /// enters and leaves the history.
    pub is_resting: bool,
    pub has_full_history: bool,
}

impl<'a> Cluster<'a> {
    /// A StoreCluster without tables.
    pub fn new(
        name: &'a str,
        spec: Option<&'a StoreClusterSpec>,
        all_stores: &[&StoreUsage],
        history: Option<&StoreClusterHistory>,
        now: Hour,
    ) -> Self {
        let staying: Vec<_> =
            all_stores.iter().copied().filter(|store| store.state != StoreState::Leaving).collect();
        let hardware = Hardware::measure(&staying);
        let scalable = spec.filter(|spec| (1..=STORES_MAX).contains(&spec.replicas));
        let scalable = scalable.and_then(|spec| Some((spec.replicas, spec.planning?)));
        // A step changes `spec.replicas`, so stores that are still starting or draining must not be planned again.
        let stores = scalable.map_or(staying.len() as u32, |(replicas, _)| replicas);
        let sizes = match (&hardware, scalable) {
            (Some(hardware), Some((_, bounds))) => allowed_sizes(bounds, hardware.size_step(), stores),
            _ => Vec::new(),
        };
        let recent_amplifications =
            history.into_iter().flat_map(|history| history.space_amplification.known(now.minus(7 * 24), now));
        let amplification =
            recent_amplifications.map(|(_, value)| value).fold(measured_amplification(&staying), f64::max);
        let counts = history.map(|history| &history.stores);
        let mut recent_counts = counts.into_iter().flat_map(|counts| counts.known(history_start(now), now));
        Self {
            name,
            spec,
            hardware,
            amplification: plausible_amplification(amplification),
            origin_stores: stores,
            stores,
            sizes,
            origin_tables: Vec::new(),
            demand: Demand::new(now),
            has_all_stores: all_stores.len() == stores as usize
                && all_stores.iter().all(|store| store.state == StoreState::Up),
            is_resting: recent_counts.any(|(_, count)| (count - f64::from(stores)).abs() > 1e-3),
            has_full_history: counts.is_some_and(|counts| has_full_history(counts, now)),
        }
    }

    pub fn bounds(&self) -> Option<Bounds> {
        self.spec?.planning
    }

    pub fn cost_per_store(&self) -> Option<f64> {
        self.bounds()?.cost_per_store.filter(|cost| (1e-12..1e18).contains(cost))
    }

    pub fn is_scaled(&self) -> bool {
        self.stores != self.origin_stores
    }

    /// The sizes above `origin_stores` that the bounds allow.
    pub fn larger_sizes(&self) -> &[u32] {
        &self.sizes[self.sizes.partition_point(|size| *size < self.origin_stores)..]
    }

    /// The sizes below `origin_stores` that the bounds allow.
    pub fn smaller_sizes(&self) -> &[u32] {
        &self.sizes[..self.sizes.partition_point(|size| *size < self.origin_stores)]
    }

    pub fn capacity(&self, stores: u32) -> Option<Capacity> {
        self.hardware.as_ref().map(|hardware| hardware.capacity(stores))
    }

    /// The fractions that `need` takes of `stores` stores. A resource of unknown capacity counts as unused.
    pub fn use_of(&self, need: &Need, stores: u32) -> Fractions {
        let Some(capacity) = self.capacity(stores) else { return Fractions { disk: 0.0, cpu: 0.0 } };
        let disk: f64 =
            need.bytes.iter().zip(capacity.disk_bytes).map(|(need, capacity)| need / capacity).sum();
        let cpu = capacity.cpu_cores.map_or(0.0, |cores| need.peak_cores / cores);
        Fractions { disk: disk * self.amplification, cpu }
    }

    /// How far `need` exceeds `limits`, as a fraction of them. It is 0 if the need fits.
    pub fn excess(&self, need: &Need, stores: u32, limits: Fractions) -> f64 {
        let Some(capacity) = self.capacity(stores) else { return 0.0 };
        let used = self.use_of(need, stores);
        let over = |fraction: f64| if fraction > 1.0 + TOLERANCE { fraction - 1.0 } else { 0.0 };
        let missing_stores = need.stores_min.saturating_sub(capacity.stores);
        over(used.disk / limits.disk) + over(used.cpu / limits.cpu) + f64::from(missing_stores)
    }

    pub fn fits(&self, need: &Need, stores: u32, limits: Fractions) -> bool {
        self.excess(need, stores, limits) == 0.0
    }

    /// The excess over the capacity rule under the placement that is being tried.
    pub fn rule_excess(&self) -> f64 {
        self.excess(&self.demand.need(), self.stores, RULE)
    }

    /// The first of `sizes` that fits `need`. More stores never hold less, so bisection finds it.
    pub fn first_fit(&self, sizes: &[u32], need: &Need, limits: Fractions) -> Option<u32> {
        let first = sizes.partition_point(|stores| !self.fits(need, *stores, limits));
        sizes.get(first).copied().filter(|stores| self.fits(need, *stores, limits))
    }

    /// The fewest stores, from `origin_stores` up, that bring the demand as close to `limits` as the bounds allow.
    pub fn size_for(&self, limits: Fractions) -> u32 {
        let (need, sizes) = (self.demand.need(), self.larger_sizes());
        let Some(largest) = sizes.last() else { return self.origin_stores };
        let least = self.excess(&need, *largest, limits);
        let is_too_small = |stores: &u32| self.excess(&need, *stores, limits) > least * (1.0 + TOLERANCE);
        if !is_too_small(&self.origin_stores) {
            return self.origin_stores;
        }
        sizes.get(sizes.partition_point(is_too_small)).copied().unwrap_or(*largest)
    }

    pub fn utilization(&self) -> Utilization {
        let (used, capacity) = (self.use_of(&self.demand.need(), self.stores), self.capacity(self.stores));
        Utilization {
            stores: self.stores,
            disk_percent: capacity.map(|_| percent(used.disk)),
            cpu_percent: capacity.and_then(|capacity| capacity.cpu_cores).map(|_| percent(used.cpu)),
        }
    }

    /// Says how `need` breaks the capacity rule with `stores` stores, as the end of a sentence about the StoreCluster.
    pub fn describe_excess(&self, need: &Need, stores: u32) -> String {
        let used = self.use_of(need, stores);
        let mut parts = Vec::new();
        if used.disk > RULE.disk {
            parts.push(format!("{}% of its disk (limit {}%)", percent(used.disk), percent(RULE.disk)));
        }
        if used.cpu > RULE.cpu {
            parts.push(format!("{}% of its CPU at the peak", percent(used.cpu)));
        }
        if parts.is_empty() {
            return format!("needs {} stores for the replication factor of its tables", need.stores_min);
        }
        format!("would need {} with one store lost", parts.join(" and "))
    }
}

/// Multiples of `step`, and as a last resort the upper bound itself.
fn allowed_sizes(bounds: Bounds, step: u32, present: u32) -> Vec<u32> {
    let largest = bounds.max_replicas.min(STORES_MAX);
    let is_even = |size: &u32| size.is_multiple_of(step) || (*size == largest && largest > present);
    (1..=largest).filter(|size| *size != present && bounds.allows(*size)).filter(is_even).collect()
}

fn measured_amplification(stores: &[&StoreUsage]) -> f64 {
    let reported = stores.iter().filter(|store| store.capacity_bytes > 0);
    let sum = |bytes: fn(&StoreUsage) -> u64| {
        reported.clone().map(|store| bytes(store)).fold(0, u64::saturating_add)
    };
    let disk_bytes = sum(|store| store.disk_bytes.saturating_sub(store.trash_bytes));
    let cap = highest_cap(reported.clone().map(|store| store.space_amplification_max_percent));
    space_amplification(sum(|store| store.live_bytes), disk_bytes, reported.clone().count(), cap)
}
