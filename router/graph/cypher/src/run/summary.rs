//! Asks the graph for the [`Summary`] of a scan.

use undb_graph_model::{self as model, Graph, Lookup, Properties, Top};

use super::charge::released_after;
use super::context::Context;
use super::row::{self, Row};
use super::scan;
use crate::expr::Expr;
use crate::plan::{Operator, Summary};
use crate::{Result, Value};

/// Returns how many of the first operators the graph has done the work of, and the rows that they give. `top` is the
/// number of rows that are wanted of the first sort.
pub async fn read(
    operators: &[Operator],
    top: Option<usize>,
    cx: &mut Context<'_>,
) -> Result<Option<(usize, Vec<Row>)>> {
    let Some(Operator::Scan(scan)) = operators.first() else { return Ok(None) };
    let Some(summary) = &scan.summary else { return Ok(None) };
    let compared: Vec<&Expr> = scan.pushed.compares.iter().map(|(_, _, value)| value).collect();
    if !scan.pushed.is_exact(&cx.evaluate(&compared, &[Row::new()]).await?) {
        return Ok(None);
    }
    let Some(lookup) = scan::fixed_lookup(scan, cx).await? else { return Ok(None) };
    let graph = cx.graph;
    match summary {
        Summary::Aggregates(aggregates) => {
            let (slots, aggregates): (Vec<_>, Vec<model::Aggregate>) = aggregates.iter().cloned().unzip();
            let lookup = Lookup { properties: Properties::None, ..lookup };
            let found = released_after(&graph, graph.aggregate(&lookup, &aggregates)).await?;
            let (Some(found), Some(group)) = (found, operators.iter().position(Operator::blocks)) else {
                return Ok(None);
            };
            let values = found.iter().map(Value::from_property).collect::<Result<Vec<_>>>()?;
            cx.charge(row::weight(&values))?;
            Ok(Some((group + 1, vec![row::with(&[], &slots, &values)])))
        }
        Summary::Top(by) => {
            let Some(len @ 1..) = top.and_then(|top| u32::try_from(top).ok()) else { return Ok(None) };
            let top = Top { by: by.clone(), len };
            let Some(found) = released_after(&graph, graph.top(&lookup, &top)).await? else {
                return Ok(None);
            };
            cx.hold(scan, found.len() * (size_of::<Row>() + (scan.slot + 1) * size_of::<Value>()))?;
            let vertices = scan::keep(scan, found, cx)?;
            Ok(Some((1, vertices.chunks(1).map(|vertex| row::with(&[], &[scan.slot], vertex)).collect())))
        }
    }
}
