//! The clients of all languages contend for one lock.

use super::adapter::Adapter;
use futures::future::try_join_all;
use serde_json::{Value, json};

const TURNS_EACH: usize = 2;

/// In each turn, a client increments a counter under the lock. The counter's order must be that of the tokens.
pub(super) async fn contend(adapters: &[&Adapter], table: &str) -> Result<(), String> {
    let ask = async |adapter: &Adapter, request: Value| {
        let response = adapter.ask(table, request.clone()).await;
        if response["error"].is_null() { Ok(response) } else { Err(format!("{request} returned {response}")) }
    };
    let take_turns = async |adapter: &&Adapter| {
        let mut turns = Vec::new();
        for _ in 0..TURNS_EACH {
            let lock =
                ask(adapter, json!({"op": "lock", "name": "shared", "key": "a-lock", "ttl_ms": 120_000}))
                    .await?;
            let steps = json!([
                {"op": "fence", "name": "shared"},
                {"op": "write", "mutations": [{"op": "increment", "key": "turns", "by": 1}]},
            ]);
            ask(adapter, json!({"op": "transact", "steps": steps})).await?;
            let read = ask(adapter, json!({"op": "get", "key": "turns"})).await?;
            ask(adapter, json!({"op": "release", "name": "shared"})).await?;
            let turn = read["record"]["value"].as_str().and_then(|turn| turn.parse::<usize>().ok());
            turns.push((lock["token"].as_u64(), turn));
        }
        Ok::<_, String>(turns)
    };
    let mut turns = try_join_all(adapters.iter().map(&take_turns)).await?.concat();
    turns.sort_unstable();
    match turns.iter().zip(1..).all(|((token, turn), expected)| token.is_some() && *turn == Some(expected)) {
        true => Ok(()),
        false => Err(format!("the holders of a shared lock had these tokens and turns: {turns:?}")),
    }
}
