//! Operators. The parser nests a row of them to the left; rows of `AND`, of `OR` and of comparisons are made flat.

use open_cypher::ast::{self, BinaryOperator, ExprKind, LiteralKind, UnaryOperator};

use super::{Lowering, literal, not};
use crate::error::{Error, Result};
use crate::expr::function::{MINUS, PLUS};
use crate::expr::{Binary, Expr, Op, Type};
use crate::value::Value;

impl Lowering<'_> {
    pub(super) fn unary(&mut self, operator: UnaryOperator, operand: &ast::Expr) -> Result<Expr> {
        match operator {
            UnaryOperator::Not => self.condition(operand).map(not),
            UnaryOperator::Minus => self.negated(operand),
            UnaryOperator::Plus => PLUS.applied(self.all([operand])?),
            _ => Err(Error::unsupported("this operator")),
        }
    }

    fn negated(&mut self, operand: &ast::Expr) -> Result<Expr> {
        if let ExprKind::Literal(ast::Node { kind: LiteralKind::Integer(written), .. }) = &operand.kind {
            return literal::integer(written, -1).map(Expr::constant);
        }
        match self.expr(operand)? {
            Expr { op: Op::Constant(Value::Float(number)), .. } => Ok(Expr::constant((-number).into())),
            other => MINUS.applied(vec![other]),
        }
    }

    pub(super) fn binary(
        &mut self,
        operator: BinaryOperator,
        left: &ast::Expr,
        right: &ast::Expr,
    ) -> Result<Expr> {
        if matches!(operator, BinaryOperator::And | BinaryOperator::Or) {
            return self.junction(operator, left, right);
        }
        match binary_of(operator).ok_or_else(|| Error::unsupported("this operator"))? {
            how if how.is_comparison() && comparison(left).is_some() => self.chain(how, left, right),
            how => self.operation(how, left, right),
        }
    }

    pub(super) fn operation(&mut self, how: Binary, left: &ast::Expr, right: &ast::Expr) -> Result<Expr> {
        let left = self.operand(how, left, Type::Any)?;
        let right = self.operand(how, right, if how == Binary::In { Type::LIST } else { Type::Any })?;
        let of = how.gives(left.of, right.of);
        Ok(Expr::new(Op::Binary(how, Box::new(left), Box::new(right)), of))
    }

    fn operand(&mut self, how: Binary, operand: &ast::Expr, wanted: Type) -> Result<Expr> {
        match how {
            Binary::Xor => self.condition(operand),
            Binary::Subtract | Binary::Multiply | Binary::Divide => {
                self.typed(operand, &[Type::Number, Type::Temporal], how.sign())
            }
            _ => self.typed(operand, &[if how.takes_numbers() { Type::Number } else { wanted }], how.sign()),
        }
    }

    fn junction(&mut self, junctor: BinaryOperator, mut first: &ast::Expr, last: &ast::Expr) -> Result<Expr> {
        let mut later = vec![last];
        while let ExprKind::Binary { left, operator, right } = &first.kind
            && operator.kind == junctor
        {
            later.push(right);
            first = left;
        }
        let (mut parts, is_and) = (Vec::new(), junctor == BinaryOperator::And);
        for part in [first].into_iter().chain(later.into_iter().rev()) {
            match self.condition(part)? {
                Expr { op: Op::And(inner), .. } if is_and => parts.extend(inner),
                part => parts.push(part),
            }
        }
        Ok(Expr::new(if is_and { Op::And(parts) } else { Op::Or(parts) }, Type::Bool))
    }

    fn chain(&mut self, how: Binary, mut first: &ast::Expr, last: &ast::Expr) -> Result<Expr> {
        let (mut hows, mut operands) = (vec![how], vec![last]);
        while let Some((how, left, right)) = comparison(first) {
            hows.push(how);
            operands.push(right);
            first = left;
        }
        operands.push(first);
        hows.reverse();
        Ok(Expr::new(Op::Chain(hows, self.all(operands.into_iter().rev())?), Type::Bool))
    }
}

fn comparison(expr: &ast::Expr) -> Option<(Binary, &ast::Expr, &ast::Expr)> {
    let ExprKind::Binary { left, operator, right } = &expr.kind else { return None };
    binary_of(operator.kind).filter(|how| how.is_comparison()).map(|how| (how, &**left, &**right))
}

fn binary_of(operator: BinaryOperator) -> Option<Binary> {
    Some(match operator {
        BinaryOperator::Xor => Binary::Xor,
        BinaryOperator::Equal => Binary::Equal,
        BinaryOperator::NotEqual => Binary::NotEqual,
        BinaryOperator::Less => Binary::Less,
        BinaryOperator::LessEqual => Binary::LessOrEqual,
        BinaryOperator::Greater => Binary::Greater,
        BinaryOperator::GreaterEqual => Binary::GreaterOrEqual,
        BinaryOperator::RegexMatch => Binary::Matches,
        BinaryOperator::In => Binary::In,
        BinaryOperator::StartsWith => Binary::StartsWith,
        BinaryOperator::EndsWith => Binary::EndsWith,
        BinaryOperator::Contains => Binary::Contains,
        BinaryOperator::Add => Binary::Add,
        BinaryOperator::Subtract => Binary::Subtract,
        BinaryOperator::Multiply => Binary::Multiply,
        BinaryOperator::Divide => Binary::Divide,
        BinaryOperator::Remainder => Binary::Remainder,
        BinaryOperator::Power => Binary::Power,
        BinaryOperator::Concat => Binary::Concat,
        _ => return None,
    })
}
