"""The rows that use Cypher."""

from undb_breadth.servers import Neo4j
from undb_breadth.trial import Records, Row, Step, Trial


def name_of(number: int) -> str:
    return f"name-{number:06}"


def person(number: int) -> dict[str, int | str]:
    return {"id": number, "score": number, "name": name_of(number)}


def people_indexes(t: Trial) -> None:
    t.schema(*(f"CREATE INDEX IF NOT EXISTS FOR (p:Person) ON (p.{name})" for name in person(0)))


def create_people(t: Trial, batch: int = 100) -> list[Records]:
    return t.unwind("CREATE (p:Person) SET p = row", map(person, range(t.n)), batch)


def people(t: Trial) -> None:
    people_indexes(t)
    create_people(t, 1000)


def authors(t: Trial) -> None:
    people_indexes(t)
    t.unwind("CREATE (p:Person)-[:WROTE]->(:Post {id: row.id}) SET p = row", map(person, range(t.n)), 1000)


def accounts(t: Trial) -> None:
    t.schema("CREATE CONSTRAINT IF NOT EXISTS FOR (a:Account) REQUIRE a.id IS UNIQUE")
    t.unwind("CREATE (:Account {id: row})", range(0, t.n, 2), 1000)


def query(text: str) -> Step:
    return lambda t: t.cypher(text)


def lookups(text: str, count: int) -> Step:
    """Returns a step that runs a statement with `count` random values of $x."""
    return lambda t: [t.cypher(text, x=number) for number in t.picks(count)]


def link_people(t: Trial, batch: int = 100) -> list[Records]:
    text = "MATCH (a:Person {id: row[0]}) MATCH (b:Person {id: row[1]}) CREATE (a)-[:KNOWS]->(b)"
    return t.unwind(text, map(list, enumerate(t.picks(t.n))), batch)


def name_prefixes(t: Trial) -> list[Records]:
    text = "MATCH (p:Person) WHERE p.name STARTS WITH $x RETURN p.id ORDER BY p.id"
    return [t.cypher(text, x=name_of(number)[:-1]) for number in t.picks(10)]


edges = query("MATCH (a:Person)-[:KNOWS]->(b) RETURN a.id, b.id ORDER BY a.id, b.id")
totals = query("MATCH (p:Person) RETURN count(p), sum(p.score)")

# fmt: off
ROWS = [
    Row("Cypher lookup by index", 400, lookups("MATCH (p:Person {id: $x}) RETURN p.name", 100), people,
        work=1, peer=Neo4j),
    Row("Cypher range of 10 by index", 400,
        lookups("MATCH (p:Person) WHERE p.score >= $x AND p.score < $x + 10 RETURN p.id ORDER BY p.id", 10), people,
        work=1, peer=Neo4j),
    Row("Cypher STARTS WITH by index", 400, name_prefixes, people, work=1, peer=Neo4j),
    Row("Cypher count of edges", 300, lambda t: [t.cypher("MATCH ()-[r:WROTE]->() RETURN count(r)") for _ in range(3)],
        authors, peer=Neo4j),
    Row("Cypher UNWIND CREATE vertices", 200, create_people, people_indexes, totals, peer=Neo4j),
    Row("Cypher UNWIND edges, 100 a batch", 100, link_people, people, edges, peer=Neo4j),
    Row("Cypher UNWIND edges, one batch", 60, lambda t: link_people(t, batch=t.n), people, edges, peer=Neo4j),
    Row("Cypher UNWIND MERGE vertices", 100,
        lambda t: t.unwind("MERGE (a:Account {id: row}) SET a.visits = 1", range(t.n)),
        accounts, query("MATCH (a:Account) RETURN count(a), sum(a.visits)"), peer=Neo4j),
]
# fmt: on
