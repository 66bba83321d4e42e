//! A table that is deleted and created again under a running proxy.

use super::{make_table, open, world};
use crate::harness::until;

#[test]
fn the_first_statement_after_a_table_is_recreated_uses_the_new_table() {
    const TABLE: &str = "doors-recreated";
    const COUNT: &str = "MATCH (n:Old) RETURN count(n)";
    const CREATE: &str = "CREATE (n:Old) RETURN count(n)";
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    make_table(TABLE);
    let mut bolt = open(TABLE);
    until("the proxy finds the table", || open(TABLE).run(COUNT).is_ok());
    assert_eq!(bolt.int(CREATE), 1);
    for (first, result) in [(COUNT, 0), (CREATE, 1), (COUNT, 0)] {
        // No statement runs meanwhile, because its failure would make the proxy forget the earlier table.
        world::dev().good(&["delete", "table", TABLE, "--now"]);
        until("the routers know of the deletion", || {
            runtime.block_on(async { world::client().await.table(TABLE).await.is_err() })
        });
        make_table(TABLE);
        assert_eq!(bolt.int(first), result, "{first}");
        assert_eq!(bolt.int(CREATE), 1);
        assert_eq!(bolt.int(COUNT), result + 1);
    }
}
