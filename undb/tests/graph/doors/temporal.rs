//! Dates, times and durations through both protocols, and in the filters and indexes of real stores.

use boltr::BoltValue;
use boltr::message::ClientMessage;
use boltr::types::{
    BoltDate, BoltDateTime, BoltDateTimeZoneId, BoltDuration, BoltLocalDateTime, BoltLocalTime, BoltTime,
};
use serde_json::{Value, json};

use super::client::{dict, post};
use super::{JSON, make_table, open, world};

#[test]
fn temporal_values_are_stored_found_and_returned_by_both_protocols() {
    make_table("doors-temporal");
    let mut bolt = open("doors-temporal");
    let http = |what: &str, body: Value| {
        post(&world::dev().graph_http, &format!("doors-temporal/{what}"), JSON, &body.to_string())
    };
    let (seconds, nanoseconds, tz_offset_seconds) = (-1, 500_000_000, 3600);
    let cases = [
        ("date", "1969-12-31", BoltValue::Date(BoltDate { days: -1 })),
        ("localtime", "00:00:00.5", BoltValue::LocalTime(BoltLocalTime { nanoseconds })),
        ("time", "00:00:00.5+01:00", BoltValue::Time(BoltTime { nanoseconds, tz_offset_seconds })),
        (
            "localdatetime",
            "1969-12-31T23:59:59.5",
            BoltValue::LocalDateTime(BoltLocalDateTime { seconds, nanoseconds }),
        ),
        (
            "datetime",
            "1970-01-01T00:59:59.5+01:00",
            BoltValue::DateTime(BoltDateTime { seconds, nanoseconds, tz_offset_seconds }),
        ),
        (
            "datetime",
            "1970-01-01T08:59:59.5+09:00[Asia/Tokyo]",
            BoltValue::DateTimeZoneId(BoltDateTimeZoneId {
                seconds,
                nanoseconds,
                tz_id: "Asia/Tokyo".into(),
            }),
        ),
        (
            "duration",
            "P1Y2M3DT-0.5S",
            BoltValue::Duration(BoltDuration { months: 14, days: 3, seconds, nanoseconds }),
        ),
    ];
    bolt.run("CREATE INDEX FOR (n:Event) ON (n.at)").expect("an index");
    for (kind, text, value) in cases {
        let query = "CREATE (n:Event {at: $v, all: [$v]})".into();
        bolt.ask(ClientMessage::Run {
            query,
            parameters: dict([("v", value.clone())]),
            extra: bolt.extra.clone(),
        })
        .expect(text);
        bolt.ask(ClientMessage::pull_all()).expect(text);
        let found = bolt.run(&format!("MATCH (n:Event {{at: {kind}('{text}')}}) RETURN n.at, n.all[0]"));
        assert_eq!(found, Ok(vec![vec![value.clone(), value]]));
        let tagged = json!({"$type": kind, "value": text});
        let query = "MATCH (n) WHERE n.all = [$v] RETURN n.at";
        assert_eq!(
            http("cypher", json!({"query": query, "parameters": {"v": tagged}})).1["rows"],
            json!([[tagged]])
        );
    }
    assert_eq!(bolt.int("MATCH (n:Event) WHERE n.at < datetime('1970-01-01T00:00Z') RETURN count(n)"), 2);

    let day = |text: &str| json!({"$type": "date", "value": text});
    let edge = |to: i64, on: &str| json!({"from": 0, "type": "T", "rank": 0, "to": to, "properties": {"on": day(on)}});
    let vertices = [0, 1, 2].map(|id| json!({"id": id}));
    assert_eq!(
        http("write", json!({"vertices": vertices, "edges": [edge(1, "1960-01-01"), edge(2, "2020-01-01")]}))
            .0,
        200
    );
    for condition in [day("2020-01-01"), json!({">": day("1999-12-31")})] {
        let (_, answer) =
            http("neighbours", json!({"from": 0, "where": {"on": condition}, "edge_properties": true}));
        assert_eq!(answer["edges"], json!([[edge(2, "2020-01-01")]]));
    }
    let (status, answer) =
        http("cypher", json!({"query": "RETURN $v", "parameters": {"v": day("2023-02-29")}}));
    assert!(status == 400 && answer.to_string().contains("day must be from 1 to 28"), "{answer}");

    bolt.run("CREATE CONSTRAINT FOR (d:Day) REQUIRE d.on IS UNIQUE").expect("a constraint");
    bolt.run("CREATE (:Day {on: date('2020-W01-3')})").expect("the first of its value");
    bolt.refused("CREATE (:Day {on: date('2020')})", "`on` = 2020-01-01");

    bolt.begin();
    let [first, second] =
        [(); 2].map(|()| bolt.run("RETURN datetime.transaction(), datetime()").expect("it runs"));
    assert!(first[0][0] == second[0][0] && first[0][1] != second[0][1], "{first:?} and {second:?}");
}
