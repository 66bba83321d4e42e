//! Lists and maps, and the expressions that go through a list.

use open_cypher::ast::{self, MapProjectionItemKind, QuantifiedPredicateKind};

use super::{Lowering, Within, name_of};
use crate::error::{Error, Result};
use crate::expr::function::SLICE;
use crate::expr::{Each, Expr, Op, Quantifier, Slot, Type};
use crate::value::Value;

impl Lowering<'_> {
    pub(super) fn list(&mut self, items: &[ast::Expr]) -> Result<Expr> {
        let items = self.all(items)?;
        let of = Type::common(items.iter().map(|item| item.of)).list();
        Ok(match constants(&items) {
            Some(values) => Expr::new(Op::Constant(Value::list(values)?), of),
            None => Expr::new(Op::List(items), of),
        })
    }

    pub(super) fn map(&mut self, entries: &[ast::MapEntry]) -> Result<Expr> {
        let keys = entries.iter().map(|entry| name_of(&entry.key));
        let values = self.all(entries.iter().map(|entry| &entry.value))?;
        Ok(match constants(&values) {
            Some(values) => Expr::constant(Value::map(keys.zip(values).collect())?),
            None => Expr::new(Op::Map(keys.zip(values).collect()), Type::Map),
        })
    }

    pub(super) fn projection(&mut self, projection: &ast::MapProjection) -> Result<Expr> {
        let base =
            self.typed(&projection.base, &[Type::Vertex, Type::Edge, Type::Map], "a map projection")?;
        let (mut entries, mut takes_all) = (Vec::new(), false);
        for item in &projection.items {
            let (key, value) = match &item.kind {
                MapProjectionItemKind::AllProperties => {
                    takes_all = true;
                    continue;
                }
                MapProjectionItemKind::Property(key) => (key, None),
                // As an expression, so that the scope may know it as a key of a group.
                MapProjectionItemKind::Variable(name) => {
                    (name, Some(self.expr(&ast::Node::new(ast::ExprKind::Variable(name.clone()), name.span))))
                }
                MapProjectionItemKind::Entry(entry) => (&entry.key, Some(self.expr(&entry.value))),
                _ => return Err(Error::unsupported("this part of a map projection")),
            };
            entries.push((name_of(key), value.transpose()?));
        }
        Ok(Expr::new(Op::Projection { base: Box::new(base), takes_all, entries }, Type::Map))
    }

    pub(super) fn slice(&mut self, list: &ast::Expr, bounds: [&Option<Box<ast::Expr>>; 2]) -> Result<Expr> {
        let mut arguments = self.all([list])?;
        for (bound, open) in bounds.into_iter().zip([0, i64::MAX]) {
            arguments.push(bound.as_ref().map_or(Ok(Expr::constant(open.into())), |bound| self.expr(bound))?);
        }
        SLICE.applied(arguments)
    }

    pub(super) fn comprehension(&mut self, written: &ast::ListComprehension) -> Result<Expr> {
        let mut filter = None;
        let each = self.each(&written.variable, &written.list, |this, item| {
            filter = written.predicate.as_ref().map(|test| this.condition(test).map(Box::new)).transpose()?;
            written.projection.as_ref().map_or(Ok(item), |body| this.expr(body))
        })?;
        let of = each.body.of.list();
        Ok(Expr::new(Op::Comprehension { each, filter }, of))
    }

    pub(super) fn quantified(&mut self, written: &ast::QuantifiedPredicate) -> Result<Expr> {
        let how_many = match written.kind.kind {
            QuantifiedPredicateKind::All => Quantifier::All,
            QuantifiedPredicateKind::Any => Quantifier::Any,
            QuantifiedPredicateKind::None => Quantifier::None,
            QuantifiedPredicateKind::Single => Quantifier::Single,
            _ => return Err(Error::unsupported("this quantifier")),
        };
        let each =
            self.each(&written.variable, &written.list, |this, _| this.condition(&written.predicate))?;
        Ok(Expr::new(Op::Quantified { each, how_many }, Type::Bool))
    }

    pub(super) fn reduce(&mut self, written: &ast::ReduceExpression) -> Result<Expr> {
        let (initial, mut sum): (_, Slot) = (Box::new(self.expr(&written.initial)?), 0);
        let each = self.each(&written.variable, &written.list, |this, _| {
            sum = this.scope.bind(&written.accumulator.kind.text, Type::Any);
            let body = this.expr(&written.expression);
            this.scope.unbind();
            body
        })?;
        Ok(Expr::new(Op::Reduce { each, sum, initial }, Type::Any))
    }

    /// `body` gets the variable as an expression.
    fn each(
        &mut self,
        variable: &ast::Name,
        list: &ast::Expr,
        body: impl FnOnce(&mut Self, Expr) -> Result<Expr>,
    ) -> Result<Each> {
        let list = Box::new(self.typed(list, &[Type::LIST], "IN")?);
        let slot = self.scope.bind(&variable.kind.text, list.of.item());
        let outside = std::mem::replace(&mut self.within, Within::Loop);
        let body = body(self, Expr::slot(slot, list.of.item()));
        self.within = outside;
        self.scope.unbind();
        Ok(Each { slot, list, body: Box::new(body?) })
    }
}

fn constants(exprs: &[Expr]) -> Option<Vec<Value>> {
    exprs
        .iter()
        .map(|expr| if let Op::Constant(value) = &expr.op { Some(value.clone()) } else { None })
        .collect()
}
