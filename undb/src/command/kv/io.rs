//! Keys and values in and out: from arguments, files and stdin; as bytes, base64 or JSON.

use crate::bytes_text;
use crate::exit::{Exit, Failure, Outcome};
use bytes::Bytes;
use std::borrow::Cow;
use std::ffi::{OsStr, OsString};
use std::io::{IsTerminal, Read};
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};
use undb_sdk::{ErrorCode, Key, Record, Table, WriteOutcome};
use undb_types::{VALUE_BYTES_MAX, redis_kind};

pub use undb_import::export::record_json;
pub use undb_terminal::bytes_text::duration;

/// Which record, beside the KEY argument.
#[derive(clap::Args, Clone, Debug)]
#[command(next_help_heading = "Key and encoding")]
pub struct KeyFlags {
    /// Second part of the key; records with the same KEY are stored together in sort key order
    #[arg(long, value_name = "SORT")]
    pub sort_key: Option<OsString>,
    /// Read KEY from a file (- for stdin), byte for byte
    #[arg(long, value_name = "FILE")]
    pub key_file: Option<PathBuf>,
    /// Read and print keys and values as base64
    #[arg(long)]
    pub base64: bool,
}

impl KeyFlags {
    /// KEY and VALUE as they were meant: with `--key-file` the only word is the value.
    pub fn words(
        &self,
        key: Option<OsString>,
        value: Option<OsString>,
    ) -> (Option<OsString>, Option<OsString>) {
        if self.key_file.is_some() && value.is_none() { (None, key) } else { (key, value) }
    }

    /// The key of the argument or the file.
    pub fn key(&self, argument: Option<OsString>) -> Outcome<Key> {
        let hash = match (&self.key_file, argument) {
            (Some(path), None) => self.decode(read(path)?, "the key file")?,
            (None, Some(key)) => self.argument(key, "KEY")?,
            (Some(_), Some(_)) => return Err(Failure::usage("give the KEY or --key-file, not both")),
            (None, None) => return Err(Failure::usage("missing key: give KEY or --key-file FILE")),
        };
        let sort = self.sort_key.clone().map(|s| self.argument(s, "--sort-key")).transpose()?;
        Ok(Key::new(hash, sort.unwrap_or_default()))
    }

    /// The bytes of an argument.
    pub fn argument(&self, text: OsString, what: &str) -> Outcome<Bytes> {
        self.decode(text.into_vec(), what)
    }

    fn decode(&self, bytes: Vec<u8>, what: &str) -> Outcome<Bytes> {
        if !self.base64 {
            return Ok(bytes.into());
        }
        let text = String::from_utf8_lossy(&bytes);
        let decoded = bytes_text::from_base64(&text);
        decoded.map(Bytes::from).map_err(|e| Failure::usage(format!("{what}: {e}")))
    }

    /// A value: of the argument, the file, or stdin when the argument is `-` or something is piped in.
    pub fn value(&self, argument: Option<OsString>, file: Option<&Path>) -> Outcome<Bytes> {
        argument.as_deref().map_or(Ok(()), check_value)?;
        let names_stdin = argument.as_deref().is_some_and(|value| value == "-" && !follows_separator(value));
        match (argument, file) {
            (Some(_), Some(_)) => Err(Failure::usage("give the VALUE or --file, not both")),
            (Some(value), None) if !names_stdin => self.argument(value, "VALUE"),
            (None, Some(path)) => self.decode(read(path)?, "the file"),
            (None, None) if std::io::stdin().is_terminal() => {
                Err(Failure::usage("missing value: give VALUE or --file FILE, or pipe the value to stdin"))
            }
            (_, None) => {
                let bytes = read(Path::new("-"))?;
                if bytes.is_empty() {
                    // A forgotten argument in a script must not overwrite a record with nothing.
                    return Err(Failure::usage(
                        "stdin is empty; to store an empty value, pass '' as VALUE, and to store a hyphen, put `--` before it",
                    ));
                }
                self.decode(bytes, "stdin")
            }
        }
    }
}

/// Returns the key under which a record is stored.
///
/// Until a table is converted, proxies and `undb import` store a key with a hash tag under that tag, and the SDK does not. Whichever
/// record exists is used, so that a write never creates a second one. A new record is literal.
pub async fn stored(table: &Table, key: &Key) -> Outcome<Key> {
    super::redis::refuse_field_name(table, key).await?;
    let tagged = undb_redis::stored_key(key.clone());
    if !table.hash_tags() || !key.sort.is_empty() || tagged == *key {
        return Ok(key.clone());
    }
    let exists = async |key: &Key| match table.meta(key).await {
        // A user may have rights on only one of the two keys.
        Err(error) if error.code() == ErrorCode::PermissionDenied => Ok(false),
        found => found.map(|record| record.is_some()),
    };
    Ok(if !exists(key).await? && exists(&tagged).await? { tagged } else { key.clone() })
}

/// Returns the name of the long flag that a word of the command line looks like, unless the word stands after `--`.
pub fn flag_name(word: &OsStr) -> Option<&str> {
    let name = word.to_str()?.strip_prefix("--")?.split('=').next()?;
    let is_name = name.starts_with(|c: char| c.is_ascii_alphabetic())
        && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '-' || c == '_');
    (is_name && !follows_separator(word)).then_some(name)
}

/// Returns true if a word stands after `--` on the command line, which Clap does not report.
fn follows_separator(word: &OsStr) -> bool {
    std::env::args_os().skip_while(|other| other != "--").any(|other| other == word)
}

/// Refuses a VALUE that is probably a mistyped flag, such as `--tll` or `-ttl`. Values such as `-5` and `-abc` are data.
fn check_value(value: &OsStr) -> Outcome<()> {
    let is_own_flag = |name: &str| {
        let kv = <super::Args as clap::Args>::augment_args(clap::Command::new("kv"));
        let writers = kv.get_subcommands().filter(|command| matches!(command.get_name(), "put" | "cas"));
        writers.flat_map(clap::Command::get_arguments).any(|flag| flag.get_long() == Some(name))
    };
    let after_one_hyphen = value.to_str().and_then(|text| text.strip_prefix('-')?.split('=').next());
    if flag_name(value).is_some() || (after_one_hyphen.is_some_and(is_own_flag) && !follows_separator(value))
    {
        return Err(Failure::usage(format!(
            "unknown flag `{}`; see --help. To store this text as the value, put `--` before it",
            value.to_string_lossy().split('=').next().unwrap_or_default()
        )));
    }
    Ok(())
}

/// A whole file, or stdin. Input that is too large for any key or value, even in base64, is refused without reading it all.
pub fn read(path: &Path) -> Outcome<Vec<u8>> {
    let (mut bytes, bytes_max) = (Vec::new(), 2 * VALUE_BYTES_MAX as u64);
    let result = if path.as_os_str() == "-" {
        crate::stdin::open().take(bytes_max + 1).read_to_end(&mut bytes)
    } else {
        std::fs::File::open(path).and_then(|f| f.take(bytes_max + 1).read_to_end(&mut bytes))
    };
    if result.map_err(|e| Failure::file(path, &e))? as u64 > bytes_max {
        let limit = bytes_text::size(VALUE_BYTES_MAX as u64);
        return Err(Failure::invalid(format!("the input is too large; a value can have at most {limit}")));
    }
    Ok(bytes)
}

/// Returns what people are shown as a record's value. The top record of a Redis collection holds only its encoding.
pub fn plain_value(record: &Record) -> Cow<'_, [u8]> {
    match redis_kind::type_name(record.kind) {
        Some(name) => format!("({name})").into_bytes().into(),
        None => record.value[..].into(),
    }
}

/// Returns what people are shown as a record's sort key. That of a hash field is `01 | generation u64 | field name`.
pub fn plain_sort_key<'a>(key: &'a Key, record: &Record) -> &'a [u8] {
    match &key.sort[..] {
        [1, _, _, _, _, _, _, _, _, name @ ..] if record.kind == redis_kind::FIELD => name,
        stored => stored,
    }
}

/// The failure for a key that is not there: one line on stderr, exit 1.
pub fn absent(key: &Key) -> Failure {
    Failure::new(Exit::Absent, format!("no record at key `{}`", shown(key)))
}

/// A key for a message, cut to a line.
pub fn shown(key: &Key) -> String {
    bytes_text::shown_key(&key.hash, &key.sort)
}

/// A write that a condition may have stopped.
pub fn applied(key: &Key, outcome: WriteOutcome) -> Outcome<undb_sdk::Change> {
    match outcome {
        WriteOutcome::Applied(changes) => Ok(changes.into_iter().next().unwrap_or_default()),
        WriteOutcome::ConditionFailed { current, .. } => {
            let found = match current {
                Some(record) => format!(
                    "the record has version {} and {} bytes",
                    record.version,
                    record.value_len.max(u32::try_from(record.value.len()).unwrap_or(u32::MAX))
                ),
                None => "there is no record".into(),
            };
            Err(Failure::new(
                Exit::Condition,
                format!("condition not met at `{}`: {found}; nothing was changed", shown(key)),
            ))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_endless_value_is_refused() {
        assert_eq!(read(Path::new("/dev/zero")).map(drop).expect_err("too large").exit, Exit::Invalid);
    }

    #[test]
    fn bytes_that_are_no_text_become_base64_in_json() {
        let key = Key::new("k", "");
        let record = Record { value: Bytes::from_static(b"\xff\x00"), version: 7, ..Record::default() };
        assert_eq!(
            record_json(&key, &record, true).to_string(),
            r#"{"key":"k","value_base64":"/wA=","version":7}"#
        );
    }
}
