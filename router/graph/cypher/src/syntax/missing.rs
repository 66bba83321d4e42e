//! What Neo4j has and the parser does not know: it is refused by its name, with what to do instead.

use crate::{Error, Kind};

const ONLY_EQUALITY: &str = "there is only CREATE INDEX FOR (n:Label) ON (n.property)";
const DYNAMIC: &str =
    "write the name in the query, or test it with `$label IN labels(n)` or `type(r) = $type`";
const TABLES: &str =
    "a database is a table in UNDB: create one with `undb apply`, and select it in the driver";

/// The words that begin it, its name, and the advice.
const MISSING: &[(&str, &str, &str)] = &[
    ("LOAD CSV", "LOAD CSV", "use `undb import graph`, or UNWIND $rows"),
    ("CALL {", "CALL { } in an expression", "move it before the clause that has the expression"),
    ("CALL (", "CALL { } in an expression", "move it before the clause that has the expression"),
    ("OPTIONAL CALL", "OPTIONAL CALL of a procedure", "call the procedure inside OPTIONAL CALL { }"),
    ("$ (", "a dynamic label or type", DYNAMIC),
    (": $all (", "a dynamic label or type", DYNAMIC),
    (": $any (", "a dynamic label or type", DYNAMIC),
    ("IS ::", "IS :: TYPE", "use toIntegerOrNull() and similar functions"),
    ("USE", "USE", TABLES),
    ("CREATE DATABASE", "CREATE DATABASE", TABLES),
    ("DROP DATABASE", "DROP DATABASE", TABLES),
    ("SHOW DATABASES", "SHOW DATABASES", "`undb get tables` lists the tables"),
    ("SHOW", "this SHOW", "there are only SHOW INDEXES and SHOW CONSTRAINTS"),
    ("CREATE TEXT INDEX", "a text index", ONLY_EQUALITY),
    ("CREATE FULLTEXT INDEX", "a full-text index", ONLY_EQUALITY),
    ("CREATE VECTOR INDEX", "a vector index", ONLY_EQUALITY),
    ("CREATE POINT INDEX", "a point index", ONLY_EQUALITY),
    ("CREATE LOOKUP INDEX", "a lookup index", "labels always have one"),
    ("CREATE OR REPLACE", "CREATE OR REPLACE", TABLES),
];

pub fn instead(what: &str, advice: &str) -> Error {
    Error::new(
        Kind::Unsupported,
        "Unsupported",
        format!("{what} is not supported: {advice} (docs/reference/cypher.md)"),
    )
}

/// If the word at `at`, where the parser gave up, is a part of one or follows it.
pub fn at(words: &[&str], at: usize) -> Option<Error> {
    let is_there = |phrase: &str| {
        let phrase: Vec<&str> = phrase.split(' ').collect();
        // A lone word further on is rather a variable.
        let starts = if phrase.len() == 1 && at > 0 { 0..0 } else { at.saturating_sub(phrase.len())..at + 1 };
        starts
            .filter_map(|start| words.get(start..start + phrase.len()))
            .any(|words| words.iter().zip(&phrase).all(|(word, wanted)| word.eq_ignore_ascii_case(wanted)))
    };
    MISSING.iter().find(|(phrase, ..)| is_there(phrase)).map(|(_, what, advice)| instead(what, advice))
}
