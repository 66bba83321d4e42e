//! Arbitrary bytes as visible text, and back.

/// Keeps printable text, doubles each backslash, and writes every other byte as `\xNN`. That includes the characters
/// that are invisible or reorder text.
pub(in crate::web) fn escape(bytes: &[u8]) -> String {
    let is_hidden = |c: char| {
        c.is_control()
            || matches!(c, '\u{61c}' | '\u{200b}'..='\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2060}'..='\u{2069}' | '\u{feff}')
    };
    let hex = |byte: &u8| format!("\\x{byte:02x}");
    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        for c in chunk.valid().chars() {
            match c {
                '\\' => text.push_str("\\\\"),
                c if is_hidden(c) => text.extend(c.encode_utf8(&mut [0; 4]).as_bytes().iter().map(hex)),
                c => text.push(c),
            }
        }
        text.extend(chunk.invalid().iter().map(hex));
    }
    text
}

/// Reverses [`escape`]. Returns `None` if a backslash begins neither `\\` nor `\xNN`.
pub(in crate::web) fn unescape(text: &str) -> Option<Vec<u8>> {
    let (mut bytes, mut input) = (Vec::with_capacity(text.len()), text.bytes());
    let digit = |byte: Option<u8>| char::from(byte?).to_digit(16);
    while let Some(byte) = input.next() {
        bytes.push(match byte {
            b'\\' => match input.next()? {
                b'\\' => b'\\',
                b'x' => (digit(input.next())? * 16 + digit(input.next())?) as u8,
                _ => return None,
            },
            other => other,
        });
    }
    Some(bytes)
}
