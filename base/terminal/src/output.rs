//! Writes notes to stderr, and escapes the terminal control sequences that text from users and servers can contain.

use std::borrow::Cow;
use std::io::Write;

/// Escapes what a terminal would interpret, except for line feeds and tabs. JSON keeps its meaning: the characters that it
/// can contain unescaped become `\uXXXX`.
pub fn printable(bytes: &[u8]) -> Cow<'_, str> {
    let is_bidi_control = |c: char| matches!(c, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
    let is_unsafe = |c: char| (c.is_control() && c != '\n' && c != '\t') || is_bidi_control(c);
    if let Ok(text) = std::str::from_utf8(bytes)
        && !text.contains(is_unsafe)
    {
        return text.into();
    }
    let mut out = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        for c in chunk.valid().chars() {
            match c {
                c if !is_unsafe(c) => out.push(c),
                '\r' => out.push_str("\\r"),
                ..' ' => out.push_str(&format!("\\x{:02x}", u32::from(c))),
                _ => out.push_str(&format!("\\u{:04x}", u32::from(c))),
            }
        }
        chunk.invalid().iter().for_each(|byte| out.push_str(&format!("\\x{byte:02x}")));
    }
    out.into()
}

/// Writes one line to stderr, for a person beside the output. What is written there can get lost: the command goes
/// on where `eprintln!` would panic.
pub fn note(text: impl std::fmt::Display) {
    let _nobody_reads_it = writeln!(std::io::stderr(), "{}", printable(text.to_string().as_bytes()));
}
