//! `CALL { }` and FOREACH, which the parser does not know. Their bodies are cut out and parsed as queries of their own.

use open_cypher::{Keyword, Span, Token, TokenKind};
use undb_graph_model::Name;

use super::{
    Branch, Piece, Source, closes, closing, cut, may_be_keyword, missing, opens, starts_clause, unexpected,
};
use crate::Result;

/// One or more clauses of a query. The spans of nested clauses count from the start of the whole text.
pub enum Section<'t> {
    Clauses(Piece<'t>),
    Call(Subcall<'t>),
    Foreach(Foreach<'t>),
}

pub struct Subcall<'t> {
    pub span: Span,
    pub is_optional: bool,
    pub imports: Imports,
    pub branches: Vec<Branch<'t>>,
}

/// The outer variables that a subquery sees.
pub enum Imports {
    /// `CALL { WITH a ... }`
    ByWith,
    /// `CALL (*) { ... }`
    All,
    /// `CALL (a, b) { ... }`
    Named(Vec<Name>),
}

pub struct Foreach<'t> {
    pub span: Span,
    /// The variable and the list, as an UNWIND clause.
    pub head: Piece<'t>,
    pub body: Vec<Section<'t>>,
}

impl<'t> Section<'t> {
    /// A branch is never empty, so every section has a piece.
    pub fn first_piece(&self) -> &Piece<'t> {
        match self {
            Section::Clauses(piece) => piece,
            Section::Call(call) => call.branches[0].sections[0].first_piece(),
            Section::Foreach(foreach) => &foreach.head,
        }
    }
}

impl<'t> Source<'t> {
    pub(super) fn sections(&mut self, tokens: &[Token]) -> Result<Vec<Section<'t>>> {
        let (mut sections, mut start, mut at, mut depth) = (Vec::new(), 0, 0, 0usize);
        while let Some(token) = tokens.get(at) {
            let may_start = depth == 0 && (at == 0 || may_be_keyword(tokens[at - 1].kind));
            if let Some(open) = may_start.then(|| self.body_start(&tokens[at..])).flatten() {
                self.pieces(&tokens[start..at], &mut sections)?;
                let unclosed = || unexpected("this bracket is not closed").at(tokens[at + open].span);
                start = closing(tokens, at + open).ok_or_else(unclosed)? + 1;
                sections.push(self.nested(&tokens[at..start], open)?);
                if tokens.get(start).is_some_and(|next| next.kind == TokenKind::Keyword(Keyword::In)) {
                    let advice = "send one statement for each batch, for example with LIMIT or UNWIND $rows";
                    return Err(missing::instead("CALL { } IN TRANSACTIONS", advice).at(tokens[start].span));
                }
                at = start;
                continue;
            }
            depth = (depth + usize::from(opens(token.kind))).saturating_sub(usize::from(closes(token.kind)));
            at += 1;
        }
        self.pieces(&tokens[start..], &mut sections)?;
        Ok(sections)
    }

    fn pieces(&mut self, tokens: &[Token], sections: &mut Vec<Section<'t>>) -> Result<()> {
        for tokens in cut(tokens, starts_clause).into_iter().filter(|tokens| !tokens.is_empty()) {
            sections.push(Section::Clauses(Piece::parse(self, tokens, ["", ""])?));
        }
        Ok(())
    }

    /// If `tokens` start with a nested clause, returns the position of the bracket that opens its body.
    fn body_start(&self, tokens: &[Token]) -> Option<usize> {
        let kind = |at: usize| tokens.get(at).map(|token| token.kind);
        if self.is_word(&tokens[0], "FOREACH") {
            let has_head = kind(1)? == TokenKind::LeftParen && kind(3)? == TokenKind::Keyword(Keyword::In);
            return has_head.then_some(1);
        }
        let call = usize::from(kind(0)? == TokenKind::Keyword(Keyword::Optional));
        if kind(call)? != TokenKind::Keyword(Keyword::Call) {
            return None;
        }
        let open =
            if kind(call + 1)? == TokenKind::LeftParen { closing(tokens, call + 1)? + 1 } else { call + 1 };
        // `call {.name}`, `call {name: 1}` and `call {name}` are map projections of a variable named `call`.
        let is_projection = kind(open + 1) == Some(TokenKind::Dot)
            || matches!(kind(open + 2), Some(TokenKind::Colon | TokenKind::Comma | TokenKind::RightBrace));
        (kind(open)? == TokenKind::LeftBrace && !is_projection).then_some(open)
    }

    fn nested(&mut self, tokens: &[Token], open: usize) -> Result<Section<'t>> {
        let (span, inner) = (tokens[0].span, &tokens[open + 1..tokens.len() - 1]);
        let (opener, closer) = (tokens[open].kind, tokens[tokens.len() - 1]);
        let is_call = opener == TokenKind::LeftBrace;
        if closer.kind != if is_call { TokenKind::RightBrace } else { TokenKind::RightParen } {
            return Err(unexpected("this bracket does not match the one that it closes").at(closer.span));
        }
        self.depth += 1;
        super::check_depth(self.depth).map_err(|error| error.at(span))?;
        let section = if is_call {
            let is_optional = tokens[0].kind == TokenKind::Keyword(Keyword::Optional);
            let imports = self.imports(&tokens[1 + usize::from(is_optional)..open])?;
            let branches = self.branches(inner).map_err(|error| error.at(span))?;
            Section::Call(Subcall { span, is_optional, imports, branches })
        } else {
            Section::Foreach(self.foreach(inner, span)?)
        };
        self.depth -= 1;
        Ok(section)
    }

    /// `tokens` are the scope clause with its parentheses, or nothing.
    fn imports(&self, tokens: &[Token]) -> Result<Imports> {
        let inner = match tokens {
            [_, only, _] if only.kind == TokenKind::Star => return Ok(Imports::All),
            [_, _] => return Ok(Imports::Named(Vec::new())),
            [_, inner @ .., _] => inner,
            _ => return Ok(Imports::ByWith),
        };
        let names = inner.split(|token| token.kind == TokenKind::Comma).map(|item| match item {
            [only] => self.name(only),
            _ => None,
        });
        let wrong = || unexpected("list the variables to import, as in CALL (a, b) { }").at(tokens[0].span);
        names.collect::<Option<_>>().map(Imports::Named).ok_or_else(wrong)
    }

    fn name(&self, token: &Token) -> Option<Name> {
        let text = token.text(self.text)?;
        match token.kind {
            TokenKind::Identifier | TokenKind::Keyword(_) => Some(text.into()),
            TokenKind::EscapedIdentifier => {
                Some(text.strip_prefix('`')?.strip_suffix('`')?.replace("``", "`").into())
            }
            _ => None,
        }
    }

    /// `tokens` are `variable IN list | clauses`.
    fn foreach(&mut self, tokens: &[Token], span: Span) -> Result<Foreach<'t>> {
        let wrong = || unexpected("write FOREACH (variable IN list | clauses that write)").at(span);
        let list = *cut(tokens, |_, token| token == TokenKind::Pipe).first().ok_or_else(wrong)?;
        let body = tokens
            .get(list.len() + 1..)
            .filter(|body| !body.is_empty() && list.len() > 2)
            .ok_or_else(wrong)?;
        let variable = self.name(&list[0]).ok_or_else(wrong)?;
        let alias = format!(" AS `{}`", variable.replace('`', "``"));
        let head = Piece::parse(self, &list[2..], ["UNWIND ", &alias])?;
        Ok(Foreach { span, head, body: self.sections(body)? })
    }
}
