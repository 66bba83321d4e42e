//! Rewrites the errors of the YAML and TOML libraries in the terms of the file, without Rust's type names.

use crate::advice::advised;

const TOO_LARGE: &str =
    "the document is too large, or its aliases expand to too much; split it into documents with `---`";

/// The start of a library's message, and the whole message that replaces it.
const MESSAGES: [(&str, &str); 23] = [
    ("invalid boolean", "expected true or false"),
    ("invalid floating point", "expected a number"),
    ("non-finite float", "expected a finite number; put text in quotes"),
    ("cannot deserialize null", "the value is missing; write one, in quotes if it is the text `null`"),
    ("unknown variant `~`", "the value is missing; write one, or remove the field"),
    ("cannot deserialize tagged scalar", "expected text; remove the `!` tag"),
    ("externally tagged enum", "expected a single word"),
    ("expected string scalar", "expected a single value; put text that begins with `{` or `[` in quotes"),
    ("expected sequence start", "expected a list, such as [a, b]"),
    ("multiple YAML documents", "there is more than one YAML document here; keep one"),
    ("budget breached: Depth", "values are nested more than 64 levels deep; check the brackets"),
    ("recursion limit", "values are nested too deeply; check the brackets"),
    ("budget breached", TOO_LARGE),
    ("alias replay", TOO_LARGE),
    ("alias expansion", TOO_LARGE),
    ("recursive references", "an alias refers to the value that contains it; remove the alias"),
    ("YAML merge value", "`<<` must be followed by an alias of fields, such as `<<: *defaults`"),
    ("simple key expected", "expected `name: value`, with a space after the `:`"),
    (
        "while parsing a block collection",
        "expected a list item; start each with `- `, and indent them equally",
    ),
    ("while parsing a quoted scalar, found unknown escape", BACKSLASH),
    ("missing escaped value", BACKSLASH),
    ("string values must be quoted", "expected a value; put text in quotes"),
    ("carriage return must be followed", "the line ends with CR alone; save the file with LF or CR LF"),
];
const BACKSLASH: &str = "unknown escape after a backslash; write `\\\\`, or put the text in single quotes";

/// Terms of the YAML grammar inside a message, and their replacements.
const TERMS: [(&str, &str); 5] = [
    ("expected mapping start", "expected an object"),
    ("did not find expected <document start>", "unexpected text after the end of the object"),
    ("mapping values are not allowed in this context", "unexpected `:`"),
    ("quoted scalar", "quoted text"),
    ("plain scalar", "unquoted text"),
];

/// The cause of a YAML error, without its position.
pub fn yaml_cause(error: &serde_yaml::Error) -> String {
    let words = library_message(error);
    if words.starts_with("unknown field") || words.starts_with("missing field") {
        return words;
    }
    rewritten(&words).unwrap_or_else(|| {
        TERMS.iter().fold(advised(&words), |text, (term, plain)| text.replace(term, plain))
    })
}

/// The cause of a TOML error, given the library's message.
pub fn toml_cause(message: &str) -> String {
    rewritten(message).unwrap_or_else(|| message.to_owned())
}

/// The first line of the library's message, without the position.
pub(crate) fn library_message(error: &serde_yaml::Error) -> String {
    let text = error.without_snippet().to_string();
    let line = text.lines().next().unwrap_or_default();
    let without_place = line.split(" at line ").next().unwrap_or(line);
    without_place.trim_start_matches("error: ").to_owned()
}

fn rewritten(words: &str) -> Option<String> {
    if let Some((_, message)) = MESSAGES.iter().find(|(start, _)| words.starts_with(start)) {
        return Some((*message).to_owned());
    }
    if let Some(tag) = words.strip_prefix("unsupported tag ") {
        return Some(format!(
            "the YAML tag {} is not supported; write the value without a tag, and in quotes if it begins with `!`",
            excerpt(tag, 40)
        ));
    }
    if let Some((value, known)) =
        words.strip_prefix("unknown variant ").and_then(|rest| rest.rsplit_once(", expected "))
    {
        return Some(format!("{value} is not a valid value; use {known}"));
    }
    let mismatch = words.strip_prefix("invalid type: ").or_else(|| words.strip_prefix("invalid value: "));
    if let Some((found, expected)) = mismatch.and_then(|rest| rest.split_once(", expected ")) {
        let found = match found {
            "sequence" => "a list".into(),
            "map" => "a section".into(),
            "unit value" => "no value".into(),
            other => other.replacen("string ", "the text ", 1).replacen("floating point ", "the number ", 1),
        };
        return Some(format!("expected {}, but found {found}", type_name(expected).unwrap_or(expected)));
    }
    Some(format!("expected {}", type_name(words.strip_prefix("invalid ")?)?))
}

fn type_name(rust: &str) -> Option<&'static str> {
    Some(match rust {
        "u8" => "a whole number from 0 to 255",
        "u16" => "a whole number from 0 to 65535",
        "u32" => "a whole number from 0 to 4294967295",
        "u64" | "u128" | "usize" => "a whole number that is not negative",
        "i8" | "i16" | "i32" | "i64" | "i128" | "isize" => "a whole number",
        "f32" | "f64" => "a number",
        "a boolean" => "true or false",
        "a string" | "path string" => "text in quotes",
        "a sequence" => "a list in [ ]",
        _ if rust == "a map" || rust.starts_with("struct ") => "a section with fields",
        _ if rust.starts_with("a nonzero ") => "a whole number above 0",
        _ => return None,
    })
}

/// Finds what copying from a web page or a chat leaves in a YAML or TOML text. Parsers report it as another error, often
/// on another line.
pub fn paste_hint(text: &str, first_line: usize) -> Option<String> {
    text.lines().zip(first_line..).find_map(|(line, number)| {
        let code = line.split(['#', '"', '\'']).next().unwrap_or_default();
        if code.starts_with("```") {
            return Some(format!("line {number} is a Markdown code fence; remove it"));
        }
        let (name, value) = code.split_once([':', '=']).unwrap_or((code, ""));
        let is_misplaced = name.contains('\u{a0}') || value.trim_start_matches(' ').starts_with('\u{a0}');
        is_misplaced
            .then(|| format!("line {number} has a no-break space (U+00A0); replace it with a plain space"))
    })
}

/// The start of a user's text for a message, with control characters escaped.
pub(crate) fn excerpt(text: &str, chars_max: usize) -> String {
    let escaped = |c: char| if c.is_control() { c.escape_default().to_string() } else { c.to_string() };
    text.chars().take(chars_max).map(escaped).collect()
}
