//! Random patterns on random graphs, against a matcher that tries everything.

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use super::{Call, Watched};

const VERTICES: usize = 6;
const NODES: usize = 3;

struct World {
    /// Whether it has the label A, and its property `k`.
    vertices: Vec<(bool, Option<i64>)>,
    edges: Vec<Edge>,
}

struct Edge {
    ends: [usize; 2],
    is_t: bool,
    k: Option<i64>,
}

struct Link {
    nodes: [usize; 2],
    is_directed: bool,
    needs_t: bool,
    k: Option<i64>,
    length: Option<(usize, usize)>,
}

/// Its text, and whether it is true of the vertices of the nodes.
type Condition = (String, Box<dyn Fn(&World, &[usize]) -> bool>);

fn maybe(rng: &mut StdRng, chance: f64) -> Option<i64> {
    rng.random_bool(chance).then(|| rng.random_range(0..2))
}

fn world(rng: &mut StdRng) -> (World, Watched) {
    let vertices: Vec<_> = (0..VERTICES).map(|_| (rng.random(), maybe(rng, 0.8))).collect();
    let edge = |_| Edge {
        ends: [0; 2].map(|_| rng.random_range(0..VERTICES)),
        is_t: rng.random(),
        k: maybe(rng, 0.8),
    };
    let edges: Vec<Edge> = (0..9).map(edge).collect();
    let mut graph = Watched { is_indexed: rng.random(), ..Watched::default() };
    for (id, (is_a, k)) in (0..).zip(&vertices) {
        graph.put_vertex(id, if *is_a { &["A"] } else { &[] }, k.map(|k| ("k", k)).as_slice());
    }
    for (rank, Edge { ends: [from, to], is_t, k }) in (0..).zip(&edges) {
        let properties: Vec<_> = k.map(|k| ("k", k)).into_iter().chain([("n", rank)]).collect();
        graph.put_edge([*from as i64, rank, *to as i64], if *is_t { "T" } else { "U" }, &properties);
    }
    (World { vertices, edges }, graph)
}

fn condition(rng: &mut StdRng) -> Condition {
    let (a, b, k) = (rng.random_range(0..NODES), rng.random_range(0..NODES), rng.random_range(0..2));
    let of = move |world: &World, at: &[usize], node: usize| world.vertices[at[node]].1;
    match rng.random_range(0..8) {
        0 => (format!("n{a}:A"), Box::new(move |world, at| world.vertices[at[a]].0)),
        1 => (format!("n{a}.k = {k}.0"), Box::new(move |world, at| of(world, at, a) == Some(k))),
        2 => (
            format!("NOT {k} < n{a}.k"),
            Box::new(move |world, at| of(world, at, a).is_some_and(|it| it <= k)),
        ),
        3 => (
            format!("(n{a}.k IS NULL OR n{a}.k <> {k})"),
            Box::new(move |world, at| of(world, at, a) != Some(k)),
        ),
        4 => (format!("id(n{a}) IN [1, 2, 4, 9]"), Box::new(move |_, at| [1, 2, 4].contains(&at[a]))),
        5 => (format!("id(n{a}) = id(n{b}) + {k}"), Box::new(move |_, at| at[a] == at[b] + k as usize)),
        6 => (
            format!("NOT (n{a})-->(n{b})"),
            Box::new(move |world, at| world.edges.iter().all(|it| it.ends != [at[a], at[b]])),
        ),
        _ => (
            format!("n{a}.k = n{b}.k"),
            Box::new(move |world, at| of(world, at, a).is_some() && of(world, at, a) == of(world, at, b)),
        ),
    }
}

impl Link {
    fn random(rng: &mut StdRng) -> Link {
        let length = *[None, None, None, Some((0, 1)), Some((1, 3)), Some((2, 2))]
            .choose(rng)
            .expect("there are some");
        let nodes = [0; 2].map(|_| rng.random_range(0..NODES));
        Link { nodes, is_directed: rng.random(), needs_t: rng.random_bool(0.3), k: maybe(rng, 0.2), length }
    }

    fn text(&self) -> String {
        let length = self.length.map_or(String::new(), |(min, max)| format!("*{min}..{max}"));
        let k = self.k.map_or(String::new(), |k| format!(" {{k: {k}}}"));
        let (of_type, head) = (if self.needs_t { ":T" } else { "" }, if self.is_directed { ">" } else { "" });
        format!("(n{})-[{of_type}{length}{k}]-{head}(n{})", self.nodes[0], self.nodes[1])
    }

    /// Each as the numbers of its edges.
    fn trails(&self, world: &World, [from, to]: [usize; 2], taken: &[usize]) -> Vec<Vec<usize>> {
        let (min, max) = self.length.unwrap_or((1, 1));
        let mut trails = Vec::from_iter((from == to && taken.len() >= min).then(|| taken.to_vec()));
        for (number, edge) in world.edges.iter().enumerate().filter(|_| taken.len() < max) {
            let next = match edge.ends {
                _ if taken.contains(&number)
                    || self.needs_t && !edge.is_t
                    || self.k.is_some() && self.k != edge.k =>
                {
                    continue;
                }
                [one, other] if one == from => other,
                [one, other] if other == from && !self.is_directed => one,
                _ => continue,
            };
            trails.extend(self.trails(world, [next, to], &[taken, &[number]].concat()));
        }
        trails
    }
}

/// For each way to match all links without an edge twice, the trail of each.
fn matches(world: &World, links: &[Link], at: &[usize]) -> Vec<Vec<Vec<usize>>> {
    links.iter().fold(vec![Vec::new()], |ways, link| {
        let trails = link.trails(world, link.nodes.map(|node| at[node]), &[]);
        let longer = |way: &Vec<Vec<usize>>| {
            let free = trails.iter().filter(|trail| way.iter().flatten().all(|edge| !trail.contains(edge)));
            free.map(|trail| [&way[..], std::slice::from_ref(trail)].concat()).collect::<Vec<_>>()
        };
        ways.iter().flat_map(longer).collect()
    })
}

fn sorted(mut rows: Vec<String>) -> Vec<String> {
    rows.sort();
    rows
}

#[test]
fn patterns_match_what_brute_force_finds() {
    let mut found = 0;
    for seed in 0..300 {
        let rng = &mut StdRng::seed_from_u64(seed);
        let (world, mut graph) = world(rng);
        let links: Vec<Link> = (0..rng.random_range(1..4)).map(|_| Link::random(rng)).collect();
        let conditions: Vec<Condition> = (0..rng.random_range(0..4)).map(|_| condition(rng)).collect();
        let start =
            *["MATCH", "MATCH (n0) MATCH", "MATCH (n0) OPTIONAL MATCH"].choose(rng).expect("there are some");
        let parts: String =
            links.iter().enumerate().map(|(at, link)| format!("p{at} = {}, ", link.text())).collect();
        let tests: String = conditions.iter().map(|(text, _)| format!(" AND {text}")).collect();
        let trails: Vec<_> =
            (0..links.len()).map(|at| format!("[r IN relationships(p{at}) | r.n]")).collect();
        let trails = format!("CASE WHEN n1 IS NOT NULL THEN [{}] END", trails.join(", "));
        let query = format!(
            "{start} {parts}(n0), (n1), (n2) WHERE true{tests} RETURN id(n0), id(n1), id(n2), {trails}"
        );
        let mut expected = Vec::new();
        for first in 0..VERTICES {
            let before = expected.len();
            let places = (0..VERTICES * VERTICES).map(|rest| [first, rest / VERTICES, rest % VERTICES]);
            for at in places.filter(|at| conditions.iter().all(|(_, holds)| holds(&world, at))) {
                let ways = matches(&world, &links, &at);
                expected.extend(ways.iter().map(|way| format!("{} {} {} {way:?}", at[0], at[1], at[2])));
            }
            if expected.len() == before && start.contains("OPTIONAL") {
                expected.push(format!("{first} null null null"));
            }
        }
        found += expected.len();
        assert_eq!(sorted(graph.rows(&query)), sorted(expected), "seed {seed}: {query}");
    }
    assert!(found > 3000, "{found}");
}

#[test]
fn a_pruned_walk_reaches_what_all_trails_do() {
    for seed in 0..200 {
        let rng = &mut StdRng::seed_from_u64(seed);
        let (world, mut graph) = world(rng);
        let (min, max) = (rng.random_range(0..3), *[1, 2, 3, 4, 9].choose(rng).expect("there are some"));
        let link = Link { nodes: [0, 1], length: Some((min, max)), ..Link::random(rng) };
        let pairs = (0..VERTICES * VERTICES).map(|pair| [pair / VERTICES, pair % VERTICES]);
        let reached = pairs.filter(|ends| !link.trails(&world, *ends, &[]).is_empty());
        let expected: Vec<String> = reached.map(|[from, to]| format!("{from} {to}")).collect();
        let query = format!("MATCH {} RETURN DISTINCT id(n0), id(n1)", link.text().replace("..9", ".."));
        assert_eq!(sorted(graph.rows(&query)), expected, "seed {seed}: {query}");
    }
}

/// Without DISTINCT, the same statement lists every path.
#[test]
fn far_ends_are_the_distinct_ends_of_all_paths() {
    let mut uses = 0;
    for seed in 0..400 {
        let rng = &mut StdRng::seed_from_u64(seed);
        let [mut graph, mut plain] = [(); 2].map(|()| world(&mut StdRng::seed_from_u64(seed)).1);
        let change = "MATCH (x)-[r {n: 0}]->(y) DELETE r CREATE (y)-[:T {k: 1}]->(x) WITH 1 AS one ";
        let mut query = if rng.random_bool(0.2) { change.to_owned() } else { String::new() };
        query +=
            ["MATCH (n0)", "MATCH (n0:A)", "OPTIONAL MATCH (n0 {k: 1})"].choose(rng).expect("there are some");
        let hops = rng.random_range(1..4);
        for at in 0..hops {
            let to = if rng.random_bool(0.1) { 0 } else { at + 1 };
            let link = Link { nodes: [at, to], ..Link::random(rng) };
            query += &format!("{} {}", if rng.random_bool(0.7) { " MATCH" } else { "," }, link.text());
            query += &format!(", (n{}{})", at + 1, if rng.random_bool(0.2) { ":A" } else { "" });
        }
        let values = match rng.random_range(0..5) {
            0 => format!("id(n{}), id(n{hops})", rng.random_range(0..hops)),
            1 => format!("n{hops}.k"),
            _ => format!("n{hops}"),
        };
        // Different vertices may be written alike.
        let shown = if values == format!("n{hops}") { format!("id({values})") } else { values.clone() };
        let mut expected = sorted(plain.rows(&format!("{query} RETURN {shown}")));
        expected.dedup();
        if values.contains(',') || rng.random() {
            query += &match shown == values {
                true => format!(" RETURN DISTINCT {values}"),
                false => format!(" WITH DISTINCT {values} RETURN {shown}"),
            };
            assert_eq!(sorted(graph.rows(&query)), expected, "seed {seed}: {query}");
        } else {
            let count = expected.iter().filter(|value| *value != "null").count();
            let found = graph.rows(&format!("{query} RETURN count(DISTINCT {values})"));
            assert_eq!(found, [count.to_string()], "seed {seed}: {query} RETURN count(DISTINCT {values})");
        }
        uses += usize::from(graph.calls().iter().any(|call| matches!(call, Call::FarEnds(_))));
    }
    assert!(uses > 100, "{uses}");
}

/// Unnamed relationships are not kept in rows unless something needs them.
#[test]
fn unnamed_relationships_match_what_brute_force_finds() {
    for seed in 0..200 {
        let rng = &mut StdRng::seed_from_u64(seed);
        let (world, mut graph) = world(rng);
        let links: Vec<Link> = (0..rng.random_range(1..4)).map(|_| Link::random(rng)).collect();
        let parts: String = links.iter().map(|link| format!("{}, ", link.text())).collect();
        let query = format!("MATCH {parts}(n0), (n1), (n2) RETURN id(n0), id(n1), id(n2)");
        let mut expected = Vec::new();
        for number in 0..VERTICES.pow(3) {
            let at = [number / VERTICES / VERTICES, number / VERTICES % VERTICES, number % VERTICES];
            expected
                .extend(vec![format!("{} {} {}", at[0], at[1], at[2]); matches(&world, &links, &at).len()]);
        }
        assert_eq!(sorted(graph.rows(&query)), expected, "seed {seed}: {query}");
    }
}

#[test]
fn shortest_paths_are_the_shortest_that_meet_their_conditions() {
    for seed in 0..100 {
        let rng = &mut StdRng::seed_from_u64(seed);
        let (world, mut graph) = world(rng);
        let link = Link {
            nodes: [0, 1],
            length: Some((rng.random_range(0..2), rng.random_range(1..6))),
            ..Link::random(rng)
        };
        let banned = rng.random_range(0..18);
        let test = if banned < 9 {
            format!("WHERE none(r IN relationships(p) WHERE r.n = {banned})")
        } else {
            String::new()
        };
        let (mut expected, mut pairs) = (Vec::new(), 0);
        for ends in (0..VERTICES * VERTICES).map(|pair| [pair / VERTICES, pair % VERTICES]) {
            let mut trails = link.trails(&world, ends, &[]);
            trails.retain(|trail| !trail.contains(&banned) && (ends[0] != ends[1] || trail.is_empty()));
            let least = trails.iter().map(Vec::len).min();
            pairs += usize::from(least.is_some());
            let shortest = trails.iter().filter(|trail| Some(trail.len()) == least);
            expected.extend(shortest.map(|trail| format!("{} {} {trail:?}", ends[0], ends[1])));
        }
        let query = |how| {
            format!(
                "MATCH p = {how}({}) {test} RETURN id(n0), id(n1), [r IN relationships(p) | r.n]",
                link.text()
            )
        };
        let single = graph.rows(&query("shortestPath"));
        assert!(single.len() == pairs && single.iter().all(|row| expected.contains(row)), "seed {seed}");
        assert_eq!(sorted(graph.rows(&query("allShortestPaths"))), sorted(expected), "seed {seed}");
    }
}

#[test]
fn merge_of_a_batch_does_what_merge_of_one_row_after_the_other_does() {
    let ends = "MATCH (a), (b) WHERE id(a) = x AND id(b) = y";
    let merges = [
        "MERGE (n:A {k: x})".to_owned(),
        "MERGE (n:A {k: x}) ON CREATE SET n.c = 0 ON MATCH SET n.c = n.c + 1".into(),
        "MERGE (n:A {k: x}) ON CREATE SET n.k = y".into(),
        "MERGE (n:A {k: x}) ON MATCH SET n += {k: y}".into(),
        "MERGE (n {k: x})-[:T]-(m {k: y})".into(),
        format!("{ends} MERGE (n:A {{k: x}}) ON CREATE SET b:A"),
        format!("{ends} MERGE (a)-[n:T]-(b) ON MATCH SET n.c = coalesce(n.c, 0) + 1"),
        format!("{ends} MERGE (a)-[:T]->(n:A {{k: y}})"),
        format!("{ends} MERGE (a)-[:T]-(n)-[:T]-(b)"),
        format!("{ends} MERGE (n:B {{j: coalesce(a.c, 0)}}) ON CREATE SET b.c = x"),
    ];
    for (seed, merge) in (0..60).zip(merges.iter().cycle()) {
        let rng = &mut StdRng::seed_from_u64(seed);
        let [mut at_once, mut in_turn] = [(); 2].map(|()| world(&mut StdRng::seed_from_u64(seed)).1);
        let pairs: Vec<[u8; 2]> = (0..12).map(|_| [0; 2].map(|_| rng.random_range(0..4))).collect();
        let query = |pairs: &[[u8; 2]]| {
            format!("UNWIND {pairs:?} AS it WITH it[0] AS x, it[1] AS y {merge} RETURN x, y")
        };
        let rows: Vec<String> = pairs.chunks(1).flat_map(|pair| in_turn.rows(&query(pair))).collect();
        assert_eq!(at_once.rows(&query(&pairs)), rows, "seed {seed}: {merge}");
        let all = "MATCH (n) OPTIONAL MATCH (n)-[r]->(m) RETURN n, r, m";
        assert_eq!(sorted(at_once.rows(all)), sorted(in_turn.rows(all)), "seed {seed}: {merge}");
    }
}
