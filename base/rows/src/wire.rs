//! Plans on their way to a store. Both directions have the same bounds, so what a store would refuse is not sent.
//!
//! ```text
//! plans    01, plan*
//! plan     kind, names of columns, has_head, 00 | 01 filter, wanted, 00 | 01 seed, count, source*
//! summary  02, kind, names of columns, 00 | 01 filter, hash prefix, 00 | 01 (sort key, 00 | 01 filter), goal
//! goal     00 count (00 | 01..04 name)* | 01 count (name is_descending)* len wanted
//! filter   00 name how value | 01 name | 02 filter | 03 count filter* | 04 count filter*
//! ```

use bytes::Bytes;

use crate::coding::{put_bytes, put_number, take_byte, take_bytes, take_number, take_text};
use crate::error::{Error, Result};
use crate::fields::{Room, put_value, take_value};
use crate::{
    Aggregate, Compare, Filter, Goal, Layout, Name, Plan, Selection, Sibling, SortField, Source, Summary,
    Top, Wanted,
};

/// Of one query.
pub const PLANS_MAX: usize = 16;
/// Of one request to a store.
pub const RANGES_MAX: usize = 16_384;
/// The shards of one request.
pub const PARTS_MAX: usize = 4096;
const BYTES_MAX: usize = 1 << 20;
const DISTINCT_MAX: usize = 16;

const FORMAT: u8 = 1;
const SUMMARY_FORMAT: u8 = 2;
const UNKNOWN: Error = Error::Malformed("a plan has a part that this version does not support");
/// By their numbers on the wire.
const COMPARES: [Compare; 6] = [
    Compare::Equal,
    Compare::Less,
    Compare::LessOrEqual,
    Compare::Greater,
    Compare::GreaterOrEqual,
    Compare::StartsWith,
];

pub fn encode_plans(plans: &[Plan]) -> Result<Bytes> {
    let (mut out, mut room) = (vec![FORMAT], room());
    plans.iter().try_for_each(|plan| put_plan(&mut out, plan, &mut room))?;
    check(plans, out.len())?;
    Ok(out.into())
}

pub fn decode_plans(mut rest: &[u8]) -> Result<Vec<Plan>> {
    let (mut plans, mut room, bytes) = (Vec::new(), room(), rest.len());
    check(&plans, bytes)?;
    match take_byte(&mut rest)? {
        FORMAT => {}
        other => return Err(Error::Unknown(other)),
    }
    while !rest.is_empty() && plans.len() <= PLANS_MAX {
        plans.push(take_plan(&mut rest, &mut room)?);
    }
    check(&plans, bytes)?;
    Ok(plans)
}

/// A summary takes the place of a request's plans.
pub fn encode_summary(summary: &Summary) -> Result<Bytes> {
    let (mut out, room) = (vec![SUMMARY_FORMAT], &mut room());
    put_bytes(&mut out, &summary.rows.layout.kind);
    put_names(&mut out, &summary.rows.layout.columns, room)?;
    put_optional_filter(&mut out, summary.rows.filter.as_ref(), room)?;
    put_bytes(&mut out, &summary.hash_prefix);
    out.push(summary.sibling.is_some().into());
    if let Some(sibling) = &summary.sibling {
        put_bytes(&mut out, &sibling.layout.kind);
        put_optional_filter(&mut out, sibling.filter.as_ref(), room)?;
    }
    put_goal(&mut out, &summary.goal, room)?;
    check(&[], out.len())?;
    Ok(out.into())
}

/// Returns `None` if the bytes have another format, such as that of [`decode_plans`].
pub fn decode_summary(bytes: &[u8]) -> Result<Option<Summary>> {
    let Some((&SUMMARY_FORMAT, mut rest)) = bytes.split_first() else { return Ok(None) };
    check(&[], bytes.len())?;
    let (rest, room) = (&mut rest, &mut room());
    let kind = Bytes::copy_from_slice(take_bytes(rest)?);
    let layout = Layout { kind, columns: take_names(rest, room)?, has_head: false };
    let filter = take_optional_filter(rest, room)?;
    let hash_prefix = Bytes::copy_from_slice(take_bytes(rest)?);
    let mut sibling = None;
    if take_flag(rest)? {
        let sort = Bytes::copy_from_slice(take_bytes(rest)?);
        sibling = Some(Sibling { sort, filter: take_optional_filter(rest, room)? });
    }
    let goal = take_goal(rest, room)?;
    if !rest.is_empty() {
        return Err(UNKNOWN);
    }
    Summary::new(Selection { layout, filter, hash_prefix, sibling }, goal).map(Some)
}

/// It bounds what one record can cost.
fn room() -> Room {
    Room {
        items: 8192,
        too_many: "the plans of a query have more than 8,192 names, conditions and constants",
    }
}

fn check(plans: &[Plan], bytes: usize) -> Result<()> {
    if bytes > BYTES_MAX || plans.len() > PLANS_MAX {
        return Err(Error::TooLarge("a query has more than 16 plans, or its plans exceed 1 MiB"));
    }
    for Plan { layout, distinct, .. } in plans {
        if distinct.len() > DISTINCT_MAX {
            return Err(Error::TooLarge("a plan deduplicates rows by more than 16 columns and fields"));
        }
        if distinct.iter().any(|source| matches!(source, Source::Column(nth) if *nth >= layout.columns.len()))
        {
            return Err(Error::Malformed(
                "a plan deduplicates rows by a column that its layout does not have",
            ));
        }
    }
    Ok(())
}

fn put_plan(out: &mut Vec<u8>, plan: &Plan, room: &mut Room) -> Result<()> {
    put_bytes(out, &plan.layout.kind);
    put_names(out, &plan.layout.columns, room)?;
    out.push(plan.layout.has_head.into());
    put_optional_filter(out, plan.filter.as_ref(), room)?;
    put_wanted(out, &plan.wanted, room)?;
    out.push(plan.sample.is_some().into());
    plan.sample.iter().for_each(|seed| put_number(out, *seed));
    put_number(out, plan.distinct.len() as u64);
    for source in &plan.distinct {
        room.enter(0)?;
        out.push(matches!(source, Source::Field(_)).into());
        match source {
            Source::Column(nth) => put_number(out, *nth as u64),
            Source::Field(name) => put_bytes(out, name.as_bytes()),
        }
    }
    Ok(())
}

fn take_plan(rest: &mut &[u8], room: &mut Room) -> Result<Plan> {
    let kind = Bytes::copy_from_slice(take_bytes(rest)?);
    let layout = Layout { kind, columns: take_names(rest, room)?, has_head: take_flag(rest)? };
    let filter = take_optional_filter(rest, room)?;
    let wanted = take_wanted(rest, room)?;
    let sample = take_flag(rest)?.then(|| take_number(rest)).transpose()?;
    let distinct = take_many(rest, |rest| {
        room.enter(0)?;
        Ok(match take_flag(rest)? {
            true => Source::Field(take_text(rest)?.into()),
            false => Source::Column(usize::try_from(take_number(rest)?).unwrap_or(usize::MAX)),
        })
    })?;
    Ok(Plan { layout, filter, wanted, sample, distinct })
}

fn put_goal(out: &mut Vec<u8>, goal: &Goal, room: &mut Room) -> Result<()> {
    match goal {
        Goal::Aggregates(aggregates) => {
            out.push(0);
            put_number(out, aggregates.len() as u64);
            for aggregate in aggregates {
                room.enter(0)?;
                out.push(match aggregate {
                    Aggregate::Count => 0,
                    Aggregate::CountOf(_) => 1,
                    Aggregate::Sum(_) => 2,
                    Aggregate::Min(_) => 3,
                    Aggregate::Max(_) => 4,
                });
                aggregate.name().iter().for_each(|name| put_bytes(out, name.as_bytes()));
            }
            Ok(())
        }
        Goal::Top(top, wanted) => {
            out.push(1);
            put_number(out, top.by.len() as u64);
            for field in &top.by {
                room.enter(0)?;
                put_bytes(out, field.name.as_bytes());
                out.push(field.is_descending.into());
            }
            put_number(out, top.len.into());
            put_wanted(out, wanted, room)
        }
    }
}

fn take_goal(rest: &mut &[u8], room: &mut Room) -> Result<Goal> {
    if take_flag(rest)? {
        let by = take_many(rest, |rest| {
            room.enter(0)?;
            Ok(SortField { name: take_text(rest)?.into(), is_descending: take_flag(rest)? })
        })?;
        let len = u32::try_from(take_number(rest)?).unwrap_or(u32::MAX);
        return Ok(Goal::Top(Top { by, len }, take_wanted(rest, room)?));
    }
    let aggregates = take_many(rest, |rest| {
        room.enter(0)?;
        Ok(match take_byte(rest)? {
            0 => Aggregate::Count,
            1 => Aggregate::CountOf(take_text(rest)?.into()),
            2 => Aggregate::Sum(take_text(rest)?.into()),
            3 => Aggregate::Min(take_text(rest)?.into()),
            4 => Aggregate::Max(take_text(rest)?.into()),
            _ => return Err(UNKNOWN),
        })
    });
    aggregates.map(Goal::Aggregates)
}

fn put_wanted(out: &mut Vec<u8>, wanted: &Wanted, room: &mut Room) -> Result<()> {
    match wanted {
        Wanted::Keys => out.push(0),
        Wanted::Value => out.push(1),
        Wanted::Fields(names) => {
            out.push(2);
            put_names(out, names, room)?;
        }
    }
    Ok(())
}

fn take_wanted(rest: &mut &[u8], room: &mut Room) -> Result<Wanted> {
    match take_byte(rest)? {
        0 => Ok(Wanted::Keys),
        1 => Ok(Wanted::Value),
        2 => take_names(rest, room).map(Wanted::Fields),
        _ => Err(UNKNOWN),
    }
}

fn put_optional_filter(out: &mut Vec<u8>, filter: Option<&Filter>, room: &mut Room) -> Result<()> {
    out.push(filter.is_some().into());
    filter.map_or(Ok(()), |filter| put_filter(out, filter, room, 0))
}

fn take_optional_filter(rest: &mut &[u8], room: &mut Room) -> Result<Option<Filter>> {
    take_flag(rest)?.then(|| take_filter(rest, room, 0)).transpose()
}

fn put_filter(out: &mut Vec<u8>, filter: &Filter, room: &mut Room, depth: usize) -> Result<()> {
    room.enter(depth)?;
    match filter {
        Filter::Compare(name, how, value) => {
            out.push(0);
            put_bytes(out, name.as_bytes());
            out.push(COMPARES.iter().position(|known| known == how).ok_or(UNKNOWN)? as u8);
            put_value(out, value, room, 0)
        }
        Filter::IsNull(name) => {
            out.push(1);
            put_bytes(out, name.as_bytes());
            Ok(())
        }
        Filter::Not(inner) => {
            out.push(2);
            put_filter(out, inner, room, depth + 1)
        }
        Filter::All(parts) | Filter::Any(parts) => {
            out.push(if matches!(filter, Filter::All(_)) { 3 } else { 4 });
            put_number(out, parts.len() as u64);
            parts.iter().try_for_each(|part| put_filter(out, part, room, depth + 1))
        }
    }
}

fn take_filter(rest: &mut &[u8], room: &mut Room, depth: usize) -> Result<Filter> {
    room.enter(depth)?;
    Ok(match take_byte(rest)? {
        0 => {
            let name = take_text(rest)?.into();
            let how = *COMPARES.get(usize::from(take_byte(rest)?)).ok_or(UNKNOWN)?;
            Filter::Compare(name, how, take_value(rest, room, 0)?)
        }
        1 => Filter::IsNull(take_text(rest)?.into()),
        2 => Filter::Not(Box::new(take_filter(rest, room, depth + 1)?)),
        3 => Filter::All(take_many(rest, |rest| take_filter(rest, room, depth + 1))?),
        4 => Filter::Any(take_many(rest, |rest| take_filter(rest, room, depth + 1))?),
        _ => return Err(UNKNOWN),
    })
}

fn put_names(out: &mut Vec<u8>, names: &[Name], room: &mut Room) -> Result<()> {
    put_number(out, names.len() as u64);
    names.iter().try_for_each(|name| room.enter(0).map(|()| put_bytes(out, name.as_bytes())))
}

fn take_names(rest: &mut &[u8], room: &mut Room) -> Result<Vec<Name>> {
    take_many(rest, |rest| room.enter(0).and_then(|()| take_text(rest)).map(Name::from))
}

/// It grows with what comes, not by the count that is announced.
fn take_many<T>(rest: &mut &[u8], mut take: impl FnMut(&mut &[u8]) -> Result<T>) -> Result<Vec<T>> {
    let mut many = Vec::new();
    for _ in 0..take_number(rest)? {
        many.push(take(rest)?);
    }
    Ok(many)
}

pub(crate) fn take_flag(rest: &mut &[u8]) -> Result<bool> {
    match take_byte(rest)? {
        0 => Ok(false),
        1 => Ok(true),
        _ => Err(UNKNOWN),
    }
}
