//! Text that users or the cluster have written: names, keys and messages.

use crate::web::params::encoded;
use maud::{Markup, html};
use undb_proto::v1;
use undb_types::{Partitioning, decode_key};

const MESSAGE_CHARS_MAX: usize = 500;

/// Shortens text to `chars_max` characters by removing its middle, because keys often differ only at the end.
/// Control characters, including those that reorder text, are replaced.
pub(in crate::web) fn clip(text: &str, chars_max: usize) -> String {
    let is_hidden =
        |c: char| c.is_control() || matches!(c, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
    let chars = || text.chars().map(|c| if is_hidden(c) { char::REPLACEMENT_CHARACTER } else { c });
    let (count, head) = (text.chars().count(), chars_max / 2);
    if count <= chars_max {
        return chars().collect();
    }
    chars().take(head).chain(['…']).chain(chars().skip(count - (chars_max - head - 1))).collect()
}

/// Renders a message, with the parts between backticks as code.
pub(in crate::web) fn message(text: &str) -> Markup {
    let text = clip(text, MESSAGE_CHARS_MAX);
    html! {
        @for (at, part) in text.split('`').enumerate() {
            @if at % 2 == 1 { code { (part) } } @else { (part) }
        }
    }
}

/// Renders a message of cluster control, with a link if it begins with the store or shard that it is about.
pub(in crate::web) fn linked_message(text: &str) -> Markup {
    let subject = ["store", "shard"].into_iter().find_map(|kind| {
        let rest = text.strip_prefix(kind)?.strip_prefix(' ')?;
        let digits = rest.bytes().take_while(u8::is_ascii_digit).count();
        Some((kind, rest[..digits].parse::<u64>().ok()?, &rest[digits..]))
    });
    match subject {
        Some((kind, id, rest)) => {
            html! { a href={ "/" (kind) "s/" (id) } { (kind) " " (id) } (message(rest)) }
        }
        None => message(text),
    }
}

pub(in crate::web) fn table_link(name: &str) -> Markup {
    html! { a href={ "/tables/" (encoded(name)) } { (clip(name, 64)) } }
}

pub(in crate::web) fn shard_link(shard_id: u64, table: &str) -> Markup {
    html! { a href={ "/shards/" (shard_id) "?table=" (encoded(table)) } { (shard_id) } }
}

/// Only administrators may open a StoreCluster, so other viewers get its name without a link.
pub(in crate::web) fn store_cluster_link(name: &str, is_administrator: bool) -> Markup {
    html! {
        @if is_administrator { a href={ "/storeclusters/" (encoded(name)) } { (clip(name, 64)) } }
        @else { (clip(name, 64)) }
    }
}

pub(in crate::web) fn store_link(store_id: u64, is_administrator: bool) -> Markup {
    html! { @if is_administrator { a href={ "/stores/" (store_id) } { (store_id) } } @else { (store_id) } }
}

/// Formats the encoded bound of a shard as `undb get shards` does: its key, or `#` and the hash in a hash table.
pub(in crate::web) fn bound(partitioning: v1::Partitioning, bound: &[u8]) -> String {
    if let (v1::Partitioning::Hash, Some(hash)) = (partitioning, bound.first_chunk()) {
        return format!("#{:016x}", u64::from_be_bytes(*hash));
    }
    let key = decode_key(Partitioning::Range, bound);
    key.as_ref().map_or(bound, |(hash_key, _)| hash_key).escape_ascii().to_string()
}

/// Renders a key range. An empty bound is the start or the end of the table.
pub(in crate::web) fn key_range(start: &str, end: &str, chars_max: usize) -> Markup {
    let side = |key: &str, unbounded: &str| {
        html! { @if key.is_empty() { span.muted { (unbounded) } } @else { code { (clip(key, chars_max)) } } }
    };
    html! { (side(start, "start")) span.muted { " to " } (side(end, "end")) }
}

/// Quotes a name for a shell command that the viewer may copy.
pub(in crate::web) fn shell_word(name: &str) -> String {
    match name.bytes().all(|b| b.is_ascii_alphanumeric() || b"-_.".contains(&b)) {
        true => name.to_owned(),
        false => format!("'{}'", name.replace('\'', r"'\''")),
    }
}
