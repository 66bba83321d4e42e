//! Watches a selection. If tagged keys elsewhere can match, it reads the changes of the whole table and filters them.
//!
//! ```text
//! cursor = the SDK's cursor [ "." checksum of the selected range, in hexadecimal ]
//! ```
//! The checksum marks a stream of the whole table, and keeps its cursor from being used for other keys. A cursor without it
//! continues to read only the span's own range, because it has no position for the rest of the table.

use super::Selection;
use crate::{ChangeBatch, ChangeStream, ChangesFrom, Error, ErrorCode, Result, Span};
use undb_types::KeyRange;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

/// Where a watch begins.
#[derive(Clone, Debug)]
pub struct WatchStart {
    from: ChangesFrom,
    checksum: Option<String>,
}

impl WatchStart {
    /// Parses the result of [`SelectionWatch::cursor`].
    pub fn from_cursor(text: &str) -> Result<Self> {
        let (cursor, checksum) =
            text.split_once('.').map_or((text, None), |(cursor, rest)| (cursor, Some(rest)));
        Ok(Self {
            from: ChangesFrom::Cursor(cursor.parse()?),
            checksum: checksum.map(|text| text.trim().into()),
        })
    }
}

impl From<ChangesFrom> for WatchStart {
    fn from(from: ChangesFrom) -> Self {
        Self { from, checksum: None }
    }
}

/// A change stream of a selection. Its events have stored keys.
pub struct SelectionWatch {
    selection: Selection,
    stream: ChangeStream,
    reads_whole_table: bool,
    /// Says why matching keys can be missing, if they can.
    pub warning: Option<String>,
}

fn checksum(range: &KeyRange) -> String {
    format!("{:016x}", xxh3_64_with_seed(&range.end, xxh3_64(&range.start)))
}

impl Selection {
    /// Opens a change stream. A proxy passes false for `may_read_table` if its client may read only a part of the table.
    pub async fn watch(&self, start: WatchStart, may_read_table: bool) -> Result<SelectionWatch> {
        const DENIED: &str = "finding them needs the right to read the whole table";
        let rejected = |code, message: &str| Err(Error::Rejected { code, message: message.into() });
        let why_incomplete = match (start.checksum, &start.from) {
            (Some(saved), _) if saved != checksum(&self.range) => {
                let message = "the cursor was made for other keys; give the same prefix or key as before";
                return rejected(ErrorCode::InvalidArgument, message);
            }
            (Some(_), _) if !may_read_table => {
                return rejected(
                    ErrorCode::PermissionDenied,
                    "this cursor needs the right to read the whole table",
                );
            }
            (Some(_), _) => return self.open(start.from, true).await,
            _ if self.search_span().is_none() => return self.open(start.from, false).await,
            _ if !may_read_table => DENIED,
            (None, ChangesFrom::Cursor(_)) => {
                "the cursor does not cover them; start again without it to include them"
            }
            _ => match self.open(start.from.clone(), true).await {
                Err(error) if error.code() == ErrorCode::PermissionDenied => DENIED,
                opened => return opened,
            },
        };
        let warning = Some(format!("keys with a hash tag may be missing, because {why_incomplete}"));
        Ok(SelectionWatch { warning, ..self.open(start.from, false).await? })
    }

    async fn open(&self, from: ChangesFrom, reads_whole_table: bool) -> Result<SelectionWatch> {
        let span = if reads_whole_table { Span::All } else { self.span.clone() };
        let mut stream = self.table.shared_changes(span, from).await?;
        if let Some(renamer) = &mut stream.renamer {
            renamer.sees_only_names = true;
        }
        Ok(SelectionWatch { selection: self.clone(), stream, reads_whole_table, warning: None })
    }
}

impl SelectionWatch {
    /// Waits for the next batch, which can be empty. Dropping the future loses nothing.
    pub async fn next(&mut self) -> Result<ChangeBatch> {
        let mut batch = self.stream.next().await?;
        batch.events.retain(|event| self.selection.contains(&event.key));
        Ok(batch)
    }

    /// Returns the cursor after all batches that have been returned.
    pub fn cursor(&self) -> String {
        match self.reads_whole_table {
            true => format!("{}.{}", self.stream.cursor(), checksum(&self.selection.range)),
            false => self.stream.cursor().to_string(),
        }
    }

    /// See [`ChangeStream::watermark_ms`].
    pub fn watermark_ms(&self) -> Option<u64> {
        self.stream.watermark_ms()
    }

    /// See [`ChangeStream::poll_progress`].
    pub fn poll_progress(&mut self) {
        self.stream.poll_progress();
    }

    /// See [`ChangeStream::is_wide`].
    pub fn is_wide(&self) -> bool {
        self.stream.is_wide()
    }

    /// Returns true if the stream reads keys outside the span's own range.
    pub fn reads_whole_table(&self) -> bool {
        self.reads_whole_table
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_checksum_in_saved_cursors_never_changes() {
        let range = Span::Prefix("user:".into()).encode(crate::Partitioning::Range).expect("a range");
        assert_eq!(checksum(&range), include_str!("../../../tests/golden/watch-cursor-checksum.txt").trim());
    }
}
