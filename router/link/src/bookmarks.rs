//! The system table in which link processes keep the lease and the cursors of each link.
//!
//! ```text
//! hash key: the id of the linked table        sort key `lease`: the process that works on it; it expires
//!                                             sort key `site` and an id: a LinkBookmark
//! ```
//! The lease only avoids double work. Without this table, a link reads again from the time at which the other site joined.

use crate::Result;
use crate::site::Site;
use bytes::Bytes;
use prost::Message;
use std::time::Duration;
use undb_proto::v1::LinkBookmark;
use undb_sdk::{Batch, ErrorCode, Expect, Key, Mutation, PutOptions, Table, WriteOutcome};
use undb_spec::{Object, SYSTEM_TABLE, Table as TableObject};

const TABLE: &str = "undb-links";
const LEASE: Duration = Duration::from_secs(5);
/// The bookmarks of a link that is gone disappear by themselves. No retention of changes is longer.
const BOOKMARK_LIFETIME: Duration = Duration::from_secs(366 * 86_400);

/// The records of one link.
pub(crate) struct Bookmarks {
    table: Table,
    hash: Bytes,
    owner: Bytes,
}

impl Bookmarks {
    pub async fn open(site: &Site, table_id: u64, owner: u64) -> Result<Self> {
        let table = match site.client().await?.table(TABLE).await {
            Err(error) if error.code() == ErrorCode::TableNotFound => {
                // An apply would also reset the placement that cluster control has chosen for an existing table.
                if site
                    .admin
                    .get("tables", TABLE, "")
                    .await
                    .is_err_and(|error| error.code() == ErrorCode::TableNotFound)
                {
                    let mut object = TableObject::new(TableObject::KIND, TABLE, Default::default());
                    object.metadata.annotations.insert(SYSTEM_TABLE.into(), "link-cursors".into());
                    site.admin.apply(Object::Table(object).to_json(), false).await?;
                }
                return Err(crate::Error::Unreachable(format!("the system table {TABLE} is being created")));
            }
            table => table?,
        };
        Ok(Self { table, hash: table_id.to_string().into(), owner: owner.to_string().into() })
    }

    fn lease_key(&self) -> Key {
        Key::new(self.hash.clone(), "lease")
    }

    fn key(&self, site: u8) -> Key {
        Key::new(self.hash.clone(), format!("site{site}"))
    }

    /// Takes or renews the lease. Returns false if another process has it.
    pub async fn keep_lease(&self) -> Result<bool> {
        let expect = match self.table.get(self.lease_key()).await? {
            Some(lease) if lease.value != self.owner => return Ok(false),
            lease => lease.map_or(Expect::Absent, |lease| Expect::Version(lease.version)),
        };
        let options = PutOptions::new().when(expect).ttl(LEASE);
        Ok(self.table.put_with(self.lease_key(), self.owner.clone(), options).await?.is_applied())
    }

    pub async fn load(&self, site: u8) -> Result<LinkBookmark> {
        let record = self.table.get(self.key(site)).await?;
        Ok(record.and_then(|record| LinkBookmark::decode(record.value).ok()).unwrap_or_default())
    }

    /// Returns false if the lease has been lost.
    pub async fn save(&self, site: u8, bookmark: &LinkBookmark) -> Result<bool> {
        let put = Mutation::put_with(
            self.key(site),
            bookmark.encode_to_vec(),
            PutOptions::new().ttl(BOOKMARK_LIFETIME),
        );
        let batch =
            Batch::new().and(Mutation::check(self.lease_key(), Expect::Value(self.owner.clone()))).and(put);
        Ok(matches!(self.table.write(batch).await?, WriteOutcome::Applied(_)))
    }
}
