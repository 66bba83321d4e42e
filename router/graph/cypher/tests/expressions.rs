//! Expressions where the TCK does not look: functions that it lacks, the ends of ranges, and queries that mean harm.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use async_trait::async_trait;
use undb_cypher::{Error, Kind, Parameters, Statement, prepare, vertex_of_element_id};
use undb_graph_model::*;

/// Has 32 MiB for a query, and a clock that moves whenever it is looked at.
#[derive(Default)]
struct Counted {
    graph: MemoryGraph,
    looks: AtomicUsize,
    reads: AtomicUsize,
}

#[async_trait]
impl Graph for Counted {
    async fn vertices(&self, ids: &[VertexId], properties: &Properties) -> Result<Vec<Option<Vertex>>> {
        self.reads.fetch_add(1, Relaxed);
        self.graph.vertices(ids, properties).await
    }

    async fn edges(&self, from: &[VertexId], step: &Step) -> Result<Vec<Vec<Edge>>> {
        self.reads.fetch_add(1, Relaxed);
        self.graph.edges(from, step).await
    }

    async fn find(&self, lookup: &Lookup, from: Option<Cursor>) -> Result<Found> {
        self.graph.find(lookup, from).await
    }

    async fn fresh_id(&self) -> Result<i64> {
        self.graph.fresh_id().await
    }

    fn charge(&self, bytes: usize) -> Result<()> {
        if bytes == 0 && self.looks.fetch_add(1, Relaxed) > 1000 {
            return Err(undb_graph_model::Error::Spent(Limit::Time));
        }
        self.graph.charge(bytes)
    }
}

impl Counted {
    /// The values of all rows, as text.
    fn ask(&mut self, query: &str) -> Result<String, Error> {
        let Statement::Query(query) = prepare(query)? else { panic!("not a query") };
        self.graph.set_budget(32 << 20);
        (self.looks, self.reads) = Default::default();
        let transaction = Transaction::default();
        let answer = futures::executor::block_on(query.run(&transaction.over(self), &Parameters::new()))?;
        if let Some(limit) = answer.partial {
            return Err(undb_graph_model::Error::Spent(limit).into());
        }
        self.graph.apply(&transaction.into_changes());
        Ok(answer.rows.iter().flatten().map(|value| value.to_string()).collect::<Vec<_>>().join(", "))
    }
}

/// Its value, or the detail of its error, or the budget that it has spent.
fn outcome(expression: &str) -> String {
    Counted::default().ask(&format!("RETURN {expression}")).unwrap_or_else(|error| match error.kind {
        Kind::Graph(undb_graph_model::Error::Spent(limit)) => limit.to_string(),
        _ => error.detail.into(),
    })
}

/// Each line is `expression => outcome`.
fn assert_outcomes(cases: &str) {
    let cases = cases.lines().map(|case| case.trim().split_once(" => ").expect("an arrow"));
    let wrong =
        cases.map(|(asked, wanted)| (asked, wanted, outcome(asked))).filter(|(_, wanted, is)| wanted != is);
    assert_eq!(wrong.collect::<Vec<_>>(), []);
}

#[test]
fn functions_give_what_the_manual_of_neo4j_says() {
    assert_outcomes(
        r"left('häßlich', 3), right('häßlich', 5), substring('häß', 1, 9), substring('a', 7) => 'häß', 'ßlich', 'äß', ''
        left('a', -1) => NumberOutOfRange
        trim(' a '), lTrim(' a '), rTrim(' a '), toUpper('ß'), size('äö') => 'a', 'a ', ' a', 'SS', 2
        replace('hello', 'l', 'w'), split('ab', ''), split('a,,b', ',') => 'hewwo', ['a', 'b'], ['a', '', 'b']
        'a' + 1, 1.5 + 'a', 'a' || 'b', [1] || [2], 0 + [1] => 'a1', '1.5a', 'ab', [1, 2], [0, 1]
        'a' || 1 => InvalidArgumentType
        'Ann' =~ '(?i)a.*', 'Anna' =~ 'Ann', 'ab' =~ 'a|ab', 1 =~ 'a' => true, false, true, null
        'a' =~ '(' => InvalidArgumentValue
        round(2.5), round(-2.5), round(-0.5), round(1.005, 2), round(-1.55, 1) => 3.0, -2.0, 0.0, 1.01, -1.6
        round(1.5, 9223372036854775807), round(0.0 / 0.0, 2), round(0.49999999999999994) => 1.5, NaN, 0.0
        sign(-0.1), abs(-2), floor(-1.5), log10(1000), degrees(pi()), isNaN(0 / 0.0) => -1, 2, -2.0, 3.0, 180.0, true
        toString(1e7), toString(0.0001), toString(-1 / 0.0) => '1.0E7', '1.0E-4', '-Infinity'
        toInteger('9007199254740993'), toIntegerOrNull(1e19), toFloat('nan'), toInteger(' 7 ') => 9007199254740993, null, null, 7
        toIntegerList(['1', 'x', [], 2.9]), toStringOrNull({}), nullIf(1, 1.0) => [1, null, null, 2], null, null
        isEmpty([]), isEmpty(''), isEmpty({a: 1}), exists({a: 1}.b) => true, true, false, false
        reduce(sum = 0, x IN [1, 2, 3] | sum * 10 + x), [x IN [1, 2] | [x IN [x, 3] | x]] => 123, [[1, 3], [2, 3]]
        [m IN [{a: 1, b: 2}] | [m {.a, .z, c: 3}, m {.*, a: 0}]] => [[{a: 1, c: 3, z: null}, {a: 0, b: 2}]]
        CASE 2 WHEN 1, 2 THEN 'few' END, coalesce(1, 1 / 0), false AND 1 / 0 = 1 => 'few', 1, false
        randomUUID() =~ '[0-9a-f]{8}-[0-9a-f]{4}-4[0-9a-f]{3}-[89ab][0-9a-f]{3}-[0-9a-f]{12}' => true
        randomUUID() = randomUUID(), rand() = rand(), timestamp() = timestamp() => false, false, true
        size(1, 2) => InvalidNumberOfArguments
        point({x: 1, y: 2}) => Unsupported",
    );
}

#[test]
fn integers_never_wrap() {
    assert_outcomes(
        "9223372036854775807 + 1 => IntegerOverflow
        -9223372036854775808 / -1 => IntegerOverflow
        toInteger(1e19) => IntegerOverflow
        toInteger('12345678901234567890') => IntegerOverflow
        -(-9223372036854775808) => IntegerOverflow
        abs(-9223372036854775808) => IntegerOverflow
        -9223372036854775808 % -1 => 0
        1 % 0 => DivisionByZero
        [1][-9223372036854775808], [1][-9223372036854775808..9223372036854775807] => null, [1]
        range(9223372036854775806, 9223372036854775807, 9223372036854775807) => [9223372036854775806]
        9007199254740993 = 9007199254740992.0, 9007199254740993 > 9007199254740992.0 => false, true",
    );
}

#[test]
fn what_would_take_all_memory_or_time_ends_in_an_error() {
    assert_outcomes(
        "range(-9223372036854775808, 9223372036854775807) => ValueTooLarge
        size(range(0, 5000000)) => bytes
        reduce(s = 'ab', x IN range(1, 60) | s + s) => bytes
        reduce(l = [1], x IN range(1, 60) | l + l) => bytes
        reduce(l = [1], x IN range(1, 60) | [l, l]) => ValueTooLarge
        reduce(l = [], x IN range(1, 100000) | [l]) => ValueTooLarge
        reduce(m = {}, x IN range(1, 100000) | {a: m}) => ValueTooLarge
        reduce(s = 'aaaa', x IN range(1, 4) | replace(s, 'a', s)) => ValueTooLarge
        split(reduce(s = 'ab', x IN range(1, 20) | s + s), '') => bytes
        size([x IN range(1, 9999) | [y IN range(1, 9999) | y]]) => bytes
        [l IN [range(1, 9999)] | any(x IN l WHERE any(y IN l WHERE any(z IN l WHERE false)))] => time
        'a' =~ '((a{999}){999}){999}' => InvalidArgumentValue
        reduce(s = 'a', x IN range(1, 22) | s + s) =~ '.*a.{999}b' => InvalidArgumentValue
        reduce(s = 'a', x IN range(1, 12) | s + s) =~ '(a+)+b' => false",
    );
}

#[test]
fn what_a_loop_has_dropped_is_not_charged() {
    let mut graph = Counted::default();
    graph.ask("RETURN size(reduce(l = [], x IN range(1, 1400) | l + x))").expect("39 MB made, 56 kB held");
}

/// The thread of a test has the 2 MiB of stack that one of a server has.
#[test]
fn no_nesting_overflows_the_stack() {
    let nestings = [("(", ")"), ("[", "][0]"), ("- ", ""), ("", " + 1"), ("abs(", ")"), ("{a: ", "}.a")];
    let loops =
        [("[x IN [1] | ", "][0]"), ("reduce(s = 1, x IN [1] | ", ")"), ("CASE WHEN true THEN ", " END")];
    for (before, after) in nestings.into_iter().chain(loops) {
        for depth in [8, 30, 49, 98, 20_000] {
            let outcome = outcome(&format!("{}rand(){} < 999", before.repeat(depth), after.repeat(depth)));
            assert!(depth > 8 || outcome == "true", "{before}{after}: {outcome}");
            assert!(depth < 20_000 || outcome != "true", "{before}{after} has no bound");
        }
    }
    assert_eq!(outcome(&["1 = 2"; 200].join(" OR ")), "false");
}

#[test]
fn aggregates_pass_over_null_and_keep_their_digits() {
    let of = |list: &str, asked: &str| Counted::default().ask(&format!("UNWIND {list} AS x RETURN {asked}"));
    let all = "count(x), sum(x), avg(x), stDev(x), percentileCont(x, 0.25), percentileDisc(x, 0.5)";
    assert_eq!(of("[3, null, 1, 2]", all).as_deref(), Ok("3, 6, 2.0, 1.0, 1.5, 2"));
    assert_eq!(of("[]", all).as_deref(), Ok("0, 0, null, 0.0, null, null"));
    assert_eq!(of("[1e12 + 1, 1e12 + 3]", "stDevP(x)").as_deref(), Ok("1.0"));
    assert_eq!(of("[1, 1.0, [1], [1.0]]", "count(DISTINCT x)").as_deref(), Ok("2"));
    assert_eq!(
        of("[9223372036854775807, 1]", "sum(x)").map_err(|error| error.detail),
        Err("IntegerOverflow")
    );
}

#[test]
fn a_loop_over_many_elements_reads_them_together() {
    let mut graph = Counted::default();
    graph.ask("CREATE (a:A) WITH a UNWIND range(1, 50) AS n CREATE (a)-[:R]->({n: n})").expect("a star");
    for (asked, wanted) in [
        ("reduce(sum = 0, r IN rels | sum + endNode(r).n)", "1275"),
        ("size([r IN rels WHERE endNode(r).n > 40])", "10"),
        ("all(end IN [r IN rels | endNode(r)] WHERE (end)<--(:A))", "true"),
    ] {
        let answer = graph.ask(&format!("MATCH (:A)-[r]->() WITH collect(r) AS rels RETURN {asked}"));
        assert_eq!(answer.as_deref(), Ok(wanted));
        assert!(graph.reads.load(Relaxed) < 10, "{asked}: {:?} reads", graph.reads);
    }
}

#[test]
fn ids_are_those_of_the_graph() {
    let mut graph = Counted::default();
    let put = VertexChange::Put { labels: Vec::new(), properties: Fields::new(), is_new: false };
    let ids = [VertexId::Int(7), VertexId::Text("7".into())];
    graph
        .graph
        .apply(&Changes { vertices: ids.clone().map(|id| (id, put.clone())).into(), ..Changes::default() });
    assert_eq!(
        graph.ask("MATCH (n) RETURN id(n), elementId(n) ORDER BY n").as_deref(),
        Ok("7, 'i:7', '7', 't:7'")
    );
    assert_eq!(["i:7", "t:7"].map(vertex_of_element_id), ids.map(Some));
    assert_eq!(["i:07", "7"].map(vertex_of_element_id), [None, None]);
}

#[test]
fn an_error_says_what_and_where() {
    let error =
        Counted::default().ask("WITH 'ä' AS a\nRETURN 'ö' + a, 1 + size(7)").expect_err("7 has no size");
    assert_eq!(error.text, "size() takes a list or a string or bytes, not an integer (line 2, column 21)");
}
