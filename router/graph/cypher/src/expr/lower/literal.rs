//! Literals. The parser leaves numbers as they were written.

use open_cypher::ast::{IntegerLiteral, IntegerRadix, Literal, LiteralKind};

use crate::error::{Error, Result};
use crate::expr::Expr;
use crate::value::Value;

pub fn lower(literal: &Literal) -> Result<Expr> {
    Ok(Expr::constant(match &literal.kind {
        LiteralKind::Null => Value::Null,
        LiteralKind::Boolean(truth) => (*truth).into(),
        LiteralKind::Integer(written) => integer(written, 1)?,
        LiteralKind::Float(written) => float(&written.text)?,
        LiteralKind::String(text) => text.value.as_str().into(),
        _ => return Err(Error::unsupported("this literal")),
    }))
}

/// The sign is needed here: the least integer is none without it.
pub fn integer(written: &IntegerLiteral, sign: i128) -> Result<Value> {
    let text = written.text.replace('_', "").to_ascii_lowercase();
    let magnitude = match written.radix {
        IntegerRadix::Hexadecimal => i128::from_str_radix(text.trim_start_matches("0x"), 16),
        IntegerRadix::Octal => i128::from_str_radix(text.trim_start_matches("0o"), 8),
        _ => text.parse(),
    };
    let number = magnitude.ok().and_then(|magnitude| i64::try_from(sign * magnitude).ok());
    number.map(Value::Int).ok_or_else(|| {
        Error::syntax("IntegerOverflow", "this integer does not fit 64 bits; write it as a float or a string")
    })
}

fn float(written: &str) -> Result<Value> {
    let text = written.replace('_', "");
    match text.parse::<f64>().or_else(|_| text.trim_end_matches(['f', 'F', 'd', 'D']).parse()) {
        Ok(number) if number.is_infinite() && text.contains(|letter: char| letter.is_ascii_digit()) => Err(
            Error::syntax("FloatingPointOverflow", "this float does not fit 64 bits; write it as a string"),
        ),
        Ok(number) => Ok(number.into()),
        Err(_) => {
            Err(Error::syntax("InvalidNumberLiteral", "this is not a valid number; write it as 1.5 or 1.5e3"))
        }
    }
}
