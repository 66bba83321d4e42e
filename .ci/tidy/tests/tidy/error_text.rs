//! Code decides by an error's type or code, because its text can change and can contain a user's words.

use super::{code, product_lines, product_sources};

/// The functions that must read a text, each with the reason.
const READERS: [(&str, &str); 18] = [
    ("base/runtime/src/config/mod.rs: is_unknown_field", "serde has no error kinds"),
    ("base/spec/src/advice.rs: advised", "serde has no error kinds; it only selects a hint"),
    ("base/spec/src/advice.rs: missing", "serde names a missing field only in its text"),
    ("base/spec/src/parse.rs: problem", "serde has no error kinds; it only selects a hint"),
    ("base/spec/src/wording.rs: rewritten", "it rewords serde's message"),
    ("base/spec/src/wording.rs: yaml_cause", "it rewords serde's message"),
    (
        "control-plane/server/src/control/describe.rs: short_words",
        "the first word of a condition is its code",
    ),
    (
        "control-plane/server/src/meta/cold/postgres.rs: explain",
        "PgBouncer names the parameter only in its text",
    ),
    ("data-plane/engine/src/tree/sled_tree/open.rs: is_locked", "sled gives this error no kind"),
    ("operator/src/admission.rs: fits_without", "Kubernetes gives a quota's amounts only in its text"),
    ("operator/src/router/group.rs: keep", "the first word of a status reason is its code"),
    ("operator/src/store_cluster/quota.rs: parse", "Kubernetes gives a quota's amounts only in its text"),
    ("operator/src/table/status.rs: split", "the first word of a status reason is its code"),
    (
        "router/backup/src/place.rs: failed",
        "most errors of object_store have one kind; it only selects a hint",
    ),
    ("router/backup/src/place.rs: is_bad_request", "object_store gives this status no kind"),
    (
        "router/graph/cypher/src/syntax/mod.rs: misspelling",
        "the parser has one code for all unexpected tokens",
    ),
    ("undb/src/command/link/add.rs: is_unlisted", "released links give this refusal no code of its own"),
    ("undb/src/exit.rs: has_own_advice", "it only keeps a hint from being repeated"),
];

/// Returns true if a line searches an error's text for a literal or a constant. It knows such a text only by its usual names.
fn searches_error_text(line: &str) -> bool {
    const TEXTS: [&str; 12] = [
        "to_string()",
        "message()",
        "message",
        "error",
        "error.0",
        "why",
        "reason",
        "cause",
        "said",
        "fault",
        "words",
        "condition",
    ];
    [".contains(", ".starts_with(", ".ends_with(", ".strip_prefix(", ".split_once("].iter().any(|search| {
        line.match_indices(search).any(|(at, _)| {
            let argument = line[at + search.len()..].split(')').next().unwrap_or_default();
            let name = argument.rsplit("::").next().unwrap_or_default();
            let is_constant = !name.is_empty() && name.chars().all(|c| c.is_ascii_uppercase() || c == '_');
            (argument.starts_with('"') || is_constant) && TEXTS.iter().any(|text| line[..at].ends_with(text))
        })
    })
}

#[test]
fn only_the_listed_functions_search_the_text_of_an_error() {
    let mut found = Vec::new();
    for (file, source) in product_sources() {
        let mut function = "";
        for line in product_lines(&source).into_iter().map(code) {
            if let Some((_, rest)) = line.split_once("fn ") {
                function = rest.split(['(', '<']).next().unwrap_or_default();
            }
            if searches_error_text(line) {
                found.push(format!("{}: {function}", file.display()));
            }
        }
    }
    found.sort();
    found.dedup();
    let listed = READERS.map(|(function, _)| function);
    assert_eq!(found, listed, "match a type or a code; if there is only text, add the function to READERS");
}
