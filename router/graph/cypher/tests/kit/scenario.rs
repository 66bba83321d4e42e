//! One scenario. Rows, their order where it is asked for, and the names of columns must be as it says; an error must
//! have its kind, its detail and its phase. Side effects are what differs in the committed graph, read anew.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use undb_cypher::{
    Answer, Error, Kind, Parameters, Procedure, Procedures, Statement, Type, Value, prepare_with,
};
use undb_graph_model::{Changes, Direction, Edge, EdgeChange, EdgeId, Graph, Lookup, Name, Properties};
use undb_graph_model::{Transaction, Vertex, VertexChange, VertexId};

use super::Backend;
use super::feature::{Scenario, Step};
use super::shape::{Shape, entries};

type Check<T = ()> = Result<T, String>;
type Answered = Result<Answer, (&'static str, Error)>;

/// `now`: what the graph has. It is read again after each commit.
pub async fn run(backend: &mut impl Backend, now: &mut Contents, scenario: &Scenario) -> Check {
    let (mut parameters, mut procedures) = (Parameters::new(), Procedures::default());
    let (mut answered, mut effects) = (None, BTreeMap::new());
    empty(backend, now).await?;
    for step @ Step { phrase, text, table } in &scenario.steps {
        match phrase.as_str() {
            "an empty graph" | "any graph" => {}
            "parameters are:" => {
                parameters = table.iter().map(|row| (row[0].as_str().into(), value(&row[1]))).collect();
            }
            "having executed:" => {
                let answer = execute(backend, now, text, &parameters, &procedures).await?;
                answer.map_err(|(_, error)| format!("its graph was not made: {error}"))?;
            }
            "executing query:" => {
                let before = now.clone();
                answered = Some(execute(backend, now, text, &parameters, &procedures).await?);
                effects = now.since(&before);
            }
            "executing control query:" => {
                answered = Some(execute(backend, now, text, &parameters, &procedures).await?)
            }
            "no side effects" | "the side effects should be:" => check_effects(&effects, table)?,
            _ if phrase.starts_with("there exists a procedure") => procedures.add(procedure(step)),
            _ if phrase.starts_with("the result should be") => check_rows(answered.take(), step)?,
            _ if phrase.contains("should be raised") => check_error(answered.take(), phrase)?,
            _ => panic!("the step {phrase:?} is not known"),
        }
    }
    assert!(answered.is_none(), "an answer was not checked");
    Ok(())
}

fn value(text: &str) -> Value {
    Shape::read(text).value()
}

/// In a transaction of its own.
async fn execute(
    backend: &mut impl Backend,
    now: &mut Contents,
    text: &str,
    parameters: &Parameters,
    procedures: &Procedures,
) -> Check<Answered> {
    let query = match prepare_with(text, procedures) {
        Ok(Statement::Query(query)) => query,
        Ok(_) => return Err("it is taken for a change of the schema".into()),
        Err(error) => return Ok(Err(("compile time", error))),
    };
    let transaction = Transaction::default();
    let answer = query.run(&transaction.over(&*backend.graph()), parameters).await;
    if answer.is_ok() && !transaction.is_empty() {
        backend.commit(transaction.into_changes()).await.map_err(|error| format!("no commit: {error}"))?;
        *now = Contents::read(backend, now).await?;
    }
    // A query is prepared once for all parameters; a missing one is found before it begins.
    Ok(answer.map_err(|it| (if it.kind == Kind::ParameterMissing { "compile time" } else { "runtime" }, it)))
}

fn check_rows(answered: Option<Answered>, Step { phrase, table, .. }: &Step) -> Check {
    let answer = answered.expect("a query").map_err(|(_, error)| format!("{}: {error}", error.detail))?;
    let columns: Vec<String> = answer.columns.iter().map(Name::to_string).collect();
    if table.first().is_some_and(|names| *names != columns) || answer.partial.is_some() {
        return Err(format!("the columns are {columns:?}; partial: {:?}", answer.partial));
    }
    let mut both: [Vec<Vec<Shape>>; 2] = [
        answer.rows.iter().map(|row| row.iter().map(Shape::of).collect()).collect(),
        table.iter().skip(1).map(|row| row.iter().map(|cell| Shape::read(cell)).collect()).collect(),
    ];
    for rows in &mut both {
        if phrase.contains("ignoring element order for lists") {
            rows.iter_mut().flatten().for_each(Shape::sort_lists);
        }
        if !phrase.contains(", in order") {
            rows.sort();
        }
    }
    if both[0] == both[1] {
        return Ok(());
    }
    let rows: Vec<Vec<_>> =
        answer.rows.iter().map(|row| row.iter().map(Value::to_string).collect()).collect();
    Err(format!("the rows are {rows:?}, not {:?}", table.get(1..).unwrap_or_default()))
}

fn check_error(answered: Option<Answered>, phrase: &str) -> Check {
    let Err((phase, error)) = answered.expect("a query") else {
        return Err(format!("no error, but {phrase}"));
    };
    let kind = match &error.kind {
        Kind::ParameterMissing | Kind::EntityNotFound => format!("{:?}", error.kind),
        Kind::ConstraintVerification => "ConstraintVerificationFailed".into(),
        other => format!("{other:?}Error"),
    };
    let raised = format!("a {kind} should be raised at {phase}: {}", error.detail);
    if raised == phrase.replace("any time", phase).replace('*', error.detail) {
        return Ok(());
    }
    Err(format!("{kind} at {phase}: {} ({error}), but {phrase}", error.detail))
}

fn check_effects(effects: &BTreeMap<String, usize>, table: &[Vec<String>]) -> Check {
    let counts = table.iter().map(|row| (row[0].clone(), row[1].parse().expect("a count")));
    let wanted: BTreeMap<String, usize> = counts.filter(|(_, count)| *count > 0).collect();
    if *effects == wanted { Ok(()) } else { Err(format!("the side effects are {effects:?}, not {wanted:?}")) }
}

/// `... name(in :: INTEGER?) :: (out :: STRING?):`, and a table of inputs with their outputs.
fn procedure(step: &Step) -> Procedure {
    let parts: Vec<&str> = step.phrase.split(['(', ')']).collect();
    let field = |(name, of): (&str, &str)| {
        let of = match of.trim_end_matches('?') {
            "INTEGER" => Type::Int,
            "FLOAT" => Type::Float,
            "NUMBER" => Type::Number,
            "STRING" => Type::Text,
            other => panic!("the type {other} is not known"),
        };
        (Name::from(name), of)
    };
    let fields = |list: &str| list.split(", ").filter_map(|it| it.split_once(" :: ")).map(field).collect();
    let rows: Vec<Vec<Value>> =
        step.table[1..].iter().map(|row| row.iter().map(|it| value(it)).collect()).collect();
    let call = move |inputs: &[Value]| {
        Ok(rows.iter().filter_map(|row| row.strip_prefix(inputs)).map(<[Value]>::to_vec).collect())
    };
    let name = parts[0].rsplit(' ').next().expect("a name").into();
    Procedure { name, inputs: fields(parts[1]), outputs: fields(parts[3]), call: Arc::new(call) }
}

async fn empty(backend: &mut impl Backend, now: &mut Contents) -> Check {
    let Contents { vertices, edges } = std::mem::take(now);
    if vertices.is_empty() {
        return Ok(());
    }
    let vertices = vertices.into_keys().map(|id| (id, VertexChange::Delete)).collect();
    let edges = edges.into_keys().map(|id| (id, EdgeChange::Delete)).collect();
    backend.commit(Changes { vertices, edges }).await.map_err(|error| format!("not emptied: {error}"))
}

#[derive(Clone, Default)]
pub struct Contents {
    vertices: BTreeMap<VertexId, Vertex>,
    edges: BTreeMap<EdgeId, Edge>,
}

impl Contents {
    /// Also the edges at vertices that were there `before`: none may be left behind.
    async fn read(backend: &impl Backend, before: &Contents) -> Check<Contents> {
        let (graph, failed) = (backend.graph(), |error| format!("the graph was not read: {error}"));
        let lookup = Lookup { properties: Properties::All, ..Lookup::default() };
        let (mut vertices, mut next) = (BTreeMap::new(), Some(None));
        while let Some(from) = next {
            let page = graph.find(&lookup, from).await.map_err(failed)?;
            vertices.extend(page.vertices.into_iter().map(|vertex| (vertex.id.clone(), vertex)));
            next = page.next.map(Some);
        }
        let ids: BTreeSet<_> = vertices.keys().chain(before.vertices.keys()).cloned().collect();
        let (ids, mut sides) = (Vec::from_iter(ids), Vec::<BTreeMap<_, _>>::new());
        for direction in [Direction::Out, Direction::In] {
            let step =
                undb_graph_model::Step { direction, properties: Properties::All, ..Default::default() };
            let edges = graph.edges(&ids, &step).await.map_err(failed)?;
            sides.push(edges.into_iter().flatten().map(|edge| (edge.id.clone(), edge)).collect());
        }
        if format!("{:?}", sides[0]) != format!("{:?}", sides[1]) {
            return Err(format!("the edges differ by the end that they are seen from: {sides:?}"));
        }
        Ok(Contents { vertices, edges: sides.swap_remove(0) })
    }

    fn facts(&self) -> [(&'static str, BTreeSet<String>); 4] {
        let of_vertices = self.vertices.values().map(|it| (format!("{:?}", it.id), entries(&it.properties)));
        let of_edges = self.edges.values().map(|it| (format!("{:?}", it.id), entries(&it.properties)));
        let properties = of_vertices.chain(of_edges);
        let properties =
            properties.flat_map(|(id, all)| all.into_iter().map(move |it| format!("{id} {it:?}")));
        [
            ("nodes", self.vertices.keys().map(|id| format!("{id:?}")).collect()),
            ("relationships", self.edges.keys().map(|id| format!("{id:?}")).collect()),
            ("labels", self.vertices.values().flat_map(|it| &it.labels).map(Name::to_string).collect()),
            ("properties", properties.collect()),
        ]
    }

    fn since(&self, before: &Contents) -> BTreeMap<String, usize> {
        let counts = self.facts().into_iter().zip(before.facts()).flat_map(|((name, now), (_, then))| {
            [(format!("+{name}"), (&now - &then).len()), (format!("-{name}"), (&then - &now).len())]
        });
        counts.filter(|(_, count)| *count > 0).collect()
    }
}
