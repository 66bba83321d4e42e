//! Helpers for messages that users read.

/// A count and its noun: `1 row`, `2 rows`. The noun must form its plural with `s`.
pub fn counted(count: impl std::fmt::Display, noun: &str) -> String {
    let count = count.to_string();
    if count == "1" { format!("1 {noun}") } else { format!("{count} {noun}s") }
}
