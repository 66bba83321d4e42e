//! Chooses for each store whether it uses the Raft fast path.

use super::plan::{Plan, SITE_NAMES, name, rng_for};
use crate::harness::Env;
use rand::RngExt;

const VARIABLE: &str = "UNDB_FAST_PATH";

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum FastPath {
    On,
    Off,
    Flapping,
    Mixed,
}

/// Returns the choice without `--fast-path`. `None` lets the stores inherit the variable.
pub fn default_choice() -> Option<FastPath> {
    std::env::var_os(VARIABLE).is_none().then_some(FastPath::Mixed)
}

/// The modes of the stores of one site.
#[derive(Clone, Copy)]
pub struct FastPathModes {
    choice: Option<FastPath>,
    seed: u64,
    site: usize,
}

impl FastPathModes {
    pub fn new(plan: &Plan, site: usize) -> Self {
        Self { choice: plan.options.fast_path, seed: plan.seed, site }
    }

    /// Each store has its own random numbers, so that its mode changes no other choice of the seed.
    fn mode(self, store: &str) -> Option<String> {
        let mode = match self.choice? {
            FastPath::Mixed => {
                let modes = [FastPath::On, FastPath::Off, FastPath::Flapping];
                let mut rng = rng_for(self.seed, &format!("fast path of {} {store}", SITE_NAMES[self.site]));
                modes[rng.random_range(0..modes.len())]
            }
            mode => mode,
        };
        Some(name(&mode))
    }

    /// Returns the variables of a process. Only stores get any.
    pub fn env(self, process: &str) -> Env {
        let is_store = process.starts_with("store") || process.starts_with("spare");
        self.mode(process)
            .filter(|_| is_store)
            .into_iter()
            .map(|mode| (VARIABLE.into(), mode.into()))
            .collect()
    }
}

/// Lists the stores of a site with their modes.
pub fn describe(plan: &Plan, site: usize) -> String {
    let modes = FastPathModes::new(plan, site);
    let inherited =
        std::env::var(VARIABLE).map_or("default".to_owned(), |mode| format!("{mode} (inherited)"));
    let show = |store: String| format!("{store} {}", modes.mode(&store).unwrap_or_else(|| inherited.clone()));
    plan.store_names(site).into_iter().map(show).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn only_stores_get_the_chosen_modes() {
        let values = |choice: Option<FastPath>, process: &str| {
            let variables = (0..100).flat_map(|seed| FastPathModes { choice, seed, site: 0 }.env(process));
            let values: BTreeSet<String> =
                variables.map(|(_, mode)| mode.to_string_lossy().into_owned()).collect();
            Vec::from_iter(values).join(" ")
        };
        assert_eq!(values(Some(FastPath::Mixed), "store-1"), "flapping off on");
        assert_eq!(values(Some(FastPath::On), "spare-1"), "on");
        assert_eq!(values(Some(FastPath::On), "meta-1"), "");
        assert_eq!(values(None, "store-1"), "");
    }
}
