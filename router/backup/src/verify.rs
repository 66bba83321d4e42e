//! Reads a backup back, all of it, as a restore would. It needs no cluster.

use crate::catalog::find_whole;
use crate::format::{Done, Part, TableDone};
use crate::pace::Pacer;
use crate::{Error, Pace, Place, Result, read};
use futures::future::LocalBoxFuture;
use futures::{StreamExt, TryStreamExt, stream};
use std::pin::pin;

/// Of what is wrong, so much is named.
const NAMED_MAX: usize = 10;

/// Gives its end, if every record of it can be restored.
pub fn verify<'a>(place: &'a Place, id: &'a str, pace: &'a Pace) -> LocalBoxFuture<'a, Result<Done>> {
    Box::pin(async move {
        let (_, done) = find_whole(place, id).await?;
        verify_tables(place, id, &done.tables, &Pacer::new(pace)).await?;
        Ok(done)
    })
}

/// Goes on behind damage, so that one run says which tables are lost and which are not.
pub(crate) async fn verify_tables(
    place: &Place,
    id: &str,
    tables: &[TableDone],
    pacer: &Pacer<'_>,
) -> Result<()> {
    let checks = stream::iter(tables).map(|table| damage_of(place, table, pacer)).buffered(pacer.parallel);
    let found: Vec<Option<String>> = checks.try_collect().await?;
    let mut found: Vec<String> = found.into_iter().flatten().collect();
    let damaged = found.len();
    if damaged == 0 {
        return Ok(());
    }
    found.truncate(NAMED_MAX);
    Err(Error::Damaged(format!(
        "backup {id} is corrupted in {damaged} of {} tables: {}. Restore another backup, or restore the \
         intact tables with --table; a new backup does not inherit the corruption",
        tables.len(),
        found.join("; ")
    )))
}

async fn damage_of(place: &Place, table: &TableDone, pacer: &Pacer<'_>) -> Result<Option<String>> {
    match verify_table(place, table, pacer).await {
        Ok(()) => Ok(None),
        Err(Error::Damaged(what)) => Ok(Some(format!("table {}: {what}", table.name))),
        Err(error) => Err(error),
    }
}

async fn verify_table(place: &Place, table: &TableDone, pacer: &Pacer<'_>) -> Result<()> {
    let parts = read::parts(place, table).await?;
    let checks = stream::iter(parts).map(|part| verify_part(place, part, pacer));
    checks.buffer_unordered(pacer.parallel).try_collect().await
}

async fn verify_part(place: &Place, part: Part, pacer: &Pacer<'_>) -> Result<()> {
    let _turn = pacer.turn().await;
    let mut chunks = pin!(read::records_of(place, read::chunks(place, &part).await?));
    while let Some(records) = chunks.try_next().await? {
        pacer.pass(records.iter().map(crate::chunk::bytes_of).sum()).await;
    }
    Ok(())
}
