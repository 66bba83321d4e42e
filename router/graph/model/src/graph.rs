//! The reads that queries need. Each takes many vertices at once, since each costs a round trip.

use async_trait::async_trait;

use crate::{Aggregate, Direction, Edge, Error, Filter, Limit, Name, Result, Top, Value, Vertex, VertexId};

/// Which properties an answer has. Without any, no value is read, which is what separation pays for.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub enum Properties {
    #[default]
    None,
    Named(Vec<Name>),
    All,
}

/// One hop.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Step {
    pub direction: Direction,
    /// Empty: all.
    pub types: Vec<Name>,
    /// On the properties of the edge.
    pub filter: Option<Filter>,
    pub properties: Properties,
    /// At most so many edges of each vertex.
    pub limit: Option<u32>,
    /// The edges within `limit` are chosen at random, with this seed, instead of the first.
    pub sample: Option<u64>,
}

/// The vertices that have all of these labels and values. An index is used where there is one.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Lookup {
    pub labels: Vec<Name>,
    pub equal: Vec<(Name, Value)>,
    pub filter: Option<Filter>,
    pub properties: Properties,
}

/// Where a lookup goes on. Only the graph that gave it can read it.
pub type Cursor = Vec<u8>;

/// A page of a lookup. It may be empty and still have a next one.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Found {
    pub vertices: Vec<Vertex>,
    pub next: Option<Cursor>,
}

/// What was found. If a budget is spent it is true, but not all.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Answer<T> {
    pub found: T,
    pub spent: Option<Limit>,
}

impl<T> Answer<T> {
    pub fn whole(self) -> Result<T> {
        self.spent.map_or(Ok(self.found), |limit| Err(Error::Spent(limit)))
    }

    pub(crate) fn of(whole: Result<T>, nothing: impl FnOnce() -> T) -> Result<Self> {
        match whole {
            Err(Error::Spent(limit)) => Ok(Self { found: nothing(), spent: Some(limit) }),
            other => other.map(|found| Self { found, spent: None }),
        }
    }
}

/// A graph as one query sees it. An answer is whole, or the call fails with [`crate::Error::Spent`].
#[async_trait]
pub trait Graph: Send + Sync {
    /// In the order of `ids`, always with their labels.
    async fn vertices(&self, ids: &[VertexId], properties: &Properties) -> Result<Vec<Option<Vertex>>>;

    /// Like [`Graph::vertices`], but it may leave out the labels, which are a record of their own.
    async fn unlabeled_vertices(
        &self,
        ids: &[VertexId],
        properties: &Properties,
    ) -> Result<Vec<Option<Vertex>>> {
        self.vertices(ids, properties).await
    }

    /// Returns whether each vertex passes `filter`, which names only these properties. One that does not exist has none.
    async fn passing(&self, ids: &[VertexId], properties: &Properties, filter: &Filter) -> Result<Vec<bool>> {
        Ok(passing(self.unlabeled_vertices(ids, properties).await?, filter))
    }

    /// The edges of each of `from`, in its order. An end of an edge may be a vertex that is not there.
    async fn edges(&self, from: &[VertexId], step: &Step) -> Result<Vec<Vec<Edge>>>;

    async fn find(&self, lookup: &Lookup, from: Option<Cursor>) -> Result<Found>;

    /// Whether an index serves one of the values of `lookup`. If not, who has many values to look up reads the label
    /// once instead.
    async fn is_indexed(&self, _lookup: &Lookup) -> Result<bool> {
        Ok(false)
    }

    /// One value for each aggregate over the vertices of `lookup`, with Cypher's semantics: the minimum and the maximum
    /// of nothing are null, and its sum is 0. `None` means that the caller must compute them from [`Graph::find`].
    async fn aggregate(&self, _lookup: &Lookup, _aggregates: &[Aggregate]) -> Result<Option<Vec<Value>>> {
        Ok(None)
    }

    /// The first `top.len` vertices of `lookup` in Cypher's order, with their labels and `lookup.properties`. `None`
    /// means that the caller must select them from [`Graph::find`].
    async fn top(&self, _lookup: &Lookup, _top: &Top) -> Result<Option<Vec<Vertex>>> {
        Ok(None)
    }

    /// [`Graph::top`] orders vertices with equal sort keys by this number, and then by their IDs. A caller that sorts the
    /// vertices itself must do the same, or pages that are computed in different ways would overlap.
    fn tie_rank(&self, _id: &VertexId) -> u64 {
        0
    }

    /// A number that this graph has never given, as the id of a vertex or the rank of an edge. From 2^52 on: imports
    /// keep below, and JavaScript can still count it.
    async fn fresh_id(&self) -> Result<i64>;

    /// Counts what a query holds or makes by itself against its budgets; fails once that of bytes or time is spent.
    fn charge(&self, bytes: usize) -> Result<()>;

    /// Returns bytes to the budget that a read or [`Graph::charge`] has counted, once they are no longer held.
    fn release(&self, _bytes: usize) {}

    /// How many more bytes the query may hold.
    fn bytes_left(&self) -> usize {
        usize::MAX
    }

    /// As [`Graph::vertices`], as far as the budgets go; one that was not read is `None`.
    async fn some_vertices(
        &self,
        ids: &[VertexId],
        properties: &Properties,
    ) -> Result<Answer<Vec<Option<Vertex>>>> {
        Answer::of(self.vertices(ids, properties).await, || vec![None; ids.len()])
    }

    /// As [`Graph::edges`], as far as the budgets go.
    async fn some_edges(&self, from: &[VertexId], step: &Step) -> Result<Answer<Vec<Vec<Edge>>>> {
        Answer::of(self.edges(from, step).await, || vec![Vec::new(); from.len()])
    }

    /// Where the edges of `from` lead, as far as the budgets go; sorted, each once.
    async fn far_ends(&self, from: &[VertexId], step: &Step) -> Result<Answer<Vec<VertexId>>> {
        let Answer { found, spent } = self.some_edges(from, step).await?;
        Ok(Answer { found: crate::traverse::far_ends(from, &found), spent })
    }
}

/// Computes the answer of [`Graph::passing`] from the vertices.
pub(crate) fn passing(vertices: Vec<Option<Vertex>>, filter: &Filter) -> Vec<bool> {
    vertices.into_iter().map(|it| filter.passes(&it.map(|it| it.properties).unwrap_or_default())).collect()
}
