"""What the examples do not show, as an official driver sees it: graph values, pages, summaries, errors, partial answers."""

import logging

from neo4j import GraphDatabase, Query, RoutingControl, exceptions

logging.getLogger("neo4j.notifications").disabled = True


def refused(kind, call):
    try:
        call()
    except kind as error:
        assert not error.is_retryable(), error
        return error
    raise AssertionError(f"no {kind.__name__}")


with GraphDatabase.driver("neo4j://localhost", auth=("neo4j", "any")) as driver:
    driver.verify_connectivity()
    ask = driver.execute_query
    assert ask("CREATE INDEX FOR (c:City) ON (c.name)").summary.counters.indexes_added == 1
    given = {"name": "Ur", "list": [1.5, -2.0], "bytes": bytearray(b"\0\xff"), "long": "x" * 70_000, "yes": True}
    made = ask("CREATE (a:City $given)-[:ROAD {km: 60}]->(:City)<-[:RIVER]-(:Port) RETURN a", given=given)
    assert dict(made.records[0]["a"]) == given and made.records[0]["a"].labels == {"City"}
    assert (made.summary.counters.nodes_created, made.summary.counters.relationships_created) == (3, 2)

    path, road = ask("MATCH p = (:City {name: 'Ur'})-[r]-()--(:Port) RETURN p, r").records[0]
    ur, middle, port = path.nodes
    ends = [(edge.type, edge.start_node, edge.end_node) for edge in path.relationships]
    assert ends == [("ROAD", ur, middle), ("RIVER", port, middle)] and road == path.relationships[0] and road["km"] == 60

    refused(exceptions.CypherSyntaxError, lambda: ask("MATCH (n RETURN n"))
    refused(exceptions.ClientError, lambda: ask("CREATE (:No)", routing_=RoutingControl.READ))
    refused(exceptions.ClientError, lambda: ask("RETURN 1", database_="no-such-table"))

    with driver.session(fetch_size=7) as session:
        with session.begin_transaction() as tx:
            results = [tx.run("UNWIND range(1, $n) AS i CREATE (:No) RETURN i", n=n) for n in (20, 14)]
            assert [result.value() for result in results] == [list(range(1, 21)), list(range(1, 15))]
            tx.rollback()
        assert session.run("MATCH (n:No) RETURN count(n)").single()[0] == 0

        friends = "MATCH (:Person {name: 'Arthur'})-->(friend) RETURN friend"
        error = refused(exceptions.ClientError, lambda: session.run(Query(friends, {"undb.edges": 1})).consume())
        assert "budget of edges" in error.message, error
        summary = session.run(Query(friends, {"undb.edges": 1, "undb.partial": True})).consume()
        assert summary.metadata["partial"] == "edges" and any(s.is_notification for s in summary.gql_status_objects)

print("ok")
