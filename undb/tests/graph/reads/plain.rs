//! A graph as two lists, searched in the plainest way. It shares no code with the traversals, nor with filters.

use std::collections::{BTreeMap, BTreeSet};

use undb_graph_model::{
    Compare, Direction, Edge, EdgeId, Fields, Filter, Graph, Hops, Path, Properties, Search, Step, Value,
    Vertex, VertexId, Wanted, hop_edges, hop_ids, hop_paths, hop_vertices, neighbours, shortest_paths,
    subgraph,
};

pub const VERTICES: u64 = 70;
pub const HUBS: u64 = 2;

pub struct Dice(pub u64);

impl Dice {
    pub fn below(&mut self, end: u64) -> u64 {
        self.0 = self.0.wrapping_mul(6364136223846793005).wrapping_add(1442695040888963407);
        (self.0 >> 33) % end
    }

    fn one_in(&mut self, n: u64) -> bool {
        self.below(n) == 0
    }

    /// Some of them are only ends of edges.
    fn id(&mut self) -> VertexId {
        id(self.below(VERTICES + 3))
    }
}

pub fn id(n: u64) -> VertexId {
    if n % 3 == 1 { VertexId::Text(format!("v\0{n}").into()) } else { VertexId::Int(n as i64 - 9) }
}

pub fn fields(n: u64) -> Fields {
    Fields::from([("n".into(), Value::Int(n as i64)), ("text".into(), Value::Text(format!("t{n}").into()))])
}

pub struct Plain {
    pub vertices: Vec<Vertex>,
    pub edges: Vec<Edge>,
}

/// What is asked, in words of its own.
#[derive(Clone, Debug)]
struct Question {
    from: Vec<VertexId>,
    direction: Direction,
    types: Vec<&'static str>,
    edges_below: Option<i64>,
    through_below: Option<i64>,
    ends_label: Option<&'static str>,
    properties: Properties,
    min: u32,
    max: u32,
}

impl Plain {
    /// With loops, parallel edges, and hubs, which are the first vertices.
    pub fn random(dice: &mut Dice) -> Self {
        let vertices = (0..VERTICES).map(|n| Vertex {
            id: id(n),
            labels: ["A", "B"].into_iter().filter(|_| !dice.one_in(3)).map(Into::into).collect(),
            properties: if dice.one_in(8) { Fields::new() } else { fields(dice.below(10)) },
        });
        let (vertices, mut edges, mut ids) = (vertices.collect(), Vec::new(), BTreeSet::new());
        for _ in 0..240 {
            let (one, other) = (dice.id(), dice.id());
            let hub = id(dice.below(HUBS));
            let (from, to) = match dice.below(16) {
                0..=2 => (hub, other),
                3..=5 => (one, hub),
                6 => (one.clone(), one),
                _ => (one, other),
            };
            let edge_type = ["K", "KK", "L"][dice.below(3) as usize].into();
            let id = EdgeId { from, edge_type, rank: dice.below(3) as i64 - 1, to };
            if ids.insert(id.clone()) {
                edges.push(Edge {
                    id,
                    properties: if dice.one_in(8) { Fields::new() } else { fields(dice.below(10)) },
                });
            }
        }
        Self { vertices, edges }
    }

    fn vertex(&self, id: &VertexId) -> Option<&Vertex> {
        self.vertices.iter().find(|vertex| vertex.id == *id)
    }

    fn is_open(&self, id: &VertexId, asked: &Question) -> bool {
        asked.through_below.is_none()
            || self.vertex(id).is_some_and(|vertex| is_below(&vertex.properties, asked.through_below))
    }

    fn is_end(&self, id: &VertexId, asked: &Question) -> bool {
        asked
            .ends_label
            .is_none_or(|label| self.vertex(id).is_some_and(|vertex| vertex.labels.contains(label)))
    }

    fn steps(&self, at: &VertexId, asked: &Question) -> Vec<(Edge, VertexId)> {
        let mut steps = Vec::new();
        for Edge { id, properties } in &self.edges {
            let to = match asked.direction {
                Direction::Out | Direction::Both if id.from == *at => &id.to,
                Direction::In | Direction::Both if id.to == *at => &id.from,
                _ => continue,
            };
            if (asked.types.is_empty() || asked.types.contains(&&*id.edge_type))
                && is_below(properties, asked.edges_below)
            {
                steps.push((Edge { id: id.clone(), properties: shown(properties, asked) }, to.clone()));
            }
        }
        steps
    }

    /// The ends and the last edges of walks.
    fn walks(&self, asked: &Question) -> (BTreeSet<VertexId>, BTreeMap<EdgeId, Edge>) {
        let mut level: BTreeSet<VertexId> = asked.from.iter().cloned().collect();
        let (mut ends, mut edges) =
            (if asked.min == 0 { level.clone() } else { BTreeSet::new() }, BTreeMap::new());
        for hop in 1..=asked.max {
            let steps: Vec<_> = level.iter().flat_map(|at| self.steps(at, asked)).collect();
            level.clear();
            for (edge, to) in steps.into_iter().filter(|(_, to)| self.is_open(to, asked)) {
                if hop >= asked.min && self.is_end(&to, asked) {
                    ends.insert(to.clone());
                    edges.insert(edge.id.clone(), edge);
                }
                level.insert(to);
            }
        }
        ends.retain(|id| self.is_end(id, asked));
        (ends, edges)
    }

    fn trails(&self, path: Path, asked: &Question, found: &mut Vec<Path>) {
        let (at, len) = (&path.vertices[path.edges.len()], path.edges.len() as u32);
        if len >= asked.min && self.is_end(at, asked) {
            found.push(path.clone());
        }
        for (edge, to) in if len < asked.max { self.steps(at, asked) } else { Vec::new() } {
            if self.is_open(&to, asked) && !path.edges.contains(&edge) {
                self.trails(longer(&path, edge, to), asked, found);
            }
        }
    }

    fn shortest(&self, from: &VertexId, to: &VertexId, asked: &Question, hops_max: u32) -> Vec<Path> {
        let (mut level, mut seen) = (vec![start(from)], BTreeSet::new());
        for _ in 0..hops_max {
            if level.iter().any(|path| path.vertices.last() == Some(to)) {
                break;
            }
            seen.extend(level.iter().filter_map(|path| path.vertices.last().cloned()));
            for path in std::mem::take(&mut level) {
                for (edge, next) in self.steps(&path.vertices[path.edges.len()], asked) {
                    if !seen.contains(&next) && (next == *to || self.is_open(&next, asked)) {
                        level.push(longer(&path, edge, next));
                    }
                }
            }
        }
        level.into_iter().filter(|path| path.vertices.last() == Some(to)).collect()
    }

    fn shown_vertices(&self, ids: &BTreeSet<VertexId>, asked: &Question) -> Vec<Vertex> {
        let there = ids.iter().filter_map(|id| self.vertex(id));
        there
            .map(|vertex| Vertex { properties: shown(&vertex.properties, asked), ..vertex.clone() })
            .collect()
    }

    /// Asks `graph` one random question in each form. Gives how much the answers had.
    pub async fn compare(&self, graph: &dyn Graph, dice: &mut Dice) -> usize {
        let asked = Question::random(dice);
        let (from, hops, properties) = (&asked.from[..], asked.hops(), &asked.properties);
        let near =
            neighbours(graph, from, &hops.step).await.and_then(|answer| answer.whole()).expect("edges");
        for (at, found) in from.iter().zip(near) {
            let edges: Vec<Edge> = self.steps(at, &asked).into_iter().map(|(edge, _)| edge).collect();
            assert_eq!(sorted(&found), sorted(&edges), "neighbours, {asked:?}");
        }
        let (ends, edges) = self.walks(&asked);
        let found = hop_ids(graph, from, &hops).await.and_then(|answer| answer.whole());
        assert_eq!(found, Ok(ends.iter().cloned().collect()), "ids, {asked:?}");
        let found = hop_vertices(graph, from, &hops, properties).await.and_then(|answer| answer.whole());
        assert_eq!(found, Ok(self.shown_vertices(&ends, &asked)), "vertices, {asked:?}");
        let found = hop_edges(graph, from, &hops).await.and_then(|answer| answer.whole());
        assert_eq!(found, Ok(edges.into_values().collect()), "edges, {asked:?}");

        let few = hop_ids(graph, from, &Hops { limit: Some(3), ..hops.clone() }).await.expect("ids");
        assert_eq!((few.found.len(), few.spent), (ends.len().min(3), None), "limit, {asked:?}");
        assert!(few.found.iter().all(|id| ends.contains(id)), "limit, {asked:?}");

        self.compare_subgraph(graph, &asked).await;
        ends.len()
            .min(self.compare_paths(graph, &asked).await)
            .min(self.compare_shortest(graph, &asked, dice.id()).await)
    }

    async fn compare_subgraph(&self, graph: &dyn Graph, asked: &Question) {
        let vertices = self.shown_vertices(&self.walks(&Question { min: 0, ..asked.clone() }).0, asked);
        let steps = vertices.iter().flat_map(|vertex| self.steps(&vertex.id, asked));
        let inside = steps.filter(|(_, to)| vertices.iter().any(|vertex| vertex.id == *to));
        let edges: BTreeMap<EdgeId, Edge> = inside.map(|(edge, _)| (edge.id.clone(), edge)).collect();
        let found = subgraph(graph, &asked.from, &asked.hops(), &asked.properties).await;
        let found = found.and_then(|answer| answer.whole()).expect("a sub-graph");
        assert_eq!(sorted(&found.vertices), sorted(&vertices), "sub-graph, {asked:?}");
        assert_eq!(found.edges, edges.into_values().collect::<Vec<_>>(), "sub-graph, {asked:?}");
    }

    async fn compare_paths(&self, graph: &dyn Graph, asked: &Question) -> usize {
        let (asked, mut paths) =
            (Question { min: asked.min.min(3), max: asked.max.min(3), ..asked.clone() }, Vec::new());
        for from in asked.from.iter().collect::<BTreeSet<_>>() {
            self.trails(start(from), &asked, &mut paths);
        }
        let found = hop_paths(graph, &asked.from, &asked.hops()).await.and_then(|answer| answer.whole());
        assert_eq!(sorted(&found.expect("paths")), sorted(&paths), "paths, {asked:?}");
        paths.len()
    }

    async fn compare_shortest(&self, graph: &dyn Graph, asked: &Question, to: VertexId) -> usize {
        let (from, Hops { step, through, .. }, hops_max) = (&asked.from[0], asked.hops(), asked.max + 2);
        let (paths, search) =
            (self.shortest(from, &to, asked, hops_max), Search { through, ..Search::all(step, hops_max) });
        let all = shortest_paths(graph, from, &to, &search).await.and_then(|answer| answer.whole());
        assert_eq!(sorted(&all.expect("paths")), sorted(&paths), "all to {to:?}, {asked:?}");
        let one =
            shortest_paths(graph, from, &to, &Search { paths_max: 1, ..search }).await.expect("a path").found;
        assert_eq!(one.len(), paths.len().min(1), "one to {to:?}, {asked:?}");
        assert!(one.iter().all(|path| paths.contains(path)), "one to {to:?}, {asked:?}");
        paths.len()
    }
}

impl Question {
    fn random(dice: &mut Dice) -> Self {
        let min = dice.below(4) as u32;
        let types: [&[&str]; 5] = [&[], &[], &["K"], &["L", "K", "L"], &["KK", "none", "L"]];
        let properties = [Properties::None, Properties::All, Properties::Named(vec!["text".into()])];
        Self {
            from: (0..=dice.below(3))
                .map(|_| if dice.one_in(5) { id(dice.below(HUBS)) } else { dice.id() })
                .collect(),
            direction: [Direction::Out, Direction::In, Direction::Both][dice.below(3) as usize],
            types: types[dice.below(5) as usize].to_vec(),
            edges_below: dice.one_in(3).then_some(7),
            through_below: dice.one_in(3).then_some(8),
            ends_label: dice.one_in(3).then_some("A"),
            properties: properties[dice.below(3) as usize].clone(),
            min,
            max: min + dice.below(3) as u32,
        }
    }

    fn hops(&self) -> Hops {
        let below =
            |end: Option<i64>| end.map(|end| Filter::Compare("n".into(), Compare::Less, Value::Int(end)));
        let step = Step {
            direction: self.direction,
            types: self.types.iter().map(|&name| name.into()).collect(),
            filter: below(self.edges_below),
            properties: self.properties.clone(),
            ..Step::default()
        };
        Hops {
            through: Wanted { filter: below(self.through_below), ..Wanted::default() },
            ends: Wanted { labels: self.ends_label.into_iter().map(Into::into).collect(), filter: None },
            ..Hops::between(self.min, self.max, step)
        }
    }
}

fn is_below(properties: &Fields, end: Option<i64>) -> bool {
    end.is_none_or(|end| matches!(properties.get("n"), Some(Value::Int(n)) if *n < end))
}

fn shown(properties: &Fields, asked: &Question) -> Fields {
    let mut shown = properties.clone();
    shown.retain(|name, _| match &asked.properties {
        Properties::None => false,
        Properties::Named(names) => names.contains(name),
        Properties::All => true,
    });
    shown
}

fn start(at: &VertexId) -> Path {
    Path { vertices: vec![at.clone()], edges: Vec::new() }
}

fn longer(path: &Path, edge: Edge, to: VertexId) -> Path {
    let mut path = path.clone();
    path.edges.push(edge);
    path.vertices.push(to);
    path
}

pub fn sorted<T: std::fmt::Debug>(all: &[T]) -> Vec<String> {
    let mut all: Vec<String> = all.iter().map(|one| format!("{one:?}")).collect();
    all.sort_unstable();
    all
}
