//! Removes the differences that editors and tools add to a YAML text. Line numbers do not change.

/// The text with LF line endings, without byte order marks, and with directives such as `%YAML 1.2` as comments. Files
/// that were concatenated have their byte order marks and directives in the middle.
pub fn normalize_yaml(text: &str) -> String {
    let mut normalized = String::with_capacity(text.len());
    for line in text.replace("\r\n", "\n").replace('\r', "\n").split_inclusive('\n') {
        let line = line.trim_start_matches('\u{feff}');
        if line.starts_with("%YAML ") || line.starts_with("%TAG ") {
            normalized.push('#');
        }
        normalized.push_str(line);
    }
    normalized
}
