//! Conversions of the messages of links.

use crate::v1;
use undb_types::{LinkRole, SITE_ID_MAX, SiteAccess};

impl v1::LinkRecord {
    /// Returns true if the link was lost with the metadata, and only its role was recovered from the shards.
    pub fn is_lost(&self) -> bool {
        self.stage() == v1::LinkStage::Removed && self.spec_json.is_empty()
    }

    /// Returns true if a forced failover to this site was refused, and the site still waits to become the primary.
    pub fn has_refused_failover(&self) -> bool {
        self.refused_term == self.term && self.opened_term != self.term
    }

    /// Returns the last forced recovery at a primary site that this site's data has passed, or 0.
    pub fn last_recovery(&self) -> u64 {
        self.own_recovery.max(self.inherited_recovery.unwrap_or(0))
    }

    /// Returns true if this site has none of the writes that a forced recovery at a primary site has discarded. After a join that an
    /// older version has recorded, only its time shows that.
    pub fn has_passed(&self, recovery: u64) -> bool {
        match self.inherited_recovery {
            None if self.joined_ms == 0 => true,
            inherited => self.own_recovery.max(inherited.unwrap_or(self.joined_ms)) >= recovery,
        }
    }
}

impl From<LinkRole> for v1::LinkRole {
    fn from(role: LinkRole) -> Self {
        Self { site: role.site.into(), access: role.access as u32, term: role.term, fence: role.fence }
    }
}

/// An access that only a newer version knows allows the least.
impl From<v1::LinkRole> for LinkRole {
    fn from(role: v1::LinkRole) -> Self {
        let access =
            u8::try_from(role.access).ok().and_then(SiteAccess::from_code).unwrap_or(SiteAccess::Standby);
        Self { site: role.site as u8 & SITE_ID_MAX, access, term: role.term, fence: role.fence }
    }
}
