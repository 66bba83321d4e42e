//! A site's part in a table that is linked between sites (docs/internals/links.md).
//!
//! A *term* is an epoch together with the id of its primary site. Terms are totally ordered, so two claims never tie.

/// The highest id of a site, and so the most sites that a link can have. An id fills the lowest bits of a stamp.
pub const SITE_ID_MAX: u8 = 7;
/// The version of a tombstone that a repair leaves. It loses against every write.
pub const ERASED_VERSION: u64 = 1;

/// Returns the term in which `site` is the primary of `epoch`.
pub fn link_term(epoch: u32, site: u8) -> u64 {
    u64::from(epoch) << 3 | u64::from(site & SITE_ID_MAX)
}

/// Returns the epoch of a term.
pub fn term_epoch(term: u64) -> u32 {
    u32::try_from(term >> 3).unwrap_or(u32::MAX)
}

/// Returns the primary site of a term, or the site that wrote a stamp.
pub fn site_of(term_or_stamp: u64) -> u8 {
    (term_or_stamp & u64::from(SITE_ID_MAX)) as u8
}

/// What clients may do with a table at a site.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum SiteAccess {
    /// Everything. A table that is not linked has this access too.
    #[default]
    Primary = 0,
    /// Only reads that accept any staleness.
    Standby = 1,
    /// Everything, while other sites write too.
    ActivePrimary = 2,
    /// Reads, and writes that do not depend on the current record.
    ActiveSecondary = 3,
}

impl SiteAccess {
    /// Returns the access with this number.
    pub fn from_code(code: u8) -> Option<Self> {
        [Self::Primary, Self::Standby, Self::ActivePrimary, Self::ActiveSecondary]
            .get(usize::from(code))
            .copied()
    }

    /// Returns true if every operation is served.
    pub fn is_primary(self) -> bool {
        matches!(self, Self::Primary | Self::ActivePrimary)
    }

    /// Returns true if several sites take writes.
    pub fn is_active(self) -> bool {
        matches!(self, Self::ActivePrimary | Self::ActiveSecondary)
    }
}

/// What the shards of a table know about its link. The default is that of a table without one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LinkRole {
    /// The id of this site.
    pub site: u8,
    /// What clients may do.
    pub access: SiteAccess,
    /// The highest term that this site knows.
    pub term: u64,
    /// Replicated writes must carry this number. It changes when earlier ones must no longer arrive.
    pub fence: u64,
}

impl LinkRole {
    /// The length of [`LinkRole::to_bytes`].
    pub const BYTES: usize = 18;

    /// Returns `site u8 | access u8 | term u64 LE | fence u64 LE`.
    pub fn to_bytes(self) -> [u8; Self::BYTES] {
        let mut bytes = [0; Self::BYTES];
        (bytes[0], bytes[1]) = (self.site, self.access as u8);
        bytes[2..10].copy_from_slice(&self.term.to_le_bytes());
        bytes[10..].copy_from_slice(&self.fence.to_le_bytes());
        bytes
    }

    /// Reads a role from the start of `bytes`.
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let (&[site, access], rest) = bytes.split_first_chunk()?;
        let (term, rest) = rest.split_first_chunk()?;
        let (term, fence) = (u64::from_le_bytes(*term), u64::from_le_bytes(*rest.first_chunk()?));
        (site <= SITE_ID_MAX).then_some(Self { site, access: SiteAccess::from_code(access)?, term, fence })
    }

    /// Returns true if the term names this site, whether or not it serves yet.
    pub fn is_named_primary(self) -> bool {
        self.site != 0 && site_of(self.term) == self.site
    }

    /// Says why a client's request is refused at this site.
    pub fn refusal(self) -> String {
        let (epoch, primary) = (term_epoch(self.term), site_of(self.term));
        match self.access {
            _ if self.is_named_primary() => {
                format!(
                    "this site is becoming the table's primary in epoch {epoch}, and does not serve it yet"
                )
            }
            SiteAccess::ActiveSecondary => {
                format!(
                    "this operation runs only at the table's primary, which is another site (id {primary}, epoch {epoch}); \
                     `undb get links` shows its name"
                )
            }
            _ => format!(
                "the table is a standby at this site, which serves only reads with the staleness `any`; `undb get links` \
                 names the primary site (id {primary}, epoch {epoch})"
            ),
        }
    }
}

/// How a record from another site is applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Replication {
    /// The higher version wins. A put is refused if a discarded tombstone might have been newer.
    Follow = 0,
    /// The higher version wins. This is for the initial copy, in which old records are expected.
    Copy = 1,
    /// The record replaces whatever is there. This is for a repair.
    Force = 2,
}

impl Replication {
    /// Returns the rule with this number.
    pub fn from_code(code: u8) -> Option<Self> {
        [Self::Follow, Self::Copy, Self::Force].get(usize::from(code)).copied()
    }
}

/// What became of a record from another site.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Replicated {
    /// This site had the same version.
    Known = 0,
    /// It was written.
    Applied = 1,
    /// This site has a higher version.
    Superseded = 2,
    /// It was not written, because this site may have deleted the key later and forgotten that.
    TooOld = 3,
}

impl Replicated {
    /// Returns the outcome with this number.
    pub fn from_code(code: i64) -> Option<Self> {
        [Self::Known, Self::Applied, Self::Superseded, Self::TooOld].get(usize::try_from(code).ok()?).copied()
    }
}
