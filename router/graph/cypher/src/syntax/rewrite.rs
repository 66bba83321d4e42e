//! Rewrites syntax that the parser lacks or misreads into syntax that it accepts.
//!
//! A rewrite only inserts text, or replaces a token with text of the same length, so positions can be mapped back.

use std::collections::BTreeMap;

use open_cypher::ast::{self, ExprKind};
use open_cypher::{Keyword, Token, TokenKind};

use super::cost::is_relationship;
use super::{Source, closes, closing, may_be_keyword, opens, starts_bare_pattern};

/// The name of the variable or function that rewrites insert. The variable is the operand in `CASE x WHEN > 1`.
pub const PLACEHOLDER: &str = "\u{0}";

/// What changes around one token.
#[derive(Default)]
pub struct Edit {
    pub before: String,
    /// Replaces the token, and is padded with spaces.
    pub instead: Option<&'static str>,
    pub after: &'static str,
}

struct Rewriter<'a> {
    source: &'a Source<'a>,
    tokens: &'a [Token],
    /// By the position of the token.
    edits: BTreeMap<usize, Edit>,
}

/// What is known about the tokens inside one pair of brackets.
#[derive(Default)]
struct Level {
    open: usize,
    /// The tokens are the pattern of a MATCH clause.
    is_in_match: bool,
    /// The positions of the property map and of WHERE, if the brackets are those of a node or relationship.
    map_at: Option<usize>,
    where_at: Option<usize>,
    has_pipe: bool,
    /// A node of the current pattern in an expression has switched the parser to pattern mode.
    is_switched: bool,
}

pub fn edits(source: &Source<'_>, tokens: &[Token]) -> BTreeMap<usize, Edit> {
    let mut rewriter = Rewriter { source, tokens, edits: BTreeMap::new() };
    rewriter.nodes();
    let mut has_case = false;
    for (at, token) in tokens.iter().enumerate() {
        match token.kind {
            TokenKind::Keyword(Keyword::Case) => has_case = true,
            TokenKind::Keyword(Keyword::When) | TokenKind::Comma if has_case => rewriter.case_test(at + 1),
            TokenKind::Keyword(Keyword::Trim) => _ = rewriter.trim(at),
            TokenKind::RightParen if !rewriter.edits.contains_key(&(at + 1)) => rewriter.hints(at + 1),
            _ => {}
        }
    }
    rewriter.edits
}

/// The property map and the WHERE condition of a node or relationship, as they were before [`Rewriter::wrap`].
pub fn map_and_condition<'q>(
    map: &'q Option<Box<ast::Expr>>,
    condition: &'q Option<Box<ast::Expr>>,
) -> (Option<&'q ast::Expr>, Option<&'q ast::Expr>) {
    if let Some(ExprKind::Property { expression, .. }) = condition.as_ref().map(|it| &it.kind)
        && let ExprKind::Function(call) = &expression.kind
        && call.name.parts.iter().all(|part| part.kind.text == PLACEHOLDER)
    {
        let map = call.arguments.first().filter(|it| matches!(it.kind, ExprKind::Map(_)));
        return (map, call.arguments.get(1));
    }
    (map.as_deref(), condition.as_deref())
}

/// Whether a test of CASE was written without its left operand.
pub fn lacks_operand(mut test: &ast::Expr) -> bool {
    while let ExprKind::Binary { left: first, .. } | ExprKind::Is { expression: first, .. } = &test.kind {
        test = first;
    }
    is_placeholder(test)
}

fn is_placeholder(expr: &ast::Expr) -> bool {
    matches!(&expr.kind, ExprKind::Variable(name) if name.kind.text == PLACEHOLDER)
}

impl Rewriter<'_> {
    fn kind(&self, at: usize) -> Option<TokenKind> {
        self.tokens.get(at).map(|token| token.kind)
    }

    fn is_word(&self, at: usize, word: &str) -> bool {
        self.tokens.get(at).is_some_and(|token| self.source.is_word(token, word))
    }

    /// Whether the neighbours of a keyword show that it is a name here.
    fn is_name(&self, at: usize) -> bool {
        use TokenKind::{Colon, Comma, Dot, Equal, LeftBrace, LeftParen, RightParen};
        at > 0 && !may_be_keyword(self.tokens[at - 1].kind)
            || matches!(self.kind(at + 1), Some(Colon | Comma | Dot | Equal | RightParen))
            || at > 0 && (self.kind(at - 1), self.kind(at + 1)) == (Some(LeftParen), Some(LeftBrace))
    }

    fn edit(&mut self, at: usize) -> &mut Edit {
        self.edits.entry(at).or_default()
    }

    /// The parser decides whether `:Label` and `(a)-->(b)` belong to a pattern or to an expression by searching backwards
    /// for a keyword or `|`, also inside earlier nodes. So a node that contains WHERE or `|` gets a marker that ends with
    /// the word `match`. In an expression, the last node then gets a marker that ends with `where`, to switch back.
    fn nodes(&mut self) {
        use Keyword::{Call, Create, Delete, Match, Merge, Remove, Return, Set, Unwind, Where, With};
        let (mut level, mut outer) = (Level::default(), Vec::new());
        for at in 0..self.tokens.len() {
            level.is_in_match |= starts_bare_pattern(self.tokens, at);
            match self.tokens[at].kind {
                kind if opens(kind) => {
                    if kind == TokenKind::LeftBrace && level.where_at.is_none() {
                        level.map_at.get_or_insert(at);
                    }
                    // The parentheses of shortestPath() and of a parenthesized path contain a pattern.
                    let is_in_match = level.is_in_match && kind == TokenKind::LeftParen;
                    let inner = Level { open: at, is_in_match, ..Level::default() };
                    outer.push(std::mem::replace(&mut level, inner));
                }
                kind if closes(kind) => {
                    let Some(parent) = outer.pop() else { continue };
                    let inner = std::mem::replace(&mut level, parent);
                    if kind == TokenKind::RightParen {
                        level.has_pipe |= inner.has_pipe;
                        self.mark_node(&inner, at, &mut level);
                    } else if inner.map_at.and(inner.where_at).is_some()
                        && is_relationship(self.tokens, inner.open)
                    {
                        self.wrap(&inner, at, "where");
                    }
                }
                TokenKind::Pipe => level.has_pipe = true,
                TokenKind::Keyword(word) if !self.is_name(at) => {
                    level.where_at = level.where_at.or((word == Where).then_some(at));
                    let ends_pattern =
                        [Call, Create, Delete, Merge, Remove, Return, Set, Unwind, Where, With];
                    level.is_in_match = word == Match || level.is_in_match && !ends_pattern.contains(&word);
                }
                _ => {}
            }
        }
    }

    fn mark_node(&mut self, node: &Level, close: usize, around: &mut Level) {
        use TokenKind::{Colon, LeftArrow, LeftBrace, LeftBracket, Less, Minus, RightArrow};
        let starts_filler = |at| {
            matches!(
                self.kind(at),
                Some(Colon | LeftBrace | TokenKind::Keyword(Keyword::Where | Keyword::Is))
            )
        };
        let is_node = starts_filler(node.open + 1) || starts_filler(node.open + 2);
        let is_misread = is_node
            && self.kind(node.open + 1) != Some(TokenKind::LeftParen)
            && (node.where_at.is_some() || node.has_pipe);
        let is_continued = matches!(
            (self.kind(close + 1), self.kind(close + 2)),
            (Some(Minus | LeftArrow), Some(Minus | RightArrow | LeftBracket)) | (Some(Less), Some(Minus))
        );
        let key = match (is_misread, is_continued || around.is_in_match) {
            (true, true) => Some("match"),
            (false, false) if around.is_switched => Some("where"),
            _ => None,
        };
        around.is_switched = is_continued && !around.is_in_match && (is_misread || around.is_switched);
        let has_both = is_misread && node.map_at.is_some() && node.where_at.is_some();
        if let Some(key) = key.or(has_both.then_some("where")) {
            self.wrap(node, close, key);
        }
    }

    /// Turns `(n {k: 1} WHERE c)` into `(n WHERE PLACEHOLDER({k: 1}, (c)).key)`. The map and the condition are optional. This
    /// also serves an element that has both, which the parser does not accept.
    fn wrap(&mut self, element: &Level, close: usize, key: &str) {
        let start = element.map_at.or(element.where_at).unwrap_or(close);
        let map = if element.map_at.is_some() { "" } else { "0" };
        self.edit(start).before = format!(" WHERE `{PLACEHOLDER}`({map}");
        if let Some(at) = element.where_at {
            // Between braces, the parser would take `, n:Label` for an entry of a map.
            self.edit(at).instead = Some(", (");
            self.edit(close).before.push(')');
        }
        self.edit(close).before += &format!(").{key}");
    }

    /// Gives a test such as `WHEN > 1` or `WHEN IS NULL` a left operand.
    fn case_test(&mut self, at: usize) {
        use Keyword::{Ends, Is, Not, Null, Starts, With};
        use TokenKind::{Equal, Greater, GreaterEqual, Less, LessEqual, NotEqual, RegexMatch};
        let lacks_operand = match (self.kind(at), self.kind(at + 1)) {
            (Some(TokenKind::Keyword(first)), Some(TokenKind::Keyword(second))) => {
                matches!((first, second), (Is, Null | Not) | (Starts | Ends, With))
            }
            (Some(first), _) => {
                matches!(first, Equal | NotEqual | Less | LessEqual | Greater | GreaterEqual | RegexMatch)
            }
            _ => false,
        };
        // `when` is a keyword only after an operand. Elsewhere it names a property or a variable.
        if lacks_operand && self.ends_operand(at - 2) {
            self.edit(at).before = format!(" `{PLACEHOLDER}` ");
        }
    }

    /// Whether an expression can end with this token.
    fn ends_operand(&self, at: usize) -> bool {
        use Keyword::{And, Case, Else, Not, Or, Then, When, Where, Xor};
        match self.tokens[at].kind {
            TokenKind::Keyword(word) => ![And, Case, Else, Not, Or, Then, When, Where, Xor].contains(&word),
            kind => closes(kind) || super::is_operand(kind),
        }
    }

    /// Turns `trim(LEADING 'x' FROM text)` into the call `` `trim from`('LEADING', 'x', text) ``.
    fn trim(&mut self, at: usize) -> Option<()> {
        let is_call = self.kind(at + 1)? == TokenKind::LeftParen;
        let close = is_call.then(|| closing(self.tokens, at + 1))??;
        let mut from = at + 2;
        while !(self.is_word(from, "FROM") && may_be_keyword(self.tokens[from - 1].kind) && from + 1 < close)
        {
            from = if opens(self.tokens[from].kind) { closing(self.tokens, from)? + 1 } else { from + 1 };
            if from >= close {
                return None;
            }
        }
        // In `trim(from + 'x')`, it is a variable.
        if matches!(
            self.kind(from + 1)?,
            TokenKind::Dot | TokenKind::Plus | TokenKind::DoublePipe | TokenKind::LeftBracket
        ) {
            return None;
        }
        let first = at + 2;
        if ["BOTH", "LEADING", "TRAILING"].iter().any(|side| self.is_word(first, side)) {
            let side = self.edit(first);
            (side.before, side.after) = ("'".to_owned(), if first + 1 == from { "'" } else { "'," });
        } else {
            self.edit(at + 1).after = if first == from { "'BOTH'" } else { "'BOTH'," };
        }
        self.edit(from).instead = Some(",");
        let name = self.edit(at);
        name.before.push('`');
        name.after = " from`";
        Some(())
    }

    /// Removes planner hints, which never change a result.
    fn hints(&mut self, mut at: usize) {
        while let Some(end) = self.hint_end(at).filter(|end| *end <= self.tokens.len()) {
            (at..end).for_each(|at| self.edit(at).instead = Some(""));
            at = end;
        }
    }

    fn hint_end(&self, at: usize) -> Option<usize> {
        if !self.is_word(at, "USING") {
            return None;
        }
        if self.is_word(at + 1, "JOIN") && self.is_word(at + 2, "ON") {
            return (at + 4..).step_by(2).find(|end| self.kind(*end) != Some(TokenKind::Comma));
        }
        let colon = (at + 3..at + 6).find(|colon| self.kind(*colon) == Some(TokenKind::Colon))?;
        if self.is_word(at + 1, "SCAN") {
            return Some(colon + 2);
        }
        let is_index = self.is_word(at + 1, "INDEX") || self.is_word(at + 2, "INDEX");
        let has_properties = is_index && self.kind(colon + 2)? == TokenKind::LeftParen;
        Some(has_properties.then(|| closing(self.tokens, colon + 2))?? + 1)
    }
}
