//! A tenant's limits, which must hold whatever fails while clients race against them.

use super::tables::{delete, open, table_manifest};
use crate::case::chaos::plan::Round;
use crate::case::chaos::site::{EXIT_NOT_FOUND, manifest};
use crate::case::chaos::world::World;
use crate::case::chaos::{Result, ensure, eventually};
use crate::case::kill9::value::encode;
use futures::future::try_join_all;
use serde_json::json;
use undb_sdk::{ErrorCode, Table};

const TABLES_MAX: usize = 2;
const TABLES_TRIED: usize = 6;
const QUOTA_BYTES: usize = 500_000;
const VALUE_BYTES: usize = 50_000;

/// More tables than the limit allows are created at once. Exactly the limit must exist, and each must have the default quota.
pub async fn limit_tenant(world: &World, round: &Round) -> Result {
    let (site, tenant) = (&world.sites[round.site], format!("limited-{}", round.number));
    let spec = json!({
        "tables": [format!("{tenant}-*")], "limits": {"tables": TABLES_MAX},
        "defaultQuota": {"bytes": QUOTA_BYTES.to_string()},
    });
    let object = manifest("Tenant", &tenant, spec);
    eventually("a new tenant", async || site.admin.apply(&object, false).await).await?;

    let create = async |nth: usize| {
        let name = format!("{tenant}-{nth}");
        let object = table_manifest(world, round.site, &name);
        eventually("a decision about a new table", async || match site.admin.apply(&object, false).await {
            Err(error) if error.to_string().contains("spec.limits.tables") => Ok(None),
            applied => applied.map(|_| Some(name.clone())),
        })
        .await
    };
    let accepted: Vec<String> =
        try_join_all((0..TABLES_TRIED).map(create)).await?.into_iter().flatten().collect();
    let tables = eventually("the list of tables", async || site.objects("tables", "", "").await).await?;
    let names = tables.iter().filter_map(|table| table["metadata"]["name"].as_str());
    let mut listed: Vec<&str> = names.filter(|name| name.starts_with(&format!("{tenant}-"))).collect();
    listed.sort_unstable();
    ensure(accepted.len() == TABLES_MAX && listed == accepted, || {
        format!(
            "tenant {tenant} may have {TABLES_MAX} tables, but {accepted:?} were accepted, and {listed:?} exist"
        )
    })?;

    try_join_all(open(site, [&accepted[0], &accepted[1]]).await?.iter().map(fill)).await?;
    try_join_all(accepted.iter().map(|name| delete(site, name, true))).await?;
    site.run_or(&format!("delete tenant {tenant}"), |output| output.code == EXIT_NOT_FOUND).await.map(drop)
}

/// Writes until the table is full. The refused write must have no effect, and a delete must still succeed.
async fn fill(table: &Table) -> Result {
    let mut count = 0;
    let refused = eventually(&format!("table {} to be full", table.name()), async || {
        count += 1;
        let key = format!("value-{count}");
        match table.put(&key, encode(count, VALUE_BYTES)).await {
            Err(error) if error.code() == ErrorCode::TableFull && !error.is_ambiguous() => Ok(key),
            written => Err(format!("write {count} has returned {written:?}")),
        }
    })
    .await?;
    let record = eventually("a read of a full table", async || table.get(&refused).await).await?;
    ensure(record.is_none(), || format!("table {} has refused {refused}, but has it", table.name()))?;
    eventually("a delete in a full table", async || table.delete("value-1").await).await.map(drop)
}
