//! MERGE. Each row must see what the rows before it made, yet a round trip for each would be too slow.
//!
//! So a batch is matched at once, before any of it writes. A row trusts that result unless an earlier row of the batch
//! may have changed it. For a node or one relationship that is easy to tell: only a row with the same key can have made
//! a match, and then that is the match. In any doubt the row is matched again, by itself.

use std::collections::HashMap;

use super::context::Context;
use super::pipeline::Pipeline;
use super::row::{self, Row};
use super::write::Writer;
use crate::expr::Expr;
use crate::plan::{Make, Merge};
use crate::{Error, Kind, Result, Value};

/// The given vertices, then the maps of properties.
type Key = Vec<Value>;

/// Row after row, its matches.
async fn matches<'r>(merge: &'r Merge, rows: &[Row], cx: &mut Context<'r>) -> Result<Vec<Vec<Row>>> {
    let tagged = row::tagged(rows.to_vec(), merge.find.tag);
    let mut matches = vec![Vec::new(); rows.len()];
    for row in Pipeline::new(&merge.find.operators, tagged, cx).await?.all(cx).await? {
        matches[row::tag(&row, merge.find.tag)].push(row);
    }
    Ok(matches)
}

async fn keys(merge: &Merge, rows: &[Row], cx: &mut Context<'_>) -> Result<Vec<Key>> {
    let exprs: Vec<&Expr> = merge.makes.iter().filter_map(Make::properties).collect();
    let mut maps = cx.evaluate(&exprs, rows).await?.into_iter();
    let key = |row: &Row| {
        let mut key = row::values(row, &merge.given);
        if merge.is_undirected {
            key.sort();
        }
        key.extend(maps.by_ref().take(exprs.len()));
        key
    };
    Ok(rows.iter().map(key).collect())
}

/// A row with what another has made.
fn adopt(merge: &Merge, mut row: Row, maker: &Row) -> Row {
    for make in &merge.makes {
        match make {
            Make::Vertex { slot, .. } | Make::Edge { slot, .. } => {
                row::set(&mut row, *slot, maker[*slot].clone())
            }
            Make::Path(path) => drop(row::add_path(&mut row, path)),
        }
    }
    row
}

impl Writer {
    pub async fn merge<'r>(
        &mut self,
        merge: &'r Merge,
        rows: Vec<Row>,
        cx: &mut Context<'r>,
    ) -> Result<Vec<Row>> {
        self.watched = merge.watched.clone();
        let (mut merged, mut rows) = (Vec::new(), rows.into_iter());
        while rows.len() > 0 {
            self.merge_batch(merge, rows.by_ref().take(cx.batch_rows()).collect(), &mut merged, cx).await?;
        }
        self.watched.clear();
        Ok(merged)
    }

    async fn merge_batch<'r>(
        &mut self,
        merge: &'r Merge,
        rows: Vec<Row>,
        merged: &mut Vec<Row>,
        cx: &mut Context<'r>,
    ) -> Result<()> {
        let (early_keys, early_matches) = (keys(merge, &rows, cx).await?, matches(merge, &rows, cx).await?);
        let unmatched = rows.iter().zip(&early_matches).filter(|(_, found)| found.is_empty());
        let unmatched: Vec<Row> = unmatched.map(|(row, _)| row.clone()).collect();
        self.warm(&merge.on_create, &unmatched, cx).await?;
        self.warm(&merge.on_match, &early_matches.concat(), cx).await?;
        self.is_disturbed = false;
        // By its key, the number in `merged` of the row that has made it.
        let mut made: HashMap<Key, usize> = HashMap::new();
        for ((mut row, early_key), mut found) in rows.into_iter().zip(early_keys).zip(early_matches) {
            let key = keys(merge, std::slice::from_ref(&row), cx).await?.concat();
            if self.is_disturbed || key != early_key {
                found = matches(merge, std::slice::from_ref(&row), cx).await?.concat();
            } else if let Some(maker) = made.get(&key) {
                found = vec![adopt(merge, row.clone(), &merged[*maker])];
                cx.charge(row::added_bytes(&found[0], Some(&row)))?;
            }
            for row in &found {
                self.assign(&merge.on_match, row, cx).await?;
            }
            if found.is_empty() {
                self.create(&merge.makes, &mut row, cx).await?;
                refuse_null(&keys(merge, std::slice::from_ref(&row), cx).await?.concat())?;
                self.assign(&merge.on_create, &row, cx).await?;
                self.is_disturbed |= !merge.is_keyed || key.iter().any(|it| it.equals(it) != Some(true));
                made.insert(key, merged.len());
                found.push(row);
            }
            merged.extend(found);
        }
        Ok(())
    }
}

/// What is made with a null would never be found again.
fn refuse_null(key: &Key) -> Result<()> {
    let mut entries =
        key.iter().filter_map(|it| if let Value::Map(map) = it { Some(map.iter()) } else { None }).flatten();
    let Some((name, _)) = entries.find(|(_, value)| value.is_null()) else { return Ok(()) };
    let text = format!(
        "MERGE cannot match or create a null value for `{name}`: set that property with ON CREATE SET"
    );
    Err(Error::new(Kind::Semantic, "MergeReadOwnWrites", text))
}
