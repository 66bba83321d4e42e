//! SORT, with the replies that Redis gives.

use crate::tests::Client;

#[tokio::test]
async fn collections_are_sorted_by_their_elements_or_by_other_keys() {
    let mut client = Client::new(None);
    for line in ["RPUSH l 10 2 1", "SADD s b a", "ZADD z 1 b 2 a", "MSET w1 5 w2 -1 text x", "HSET h10 f ten"]
    {
        client.ask(line).await;
    }
    for (line, reply) in [
        ("SORT l", "*3 $1 1 $1 2 $2 10"),
        ("SORT_RO l ALPHA DESC", "*3 $1 2 $2 10 $1 1"),
        ("SORT l LIMIT 1 -1", "*2 $1 2 $2 10"),
        ("SORT l LIMIT -5 1", "*1 $1 1"),
        ("SORT l LIMIT 9 1", "*0"),
        ("SORT l BY w*", "*3 $1 2 $2 10 $1 1"),
        ("SORT l BY nosort GET # GET h*->f LIMIT 0 2", "*4 $2 10 $3 ten $1 2 $-1"),
        ("SORT z BY nosort DESC", "*2 $1 a $1 b"),
        ("SORT s", "-ERR One or more scores can't be converted into double"),
        ("SORT s ALPHA STORE text", ":2"),
        ("LRANGE text 0 -1", "*2 $1 a $1 b"),
        ("SORT missing STORE text", ":0"),
        ("EXISTS text", ":0"),
        ("COMMAND GETKEYS SORT l GET store STORE a STORE b", "*2 $1 l $1 b"),
        ("SORT w1", "-WRONGTYPE Operation against a key holding the wrong kind of value"),
        ("SORT_RO l STORE text", "-ERR syntax error"),
        ("SORT l LIMIT 1", "-ERR syntax error"),
    ] {
        assert_eq!(client.ask(line).await, reply, "{line}");
    }
}
