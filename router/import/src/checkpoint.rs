//! How far an import came, in a small JSON file beside the source.
//!
//! A resumed import first reads the rows before the checkpoint again, and starts over if any of them has changed, or if the
//! table was created again.

use crate::failure::{Failure, FailureKind, Outcome};
use serde::{Deserialize, Serialize};
use std::fs::File;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use undb_terminal::output;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// Version 1 identified its input by a few samples, and counted rows differently.
const FORMAT_VERSION: u32 = 2;

/// What must be the same for an import to go on.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Print {
    pub cluster: String,
    pub table: String,
    /// The checkpoints of earlier releases lack it.
    #[serde(default)]
    pub table_id: Option<u64>,
    pub mapping: String,
}

/// The end of a row in the input.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Position {
    /// The number of decoded bytes up to here.
    pub offset: u64,
    /// A hash of all rows up to here, and of how they were read.
    pub digest: u64,
}

impl Position {
    /// Adds a row, or the signature of a file, to the digest.
    pub fn include(&mut self, line: u64, text: &[u8]) {
        self.digest = xxh3_64_with_seed(text, self.digest ^ line);
    }
}

/// The first `rows` rows are written, rejected or expired.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Checkpoint {
    pub format_version: u32,
    pub print: Print,
    /// An import resumes only if reading these rows again gives the same [`Position::digest`].
    #[serde(default)]
    pub digest: u64,
    pub offset: u64,
    pub rows: u64,
    pub rejected: u64,
    #[serde(default)]
    pub expired: u64,
    /// Length of the file of rejected rows; what is behind belongs to an attempt that is repeated.
    pub rejected_bytes: u64,
}

impl Checkpoint {
    /// Returns the number of rows that were written.
    pub fn imported(&self) -> u64 {
        self.rows.saturating_sub(self.rejected).saturating_sub(self.expired)
    }

    /// The checkpoint at `path`, if there is one that can be resumed; refuses that of another table or mapping.
    /// `elsewhere` tells the user how to choose another path.
    pub fn load(path: &Path, print: &Print, elsewhere: &str) -> Outcome<Option<Self>> {
        let text = match File::open(path).and_then(|file| io::read_to_string(io::Read::take(file, 16 << 20)))
        {
            Ok(text) => text,
            Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(e) => return Err(Failure::file(path, &e)),
        };
        if text.is_empty() {
            return Ok(None);
        }
        let refuse = |why: String| {
            let how = format!("use --restart to start over, or use {elsewhere}");
            Err(Failure::new(FailureKind::Invalid, format!("checkpoint {}: {why}; {how}", path.display())))
        };
        let found: Self = match serde_json::from_str(&text) {
            Ok(found) => found,
            Err(e) => return refuse(format!("cannot be read: {e}")),
        };
        if found.format_version > FORMAT_VERSION {
            return refuse(format!(
                "has format version {}, but this build uses {FORMAT_VERSION}",
                found.format_version
            ));
        }
        // Nothing was done: the next attempt may be another one, as after a slip in the name of a column.
        if found.rows == 0 {
            return Ok(None);
        }
        let is_older = found.format_version < FORMAT_VERSION;
        if (&found.print.cluster, &found.print.table) != (&print.cluster, &print.table)
            || (!is_older && found.print.mapping != print.mapping)
        {
            return refuse("belongs to another cluster, table or mapping of columns".into());
        }
        if is_older {
            output::note(format_args!(
                "{} is from an earlier release; starting from the first row",
                path.display()
            ));
            return Ok(None);
        }
        if found.print.table_id.is_some_and(|id| Some(id) != print.table_id) {
            output::note(format_args!(
                "table {} was deleted and created again after {} was written; starting from the first row",
                print.table,
                path.display()
            ));
            return Ok(None);
        }
        Ok(Some(found))
    }

    /// Writes it beside itself and renames, so that a crash leaves the old or the new one.
    pub fn save(&mut self, path: &Path, print: &Print) -> io::Result<()> {
        self.format_version = FORMAT_VERSION;
        self.print = print.clone();
        let temporary = temporary(path);
        let mut file = File::create(&temporary)?;
        file.write_all(&serde_json::to_vec_pretty(self)?)?;
        file.sync_data()?;
        std::fs::rename(temporary, path)
    }
}

/// The file through which the checkpoint at `path` is replaced.
pub fn temporary(path: &Path) -> PathBuf {
    super::beside(path, ".new")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn print() -> Print {
        Print { cluster: "c".into(), table: "t".into(), table_id: Some(1), mapping: "m".into() }
    }

    #[test]
    fn a_checkpoint_is_found_again_and_refused_for_anything_else() {
        let dir = tempfile::tempdir().expect("temp dir");
        let path = dir.path().join("a.csv.undb-checkpoint");
        assert_eq!(Checkpoint::load(&path, &print(), "").expect("none"), None);
        let mut checkpoint = Checkpoint { offset: 12, rows: 1, digest: u64::MAX, ..Checkpoint::default() };
        checkpoint.save(&path, &print()).expect("save");
        assert_eq!(Checkpoint::load(&path, &print(), "").expect("found"), Some(checkpoint));

        let other = Print { table: "u".into(), ..print() };
        assert!(Checkpoint::load(&path, &other, "").is_err());
        assert!(Checkpoint::load(&path, &Print { mapping: "n".into(), ..print() }, "").is_err());
        Checkpoint::default().save(&path, &print()).expect("save");
        assert_eq!(Checkpoint::load(&path, &other, "").expect("nothing was done"), None);
    }

    #[test]
    fn a_checkpoint_of_format_1_starts_over() {
        let file = tempfile::NamedTempFile::new().expect("temp file");
        let released = r#"{"format_version": 1, "sample": 7, "offset": 12, "lines": 2, "rows": 1, "rejected": 0,
            "print": {"cluster": "c", "table": "t", "mapping": "Csv key=id sort_key= value=(row) delimiter=44"},
            "rejected_bytes": 0}"#;
        std::fs::write(file.path(), released).expect("write");
        assert_eq!(Checkpoint::load(file.path(), &print(), "").expect("accepted"), None);
    }
}
