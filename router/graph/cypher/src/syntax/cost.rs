//! What parsing would cost, told from the tokens alone: upper bounds of the depth of the tree, and of the parser's work.

use std::collections::HashSet;

use open_cypher::{Keyword, Token, TokenKind};

use super::{closes, cut, is_operand, opens, starts_clause};
use crate::{Error, Result};

const BRACKETS_MAX: usize = 48;
/// Of operators on the way from the root of a tree to a leaf.
const DEPTH_MAX: usize = 1000;
/// In tokens that the parser reads.
const WORK_MAX: u64 = 1_000_000;
/// To start the parser.
const PIECE_WORK: u64 = 100;

/// The work that a statement has left.
pub struct Allowance(u64);

/// What stands in one pair of brackets, or outside of all.
#[derive(Default)]
struct Group {
    start: usize,
    /// Since the last comma: each may be one more level above `inner`.
    operators: usize,
    inner: usize,
    depth: usize,
    /// A comma within CASE ends no expression.
    has_case: bool,
    pipes: u64,
    has_pattern: bool,
    work: u64,
    /// After an error the parser tries again, taking a keyword for a name: once for each such keyword and neighbours.
    retries: HashSet<[Option<TokenKind>; 3]>,
}

impl Default for Allowance {
    fn default() -> Self {
        Allowance(WORK_MAX)
    }
}

impl Allowance {
    pub fn spend(&mut self, tokens: &[Token]) -> Result<()> {
        let (mut group, mut outer) = (Group::default(), Vec::new());
        for (at, token) in tokens.iter().enumerate() {
            if closes(token.kind)
                && let Some(parent) = outer.pop()
            {
                group = group.close(parent, tokens, at);
                continue;
            }
            group.add(tokens, at);
            if opens(token.kind) {
                outer.push(std::mem::replace(&mut group, Group { start: at, ..Group::default() }));
            }
            if outer.len() > BRACKETS_MAX {
                return Err(too_much(format!("nests more than {BRACKETS_MAX} brackets")));
            }
        }
        while let Some(parent) = outer.pop() {
            group = group.close(parent, tokens, tokens.len());
        }
        if group.depth() > DEPTH_MAX {
            return Err(too_much(format!("chains more than {DEPTH_MAX} operators")));
        }
        // At each of these the parser looks back over the whole piece, which is cheaper than to parse it.
        let looks = tokens.iter().filter(|it| opens(it.kind) || it.kind == TokenKind::Colon).count();
        // A word that may start a clause is tried as the end of the one before it.
        let tries =
            cut(tokens, |_, word| starts_clause(TokenKind::RightParen, word)).len().div_ceil(2) as u64;
        let work = group.retried_work().saturating_mul(tries);
        let work = work.saturating_add(PIECE_WORK + looks as u64 * tokens.len() as u64 / 64);
        self.0 = self.0.checked_sub(work).ok_or_else(|| too_much("is too large or too complex to parse"))?;
        Ok(())
    }
}

impl Group {
    fn add(&mut self, tokens: &[Token], at: usize) {
        self.work = self.work.saturating_add(1);
        match tokens[at].kind {
            TokenKind::Comma if !self.has_case => {
                (self.depth, self.operators, self.inner) = (self.depth(), 0, 0);
                return;
            }
            TokenKind::Comma => return,
            TokenKind::Pipe => self.pipes += 1,
            kind @ TokenKind::Keyword(word) => {
                self.has_case |= word == Keyword::Case;
                self.retries.insert([before(tokens, at), Some(kind), tokens.get(at + 1).map(|it| it.kind)]);
            }
            _ => {}
        }
        self.operators += usize::from(!is_operand(tokens[at].kind));
    }

    /// Patterns in expressions, and their comprehensions, are parsed apart, with retries of their own within each
    /// retry of what is around them; a comprehension once for each of its `|`.
    fn close(mut self, mut parent: Group, tokens: &[Token], end: usize) -> Group {
        let is_dash =
            |kind| matches!(kind, Some(TokenKind::Minus | TokenKind::LeftArrow | TokenKind::RightArrow));
        let is_in_pattern = is_dash(before(tokens, self.start))
            || before(tokens, self.start) == Some(TokenKind::Greater)
                && is_dash(before(tokens, self.start - 1))
            || is_dash(tokens.get(end + 1).map(|it| it.kind))
            || tokens.get(end + 1).is_some_and(|it| it.kind == TokenKind::Less);
        let is_comprehension = self.pipes > 0 && tokens[self.start].kind == TokenKind::LeftBracket;
        parent.inner = parent.inner.max(self.depth());
        parent.has_pattern |= is_in_pattern;
        let work = if is_comprehension && self.has_pattern {
            self.retried_work().saturating_mul(self.pipes)
        } else if is_in_pattern && !self.retries.is_empty() {
            self.retried_work()
        } else {
            parent.retries.extend(self.retries.drain());
            self.work
        };
        parent.work = parent.work.saturating_add(work);
        parent
    }

    fn depth(&self) -> usize {
        self.depth.max(self.operators + self.inner)
    }

    fn retried_work(&self) -> u64 {
        self.work.saturating_mul(1 + self.retries.len() as u64)
    }
}

fn before(tokens: &[Token], at: usize) -> Option<TokenKind> {
    at.checked_sub(1).map(|at| tokens[at].kind)
}

/// Whether the token at `at` is the `[` of `)-[` or `)<-[`.
pub fn is_relationship(tokens: &[Token], at: usize) -> bool {
    tokens[at].kind == TokenKind::LeftBracket
        && matches!(before(tokens, at), Some(TokenKind::Minus | TokenKind::LeftArrow))
        && before(tokens, at - 1) == Some(TokenKind::RightParen)
}

pub fn too_much(what: impl std::fmt::Display) -> Error {
    Error::syntax("QueryTooLarge", format!("the query {what}: split it, or pass values as parameters"))
}
