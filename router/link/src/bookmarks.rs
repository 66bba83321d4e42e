//! The system table in which old releases kept the progress of links. It is only read, by a link that has no marks yet.
//!
//! ```text
//! hash key: the id of the linked table        sort key `site` and an id: a LinkBookmark
//! ```

use crate::Result;
use crate::site::{Linked, Site};
use prost::Message;
use undb_proto::v1::LinkBookmark;
use undb_sdk::{ErrorCode, Key};

const TABLE: &str = "undb-links";

fn key(linked: &Linked, peer: u8) -> Key {
    Key::new(linked.table_id.to_string(), format!("site{peer}"))
}

/// Returns the bookmark for another site, if there is one with the link's current fence.
pub(crate) async fn load(site: &Site, linked: &Linked, peer: u8) -> Result<Option<LinkBookmark>> {
    let record = match site.client().await?.table(TABLE).await {
        Ok(table) => table.get(key(linked, peer)).await,
        Err(error) => Err(error),
    };
    let bookmark = match record {
        Err(error) if error.code() == ErrorCode::TableNotFound => None,
        record => record?.and_then(|record| LinkBookmark::decode(record.value).ok()),
    };
    Ok(bookmark.filter(|bookmark| bookmark.fence == linked.record.fence))
}
