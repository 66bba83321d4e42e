//! A counter that every site of an active-active table can change, also during a partition.

use crate::{Batch, Error, ErrorCode, Key, Mutation, Result, Table};
use bytes::Bytes;
use tokio::time::Instant;
use undb_types::SITE_ID_MAX;

/// An exact sum that is kept as one record for each site, under one hash key. No two sites write the same record, so no
/// increment is lost in a conflict. It also works in a table without a link.
#[derive(Clone, Debug)]
pub struct Counter {
    table: Table,
    hash: Bytes,
}

impl Table {
    /// Returns the counter with this hash key. It uses the sort keys `site0` to `site7`.
    pub fn counter(&self, hash_key: impl AsRef<[u8]>) -> Counter {
        Counter { table: self.clone(), hash: Bytes::copy_from_slice(hash_key.as_ref()) }
    }
}

impl Counter {
    fn key(&self, site: u8) -> Key {
        Key::new(self.hash.clone(), format!("site{site}"))
    }

    /// Adds to the counter, exactly once. Through a gateway, this runs at the primary site.
    pub async fn add(&self, by: i64) -> Result<()> {
        if self.table.through_gateway().is_some() {
            return self.table.increment(self.key(0), by).await.map(drop);
        }
        let (deadline, mut rule) =
            (Instant::now() + self.table.core.options.timeouts.write, self.table.sites);
        loop {
            let other = self.table.other_site(rule, Default::default());
            let table = other.as_deref().unwrap_or(&self.table).at_this_site();
            let site = table.route.current().link.site;
            let increment = Mutation::increment(self.key(site), by);
            // The route may not show a new link yet, and only the primary may write the record that all sites would choose then.
            let increment = if site == 0 { increment } else { increment.locally() };
            match table.omitting_versions().write(Batch::new().and(increment)).await {
                Ok(_) => return Ok(()),
                Err(error) => self.table.await_primary(error, &mut rule, deadline).await?,
            }
        }
    }

    /// Returns the sum of all additions that have reached this site.
    pub async fn get(&self) -> Result<i64> {
        let records = self.table.get_many((0..=SITE_ID_MAX).map(|site| self.key(site))).await?;
        let mut sum = 0_i128;
        for record in records.into_iter().flatten() {
            let part = std::str::from_utf8(&record.value).ok().and_then(|text| text.parse::<i64>().ok());
            sum += i128::from(part.ok_or_else(|| {
                rejected(ErrorCode::NotAnInteger, "a record of the counter is not an integer")
            })?);
        }
        i64::try_from(sum)
            .map_err(|_| rejected(ErrorCode::Overflow, "the counter does not fit an integer of 64 bits"))
    }
}

fn rejected(code: ErrorCode, message: &str) -> Error {
    Error::Rejected { code, message: message.into() }
}
