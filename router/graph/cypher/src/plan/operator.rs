//! The steps of a plan. Each takes rows and gives rows; those that match a pattern keep the order of their input.

use undb_graph_model::{self as model, Compare, Direction, Filter, Name, Properties, SortField};

use super::Branch;
use crate::Procedure;
use crate::expr::{Aggregate, Expr, Slot};

#[derive(Debug)]
pub enum Operator {
    Seek(Seek),
    Scan(Scan),
    Expand(Hop),
    Walk(Hop, Length),
    FarEnds(FarEnds),
    Shortest(Shortest),
    Path(PathOf),
    Filter(Expr),
    Test(Test),
    /// A row for which the operators give nothing goes on as it is.
    Optional(Tagged),
    Project(Vec<(Slot, Expr)>),
    Unwind(Slot, Expr),
    Call(Call),
    Distinct(Vec<Slot>),
    Group(Group),
    Sort(Vec<SortKey>),
    Slice(Window),
    /// Starts only when all before it is done, and is done before anything after it starts.
    Write(Write),
    Nested(Nested),
}

/// `CALL { }` or FOREACH. For each row, the branches run one after the other.
#[derive(Debug)]
pub struct Nested {
    pub branches: Vec<Branch>,
    /// Where the columns of each branch go in the outer row.
    pub outputs: Vec<Slot>,
    /// Holds the number of the outer row, so that many can run as one batch.
    pub tag: Slot,
    /// Without RETURN, each outer row goes on once, whatever the branches give.
    pub returns: bool,
    pub is_distinct: bool,
    /// Only used if it runs alone; otherwise it is inside an [`Operator::Optional`].
    pub is_optional: bool,
}

/// Vertices by their ids.
#[derive(Debug)]
pub struct Seek {
    pub slot: Slot,
    pub by: By,
    pub value: Expr,
    /// `value` is a list of ids.
    pub is_many: bool,
    /// False if a hop follows: what is not there has no edges.
    pub is_checked: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum By {
    Id,
    ElementId,
    /// Both ends of a relationship.
    Ends,
}

/// Vertices by labels and values.
#[derive(Debug)]
pub struct Scan {
    pub slot: Slot,
    pub labels: Vec<Name>,
    pub equal: Vec<(Name, Expr)>,
    pub choices: Vec<Choice>,
    pub pushed: Pushed,
    pub summary: Option<Summary>,
}

/// What the graph is asked for instead of all vertices of a scan. If it declines, the operators run as usual.
#[derive(Debug)]
pub enum Summary {
    /// These replace all operators up to and including the first [`Operator::Group`].
    Aggregates(Vec<(Slot, model::Aggregate)>),
    /// The order of the first [`Operator::Sort`], which a LIMIT follows. The first vertices replace the scan.
    Top(Vec<SortField>),
}

/// A condition that names a finite set of values: `IN`, or `OR` of equalities and of `IN`. It holds if any term holds.
#[derive(Debug)]
pub struct Choice {
    pub terms: Vec<Term>,
    /// The scan tests this if it does not look up the terms. It is `None` if the store tests the condition.
    pub condition: Option<Expr>,
}

/// `n.property = value`, or `n.property IN value`.
#[derive(Debug)]
pub struct Term {
    pub property: Name,
    pub value: Expr,
    pub is_list: bool,
}

/// Conditions on properties, for the store. They are the same for all rows.
#[derive(Clone, Debug, Default)]
pub struct Pushed {
    pub filters: Vec<Filter>,
    /// With values that are known only when the query runs.
    pub compares: Vec<(Name, Compare, Expr)>,
}

#[derive(Clone, Debug)]
pub struct Hop {
    pub from: Slot,
    /// Of a relationship, or of a list of them in the order of the pattern.
    pub edge: Slot,
    pub to: Slot,
    /// `to` is filled already.
    pub is_into: bool,
    /// It runs from the right of the pattern to the left.
    pub is_reversed: bool,
    /// Something reads `edge`.
    pub is_kept: bool,
    /// Of variable length: one path to each vertex is enough.
    pub is_pruned: bool,
    pub direction: Direction,
    pub types: Vec<Name>,
    pub pushed: Pushed,
    /// Of variable length: what each relationship must have, as far as it differs from row to row.
    pub equal: Vec<(Name, Expr)>,
    /// Relationships of the same pattern, which this one must not repeat.
    pub others: Vec<Slot>,
}

#[derive(Clone, Copy, Debug)]
pub struct Length {
    pub min: usize,
    pub max: usize,
}

/// The vertices that a hop or a walk reaches from any input row. An output row has only `hop.to`.
#[derive(Debug)]
pub struct FarEnds {
    pub hop: Hop,
    /// `None` for a single hop. It starts at 0 or 1.
    pub length: Option<Length>,
    /// No vertex is given twice. Otherwise that holds only among the vertices of one read.
    pub is_distinct: bool,
}

/// A filter on the properties of one vertex, which the graph can test for a column of IDs.
#[derive(Debug)]
pub struct Test {
    pub slot: Slot,
    pub condition: Expr,
    /// It means the same as `condition` if [`Pushed::is_exact`] holds.
    pub pushed: Pushed,
    /// The properties that the condition names.
    pub properties: Properties,
}

#[derive(Debug)]
pub struct Shortest {
    pub hop: Hop,
    pub length: Length,
    pub wants_all: bool,
    pub path: Option<PathOf>,
    /// The shortest of the paths for which this holds are wanted.
    pub condition: Option<Expr>,
}

#[derive(Clone, Debug)]
pub struct PathOf {
    pub slot: Slot,
    pub start: Slot,
    pub edges: Vec<Slot>,
}

/// Operators that run for many rows at once. `tag` tells from which row a result came.
#[derive(Debug)]
pub struct Tagged {
    pub tag: Slot,
    pub operators: Vec<Operator>,
}

#[derive(Debug)]
pub struct Call {
    pub procedure: Procedure,
    pub arguments: Vec<Expr>,
    /// The number of an output, and where it goes.
    pub yields: Vec<(usize, Slot)>,
}

/// Gives the first row of each group, with the aggregates added.
#[derive(Debug)]
pub struct Group {
    pub keys: Vec<Slot>,
    pub aggregates: Vec<Gathered>,
}

#[derive(Debug)]
pub struct Gathered {
    pub slot: Slot,
    pub aggregate: Aggregate,
    pub is_count: bool,
    pub ignores_repeats: bool,
}

#[derive(Debug)]
pub struct SortKey {
    pub slot: Slot,
    pub is_descending: bool,
}

#[derive(Debug)]
pub struct Window {
    pub skip: Option<Expr>,
    pub limit: Option<Expr>,
}

#[derive(Debug)]
pub enum Write {
    Create(Vec<Make>),
    Merge(Merge),
    Set(Vec<Assignment>),
    Delete { targets: Vec<Expr>, detaches: bool },
}

#[derive(Debug)]
pub enum Make {
    Vertex { slot: Slot, labels: Vec<Name>, properties: Option<Expr> },
    Edge { slot: Slot, from: Slot, to: Slot, edge_type: Name, properties: Option<Expr> },
    Path(PathOf),
}

#[derive(Debug)]
pub struct Merge {
    pub find: Tagged,
    pub makes: Vec<Make>,
    /// The vertices of the pattern that come with the row.
    pub given: Vec<Slot>,
    pub is_undirected: bool,
    /// What one row makes, another finds exactly if both have the same `given` and the same properties.
    pub is_keyed: bool,
    /// The labels and properties that the pattern looks at.
    pub watched: Vec<Name>,
    pub on_create: Vec<Assignment>,
    pub on_match: Vec<Assignment>,
}

/// An item of SET or REMOVE.
#[derive(Debug)]
pub struct Assignment {
    pub target: Expr,
    pub change: Change,
}

#[derive(Debug)]
pub enum Change {
    Property(Name, Expr),
    Replace(Expr),
    Add(Expr),
    /// `false` removes.
    Labels(Vec<Name>, bool),
}

impl Nested {
    pub fn operators(&self) -> impl Iterator<Item = &Operator> {
        self.branches.iter().flat_map(|branch| &branch.operators)
    }

    pub fn runs_alone(&self) -> bool {
        !self.returns || self.operators().any(Operator::runs_alone)
    }
}

impl Operator {
    /// It is not a stage of a pipeline: it starts when all before it is done, and is done before anything after it starts.
    pub fn runs_alone(&self) -> bool {
        match self {
            Operator::Nested(nested) => nested.runs_alone(),
            other => matches!(other, Operator::Write(_)),
        }
    }

    /// Whether `test` holds for this operator or for one inside it.
    pub fn contains(&self, test: fn(&Operator) -> bool) -> bool {
        match self {
            Operator::Nested(nested) => nested.operators().any(|inner| inner.contains(test)),
            Operator::Optional(tagged) => tagged.operators.iter().any(|inner| inner.contains(test)),
            _ => test(self),
        }
    }

    /// It gives nothing until it has seen all rows.
    pub fn blocks(&self) -> bool {
        matches!(self, Operator::Group(_) | Operator::Sort(_))
    }

    /// What it makes of a row does not depend on the other rows.
    pub fn is_row_wise(&self) -> bool {
        !self.blocks() && !matches!(self, Operator::Distinct(_) | Operator::Slice(_) | Operator::FarEnds(_))
    }
}

impl Make {
    pub fn properties(&self) -> Option<&Expr> {
        match self {
            Make::Vertex { properties, .. } | Make::Edge { properties, .. } => properties.as_ref(),
            Make::Path(_) => None,
        }
    }
}

impl Change {
    pub fn value(&self) -> Option<&Expr> {
        match self {
            Change::Property(_, value) | Change::Replace(value) | Change::Add(value) => Some(value),
            Change::Labels(..) => None,
        }
    }
}
