//! The expressions that go through a list: comprehensions, quantifiers and `reduce`.

use std::ops::ControlFlow::{self, Break, Continue};

use super::{Flow, Halt, Run};
use crate::error::{Error, Kind};
use crate::expr::{Each, Expr, Quantifier, Slot};
use crate::value::{List, VALUE_BYTES, Value};

impl Run<'_> {
    pub(super) fn comprehension(&mut self, each: &Each, filter: Option<&Expr>) -> Flow<Value> {
        let Some(items) = self.items(each)? else { return Ok(Value::Null) };
        let mut kept = Vec::new();
        self.each(each.slot, &items, &mut |run| {
            let mark = run.meter.mark();
            let passes = filter.map_or(Ok(Some(true)), |filter| run.truth(filter))? == Some(true);
            run.meter.keep_only(mark, 0);
            if passes {
                let value = run.value(&each.body)?;
                run.meter.keep_only(mark, value.weight());
                run.meter.make(VALUE_BYTES)?;
                kept.push(value);
            }
            Ok(Continue(()))
        })?;
        kept.shrink_to_fit();
        Ok(Value::list(kept)?)
    }

    pub(super) fn quantified(&mut self, each: &Each, how_many: Quantifier) -> Flow<Value> {
        let Some(items) = self.items(each)? else { return Ok(Value::Null) };
        // `all` is `none` of the opposite.
        let (sought, enough) =
            (how_many != Quantifier::All, if how_many == Quantifier::Single { 2 } else { 1 });
        let (mut found, mut is_unknown, mark) = (0, false, self.meter.mark());
        self.each(each.slot, &items, &mut |run| {
            match run.truth(&each.body)? {
                Some(truth) => found += usize::from(truth == sought),
                None => is_unknown = true,
            }
            run.meter.keep_only(mark, 0);
            Ok(if found == enough { Break(()) } else { Continue(()) })
        })?;
        Ok(match how_many {
            _ if is_unknown && found < enough => Value::Null,
            Quantifier::All | Quantifier::None => (found == 0).into(),
            Quantifier::Any | Quantifier::Single => (found == 1).into(),
        })
    }

    pub(super) fn reduce(&mut self, each: &Each, sum: Slot, initial: &Expr) -> Flow<Value> {
        let initial = self.value(initial)?;
        let Some(items) = self.items(each)? else { return Ok(Value::Null) };
        let (place, mark) = (self.own.len(), self.meter.mark());
        self.own.push((sum, initial));
        let outcome = self.each(each.slot, &items, &mut |run| {
            let value = run.value(&each.body)?;
            run.meter.keep_only(mark, value.weight());
            run.own[place].1 = value;
            Ok(Continue(()))
        });
        let sum = self.own.pop().map(|(_, sum)| sum);
        outcome.map(|()| sum.into())
    }

    fn items(&mut self, each: &Each) -> Flow<Option<List>> {
        match self.value(&each.list)? {
            Value::List(items) => Ok(Some(items)),
            Value::Null => Ok(None),
            other => Err(Error::wrong_type(format!("IN takes a list, not {}", other.type_name())).into()),
        }
    }

    fn each(
        &mut self,
        slot: Slot,
        items: &[Value],
        turn: &mut dyn FnMut(&mut Self) -> Flow<ControlFlow<()>>,
    ) -> Flow<()> {
        let mut waits = false;
        for item in items {
            let mark = self.meter.mark();
            self.own.push((slot, item.clone()));
            let outcome = turn(self);
            self.own.pop();
            match outcome {
                Ok(Continue(())) => {}
                Ok(Break(())) => break,
                // The turns after one that waits are guesses: this one might not have been reached, or not so.
                Err(Halt::Failed(error)) if waits && !matches!(error.kind, Kind::Graph(_)) => break,
                Err(Halt::Failed(error)) => return Err(error.into()),
                Err(Halt::Waiting) => {
                    self.meter.keep_only(mark, 0);
                    waits = true;
                }
            }
        }
        if waits { Err(Halt::Waiting) } else { Ok(()) }
    }
}
