//! Finds the rows of an import that replace an earlier row of the same import, exactly and in bounded memory.
//!
//! Each row becomes a small record whose key is the hash of the row's key and then the row's number. Sorting these records puts
//! the rows of one key next to each other, in the order of the input. A resumed import reads its earlier rows again, so the
//! checkpoint needs nothing for this.

use crate::failure::{Failure, Outcome};
use crate::sort::Sorter;
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use undb_sdk::BulkRecord;
use undb_terminal::bytes_text::{counted, escaped};

const MEMORY_BYTES: usize = 64 << 20;
const HASH_BYTES: usize = 16;
const CONTENT_BYTES: usize = 8;
/// A report has this much of a key.
const NAME_BYTES_MAX: usize = 80;
const EXAMPLES_MAX: usize = 10;

/// A row, as far as it is needed to find and name repeats.
pub struct Occurrence<'a> {
    /// The hash of its key or ID.
    pub hash: u128,
    /// The key as a report shows it.
    pub name: &'a [u8],
    /// A row that has the same content as the one that it replaces loses nothing, and is not reported.
    pub content: Option<u64>,
    /// The index of its input.
    pub input: usize,
    /// It is 0 for an input without lines.
    pub line: u64,
}

/// Takes all rows of an import in their order.
pub struct RepeatFinder {
    sorter: Sorter,
    dir: PathBuf,
    input_names: Vec<String>,
    rows: u64,
}

/// The rows that have replaced an earlier row.
#[derive(Clone, Debug, Default)]
pub struct Repeats {
    pub count: u64,
    /// Describes the first ones, by the number of their row.
    examples: BTreeMap<u64, String>,
}

impl RepeatFinder {
    /// Temporary files go to `dir`, or to the system's directory if `dir` is not writable.
    pub fn new(dir: &Path, input_names: Vec<String>) -> Self {
        let dir = Path::new(".").join(dir);
        let dir = if tempfile::tempfile_in(&dir).is_ok() { dir } else { std::env::temp_dir() };
        Self::with_memory(dir, input_names, MEMORY_BYTES)
    }

    fn with_memory(dir: PathBuf, input_names: Vec<String>, memory_bytes: usize) -> Self {
        Self { sorter: Sorter::new(dir.clone(), memory_bytes, Arc::default()), dir, input_names, rows: 0 }
    }

    pub fn add(&mut self, row: &Occurrence<'_>) -> Outcome {
        self.rows += 1;
        let name = &row.name[..row.name.len().min(NAME_BYTES_MAX)];
        let record = BulkRecord {
            key: [&row.hash.to_be_bytes()[..], &self.rows.to_be_bytes()].concat().into(),
            value: [&row.content.unwrap_or(self.rows).to_be_bytes()[..], name].concat().into(),
            kind: row.input as u32,
            expire_at_ms: row.line,
        };
        self.sorter.add(&record).map_err(|error| unwritable(&self.dir, &error))
    }

    /// Reads all records, so it must not run on a thread of the runtime.
    pub fn finish(self) -> Outcome<Repeats> {
        find(self.sorter, &self.input_names).map_err(|error| unwritable(&self.dir, &error))
    }
}

fn find(sorter: Sorter, input_names: &[String]) -> io::Result<Repeats> {
    let place = |row: &BulkRecord| match (&input_names[row.kind as usize], row.expire_at_ms) {
        (input, 0) => input.clone(),
        (input, line) => format!("{input}:{line}"),
    };
    let (mut cursor, mut repeats) = (sorter.finish()?.cursor(b"")?, Repeats::default());
    let mut previous: Option<BulkRecord> = None;
    while let Some(row) = cursor.read()? {
        let ((hash, number), (content, name)) =
            (row.key.split_at(HASH_BYTES), row.value.split_at(CONTENT_BYTES));
        if let Some(earlier) = &previous
            && earlier.key.starts_with(hash)
            && !earlier.value.starts_with(content)
        {
            repeats.count += 1;
            let example = format!("{} replaced {} (`{}`)", place(&row), place(earlier), escaped(name));
            repeats.examples.insert(bytes::Buf::get_u64(&mut &*number), example);
            if repeats.examples.len() > EXAMPLES_MAX {
                repeats.examples.pop_last();
            }
        }
        previous = Some(row);
    }
    Ok(repeats)
}

fn unwritable(dir: &Path, error: &io::Error) -> Failure {
    Failure::local(format!(
        "cannot check for repeated keys in {}: {error}; make room there, or add --last-wins to skip the check",
        dir.display()
    ))
}

impl Repeats {
    /// Describes the repeats, if there are any. `identity` is what the rows share, and `remedy` says how to keep them all.
    pub fn report(&self, identity: &str, remedy: &str) -> Option<String> {
        let examples: String = self.examples.values().map(|example| format!("\n  {example}")).collect();
        let more = match self.count - self.examples.len() as u64 {
            0 => String::new(),
            count => format!("\n  and {count} more"),
        };
        let rows = counted(self.count, "row");
        (self.count > 0).then(|| {
            format!(
                "{rows} replaced an earlier row with the same {identity}; {remedy}, or add --last-wins if the later row is \
                 meant to win{examples}{more}"
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeats_are_found_far_beyond_the_memory_and_named_in_the_order_of_the_input() {
        let dir = tempfile::tempdir().expect("temp dir");
        let mut finder = RepeatFinder::with_memory(dir.path().into(), vec!["a".into(), "b".into()], 8000);
        let rows = (1..=3000).map(|key| (0, key)).chain((2989..=3000).rev().map(|key| (1, key)));
        for (input, key) in rows.chain([(1, 7)]) {
            let (name, content) = (key.to_string(), (key == 7).then_some(u64::MAX));
            let row = Occurrence { hash: u128::from(key), name: name.as_bytes(), content, input, line: key };
            finder.add(&row).expect("written");
        }
        let report = finder.finish().expect("read").report("key", "do this").expect("repeats");
        let lines: Vec<&str> = report.lines().collect();
        assert!(
            lines[0].starts_with("12 rows replaced an earlier row with the same key; do this"),
            "{report}"
        );
        assert_eq!([lines[1], lines[11]], ["  b:3000 replaced a:3000 (`3000`)", "  and 2 more"]);
    }
}
