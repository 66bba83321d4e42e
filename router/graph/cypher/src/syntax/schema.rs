//! Statements about indexes, in Neo4j's words. openCypher has none.

use open_cypher::{Token, TokenKind};
use undb_graph_model::Name;

use super::{missing, unexpected};
use crate::Result;

const NO_CONSTRAINT: &str = "CREATE INDEX FOR (n:Label) ON (n.property) makes MERGE fast, but does not \
                             prevent two concurrent writers from creating the same node";

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Schema {
    /// `CREATE INDEX [name] [IF NOT EXISTS] FOR (n:Label) ON (n.property)`
    CreateIndex {
        name: Option<Name>,
        label: Name,
        property: Name,
        if_not_exists: bool,
    },
    /// `DROP INDEX name [IF EXISTS]`
    DropIndex {
        name: Name,
        if_exists: bool,
    },
    ShowIndexes,
    /// `CALL undb.repair()`
    Repair,
}

/// `None`: it is no statement about the schema.
pub fn parse(text: &str, tokens: &[Token]) -> Option<Result<Schema>> {
    let mut words = Words { text, tokens };
    // `CREATE index = (a)-[:T]->(b)` names a path.
    if tokens.get(2).is_some_and(|token| token.kind == TokenKind::Equal) {
        return None;
    }
    let (schema, form) = if words.eat("CREATE INDEX") || words.eat("CREATE RANGE INDEX") {
        let form = "CREATE INDEX [name] [IF NOT EXISTS] FOR (n:Label) ON (n.property), with one label and one property";
        (words.create(), form)
    } else if words.eat("DROP INDEX") {
        let drop = words.name().map(|name| Schema::DropIndex { name, if_exists: words.eat("IF EXISTS") });
        (drop, "DROP INDEX name [IF EXISTS]")
    } else if words.eat("SHOW INDEXES") || words.eat("SHOW INDEX") || words.eat("SHOW ALL INDEXES") {
        (Some(Schema::ShowIndexes), "SHOW INDEXES, and nothing after it")
    } else if words.eat("CALL undb . repair") {
        (words.eat("( )").then_some(Schema::Repair), "CALL undb.repair(), and nothing after it")
    } else if words.eat("CREATE CONSTRAINT") || words.eat("DROP CONSTRAINT") || words.eat("SHOW CONSTRAINTS")
    {
        return Some(Err(missing::instead("a constraint", NO_CONSTRAINT)));
    } else {
        return None;
    };
    let span = words.tokens.first().or(tokens.last())?.span;
    Some(
        schema
            .filter(|_| words.tokens.is_empty())
            .ok_or_else(|| unexpected(format!("write {form}")).at(span)),
    )
}

struct Words<'t> {
    text: &'t str,
    tokens: &'t [Token],
}

impl Words<'_> {
    fn create(&mut self) -> Option<Schema> {
        let is_unnamed = self.sees("FOR (") || self.sees("IF NOT");
        let name = if is_unnamed { None } else { Some(self.name()?) };
        let if_not_exists = self.eat("IF NOT EXISTS");
        let variable = self.name_after("FOR (")?;
        let label = self.name_after(":")?;
        let owner = self.name_after(") ON (")?;
        let property = self.name_after(".")?;
        (owner == variable && self.eat(")")).then_some(Schema::CreateIndex {
            name,
            label,
            property,
            if_not_exists,
        })
    }

    fn sees(&self, words: &str) -> bool {
        let text = |at: usize| self.tokens.get(at).and_then(|token| token.text(self.text));
        words
            .split(' ')
            .enumerate()
            .all(|(at, word)| text(at).is_some_and(|it| it.eq_ignore_ascii_case(word)))
    }

    fn eat(&mut self, words: &str) -> bool {
        let is_seen = self.sees(words);
        if is_seen {
            self.tokens = &self.tokens[words.split(' ').count()..];
        }
        is_seen
    }

    fn name_after(&mut self, words: &str) -> Option<Name> {
        self.eat(words).then(|| self.name())?
    }

    fn name(&mut self) -> Option<Name> {
        let (token, rest) = self.tokens.split_first()?;
        let text = token.text(self.text)?;
        let name = match token.kind {
            TokenKind::Identifier | TokenKind::Keyword(_) => text.into(),
            TokenKind::EscapedIdentifier => {
                text.strip_prefix('`')?.strip_suffix('`')?.replace("``", "`").into()
            }
            _ => return None,
        };
        self.tokens = rest;
        Some(name)
    }
}
