//! Following a router group: a tenant's client to the routers of its new one, a proxy to the record of them all.

use rand::seq::SliceRandom;
use std::sync::Arc;
use undb_proto::v1;

use super::{Cache, Discovery};
use crate::Options;
use crate::client::Core;
use crate::groups::named;

/// As many as access names.
const ROUTERS_MAX: usize = 3;

/// For a proxy: goes by these groups from now on, and after a restart, unless it knows newer ones.
pub(crate) fn take_groups(options: &Options, cache: &Cache, groups: Option<v1::RouterGroups>) {
    let (Some(door), Some(groups)) = (&options.door, groups) else { return };
    if groups.revision > door.groups().revision {
        cache.save_groups(&groups);
        door.follow(&Arc::new(groups));
    }
}

impl Core {
    /// Asks these routers from now on. None: access says who they are.
    pub fn turn_to(&self, mut routers: Vec<String>) {
        if routers.is_empty() {
            return;
        }
        routers.shuffle(&mut rand::rng());
        routers.truncate(ROUTERS_MAX);
        if let Some(saved) = self.cache.discovery() {
            self.cache.save_discovery(&v1::DiscoverResponse { routers: routers.clone(), ..saved });
        }
        self.discovery.rcu(|known| Discovery { routers: routers.clone(), ..Discovery::clone(known) });
        self.leave_other_routers();
    }

    /// A proxy may have begun before its group was applied. True: it has other routers now.
    pub fn turn_to_own_group(&self) -> bool {
        let Some(door) = &self.options.door else { return false };
        let all = door.groups();
        let own = door.group().and_then(|name| named(&all, name)).filter(|group| !group.routers.is_empty());
        let Some(own) = own else { return false };
        let is_astray = self.discovery.load().routers.iter().any(|router| !own.routers.contains(router));
        if is_astray {
            self.turn_to(own.routers.clone());
        }
        is_astray
    }
}
