//! Configuration files: TOML, every unknown field refused, errors with file, line and column. Values
//! may name environment variables (`expand`).
//!
//! On Kubernetes the operator writes the file, and may be newer than the image that reads it: there
//! `UNDB_UNKNOWN_SETTINGS=ignore` lets a process start without the settings that it does not know, and say so.

mod expand;

use crate::RuntimeError;
use serde::de::DeserializeOwned;
use std::ops::Range;
use std::path::Path;

/// What `UNDB_UNKNOWN_SETTINGS` says where a program wrote the file.
const IGNORE: &str = "ignore";

/// Reads a configuration file. The type decides that unknown fields are refused
/// (`#[serde(deny_unknown_fields)]`); each server's does.
pub fn load<T: DeserializeOwned>(path: impl AsRef<Path>) -> Result<T, RuntimeError> {
    let path = path.as_ref();
    if !std::env::var("UNDB_UNKNOWN_SETTINGS").is_ok_and(|value| value == IGNORE) {
        return parse(&read(path)?, path);
    }
    load_known(path, |setting, _line| {
        tracing::warn!(setting, "ignoring a setting that this version does not recognize");
        let message = "ignores a setting that its version does not recognize; its log names the setting";
        crate::Concerns::warn_until_restart("unknown setting", message);
    })
}

/// Reads a configuration file without the settings that this build does not know. `unknown` gets the name and the line of each.
pub fn load_known<T: DeserializeOwned>(
    path: &Path,
    unknown: impl FnMut(&str, usize),
) -> Result<T, RuntimeError> {
    parse_known(read(path)?, path, unknown)
}

/// Returns the text of a file, with its environment variables expanded.
fn read(path: &Path) -> Result<String, RuntimeError> {
    let text = std::fs::read_to_string(path).map_err(|source| RuntimeError::Read {
        what: "the configuration",
        path: path.into(),
        source,
    })?;
    expand::expand(&text, |name| std::env::var(name).ok()).map_err(|refused| {
        let (line, column) = line_and_column(&text, refused.offset);
        RuntimeError::Config { path: path.into(), line, column, message: refused.message }
    })
}

/// Serde gives this error no kind, so only its text identifies it.
fn is_unknown_field(error: &toml::de::Error) -> bool {
    error.message().starts_with("unknown field")
}

/// Without what this build does not know. Each round takes one setting out, so it ends.
fn parse_known<T: DeserializeOwned>(
    mut text: String,
    path: &Path,
    mut unknown: impl FnMut(&str, usize),
) -> Result<T, RuntimeError> {
    loop {
        let Err(error) = toml::from_str::<T>(&text) else { break };
        let Some(name) = error.span().filter(|_| is_unknown_field(&error)) else { break };
        let Some(setting) = setting_at(&text, name.start) else { break };
        unknown(&text[name.clone()], line_and_column(&text, name.start).0);
        // The line breaks stay, so that later settings keep their line numbers.
        let blank: String = text[setting.clone()].matches('\n').collect();
        text.replace_range(setting, &blank);
    }
    parse(&text, path)
}

/// The whole setting that begins on the line of `offset`: a line, or a table with all that is in it.
fn setting_at(text: &str, offset: usize) -> Option<Range<usize>> {
    let start = text.get(..offset)?.rfind('\n').map_or(0, |at| at + 1);
    let line = text[start..].find('\n').map_or(text.len(), |at| start + at + 1);
    if !text[start..].trim_start().starts_with('[') {
        return Some(start..line);
    }
    Some(start..text[line..].find("\n[").map_or(text.len(), |at| line + at + 1))
}

/// The same for text that is already in memory; `path` only names it in errors.
pub fn parse<T: DeserializeOwned>(text: &str, path: impl AsRef<Path>) -> Result<T, RuntimeError> {
    toml::from_str(text).map_err(|error| {
        let (line, column) = line_and_column(text, error.span().map_or(0, |span| span.start));
        let message = error.message().replace('\n', "; ");
        RuntimeError::Config { path: path.as_ref().into(), line, column, message }
    })
}

fn line_and_column(text: &str, offset: usize) -> (usize, usize) {
    let before = text.get(..offset).unwrap_or(text);
    let line = before.matches('\n').count() + 1;
    let column = before.rsplit('\n').next().map_or(0, |tail| tail.chars().count()) + 1;
    (line, column)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, serde::Deserialize, PartialEq)]
    #[serde(deny_unknown_fields)]
    struct Sample {
        listen: String,
        #[serde(default)]
        stores: u32,
    }

    #[test]
    fn a_file_that_fits_is_read() {
        let sample: Sample = parse("listen = \"a:1\"\nstores = 3\n", "x.toml").expect("fits");
        assert_eq!(sample, Sample { listen: "a:1".into(), stores: 3 });
    }

    #[test]
    fn an_unknown_field_is_named_with_its_line() {
        let error = parse::<Sample>("listen = \"a:1\"\n\n  lisen = 2\n", "x.toml").expect_err("unknown");
        let text = error.to_string();
        assert!(text.starts_with("x.toml:3:3: unknown field `lisen`"), "{text}");
        assert!(text.contains("next:"), "{text}");
    }

    #[derive(Debug, serde::Deserialize, PartialEq)]
    #[serde(deny_unknown_fields)]
    struct Nested {
        listen: String,
        log: Sample,
    }

    #[test]
    fn settings_of_a_newer_operator_are_left_out_where_that_is_asked_for() {
        let text = "newer = [1, 2]\nlisten = \"a:1\"\n\n[log]\nlisten = \"b:1\"\nfuture = true\n\n[admission]\n\
                    bytes = 7\n\n[admission.more]\nx = 1\n";
        assert!(parse::<Nested>(text, "x.toml").is_err(), "a person's slip is an error");
        let mut unknown = Vec::new();
        let note = |name: &str, line| unknown.push(format!("{line} {name}"));
        let known = parse_known::<Nested>(text.into(), Path::new("x.toml"), note).expect("the rest fits");
        assert!(["1 newer", "6 future"].iter().all(|it| unknown.contains(&it.to_string())), "{unknown:?}");
        let log = Sample { listen: "b:1".into(), stores: 0 };
        assert_eq!(known, Nested { listen: "a:1".into(), log });
        let wrong = "listen = 5\nnewer = 1\n";
        assert!(
            parse_known::<Sample>(wrong.into(), Path::new("x.toml"), |_, _| ()).is_err(),
            "a wrong value stays one"
        );
    }

    #[test]
    fn broken_toml_is_named_with_its_line() {
        let text = parse::<Sample>("listen = \"a\nstores = 1", "x.toml").expect_err("broken").to_string();
        assert!(text.starts_with("x.toml:1:"), "{text}");
    }

    #[test]
    fn a_variable_that_is_not_set_is_named_with_its_line() {
        let dir = tempfile::tempdir().expect("temp dir");
        let path = dir.path().join("x.toml");
        std::fs::write(&path, "# one\nlisten = \"${UNDB_TEST_NOT_SET}:1\"\n").expect("write");
        let text = load::<Sample>(&path).expect_err("not set").to_string();
        assert!(
            text.contains("x.toml:2:11: the environment variable UNDB_TEST_NOT_SET is not set"),
            "{text}"
        );
        std::fs::write(&path, "listen = \"$${A}:1\"\n").expect("write");
        assert_eq!(load::<Sample>(&path).expect("a literal").listen, "${A}:1");
    }

    #[test]
    fn a_missing_file_is_named() {
        let text = load::<Sample>("/nowhere/x.toml").expect_err("missing").to_string();
        assert!(text.contains("/nowhere/x.toml") && text.contains("check the path"), "{text}");
    }
}
