//! A bank in a graph with uniqueness constraints. A transfer moves money, swaps two unique seats, and creates an edge.
//!
//! The state has four numbers for each account, in the order of their IDs: the ID, the balance, the seat and the number of edges.
//!
//! Every acknowledged write is followed by reads that a proxy's cache can serve, and that must show the write.

use super::client::{CallError, Client, Reply, require};
use super::timeline::{Timeline, Value};
use super::{State, Subject};
use crate::case::chaos::plan::Plan;
use crate::case::chaos::world::GRAPH;
use boltr::BoltValue;
use rand::RngExt;
use rand::rngs::StdRng;

const OPENING_BALANCE: u64 = 1_000_000;
const ACCOUNTS_MAX: u64 = 12;
const FIELDS: usize = 4;
/// A write returns this many leading fields of each account that it has changed.
const WRITTEN_FIELDS: usize = 3;
/// Follows a clause that finds the accounts `a`, and returns the state.
const RETURN_STATE: &str = "OPTIONAL MATCH (a)-[e:PAID]-() \
    WITH a, count(e) AS edges RETURN a.id AS id, a.balance, a.seat, edges ORDER BY id";

struct Bank;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Write {
    Open(u64),
    Transfer { from: u64, to: u64, amount: u64 },
}

pub fn subjects(_: &Plan) -> Vec<Subject> {
    vec![Subject { table: GRAPH, ..Subject::new("the graph", 1500, Timeline::new(Bank)) }]
}

impl Value for Bank {
    type Write = Write;

    fn choose(&self, likely: &State, _: u64, rng: &mut StdRng) -> Write {
        let count = (likely.len() / FIELDS) as u64;
        if count < 2 || (count < ACCOUNTS_MAX && rng.random_bool(0.25)) {
            return Write::Open(count);
        }
        let from = rng.random_range(0..count);
        Write::Transfer {
            from,
            to: (from + rng.random_range(1..count)) % count,
            amount: rng.random_range(1..100),
        }
    }

    fn apply(&self, state: &mut State, write: &Write) {
        let mut accounts = state.as_chunks::<FIELDS>().0.to_vec();
        let find = |id| accounts.iter().position(|account| account[0] == id);
        match *write {
            Write::Open(id) if find(id).is_none() => accounts.push([id, OPENING_BALANCE, id, 0]),
            Write::Open(_) => {}
            Write::Transfer { from, to, amount } => {
                if let Some((a, b)) = find(from).zip(find(to)) {
                    let ([_, balance, seat, edges], [_, other_balance, other_seat, other_edges]) =
                        (accounts[a], accounts[b]);
                    accounts[a] = [from, balance - amount, other_seat, edges + 1];
                    accounts[b] = [to, other_balance + amount, seat, other_edges + 1];
                }
            }
        }
        accounts.sort_unstable();
        *state = accounts.concat();
    }

    async fn write(&self, client: &Client, write: &Write) -> Reply {
        if *write == Write::Open(0) {
            for property in ["id", "seat"] {
                let constraint =
                    format!("CREATE CONSTRAINT IF NOT EXISTS FOR (a:Account) REQUIRE a.{property} IS UNIQUE");
                client.cypher(&constraint).await.map_err(|error| CallError::Refused(error.to_string()))?;
            }
        }
        let statement = match write {
            Write::Open(id) => format!(
                "MERGE (a:Account {{id: {id}}}) ON CREATE SET a.balance = {OPENING_BALANCE}, a.seat = {id} \
                 RETURN a.id, a.balance, a.seat"
            ),
            Write::Transfer { from, to, amount } => format!(
                "MATCH (a:Account {{id: {from}}}), (b:Account {{id: {to}}}) WITH a, b, a.seat AS s, b.seat AS t \
                 SET a.balance = a.balance - {amount}, b.balance = b.balance + {amount}, a.seat = t, b.seat = s \
                 CREATE (a)-[:PAID]->(b) RETURN a.id, a.balance, a.seat, b.id, b.balance, b.seat"
            ),
        };
        let written = numbers(&client.cypher(&statement).await?)?;
        let shows_write = |state: &State| {
            let has = |account: &[u64]| state.chunks(FIELDS).any(|found| found.starts_with(account));
            written.chunks(WRITTEN_FIELDS).all(has)
        };
        check_lookups(client, shows_write).await
    }

    async fn read(&self, client: &Client) -> Reply<State> {
        let state = audit(client).await?;
        check_lookups(client, |seen| *seen == state).await.map(|()| state)
    }
}

/// Only a transaction that writes is serializable, so this one marks every account.
async fn audit(client: &Client) -> Reply<State> {
    let audit = format!("MATCH (a:Account) SET a.audits = coalesce(a.audits, 0) + 1 WITH a {RETURN_STATE}");
    numbers(&client.cypher(&audit).await?)
}

/// Reads the state through the index and one hop. The first read meets what the cache kept from before the last write,
/// and the second meets what the first has cached. A read that a fault prevents is not a finding.
async fn check_lookups(client: &Client, is_current: impl Fn(&State) -> bool) -> Reply {
    let lookup = format!("UNWIND range(0, {ACCOUNTS_MAX}) AS n MATCH (a:Account {{id: n}}) {RETURN_STATE}");
    // Writes go through proxy 0, so proxy 1 learns of them only from the stores.
    for proxy in [1, 1, 0] {
        let Ok(rows) = client.cypher_at(proxy, &lookup).await else { break };
        let seen = numbers(&rows);
        if !seen.as_ref().is_ok_and(&is_current) {
            // A write with an unknown outcome may have been applied meanwhile, or a failover may have lost the last write.
            let Ok(now) = audit(client).await else { break };
            return require(!is_current(&now), || {
                format!("a lookup after an acknowledged write returned {seen:?}, but the graph has {now:?}")
            });
        }
    }
    Ok(())
}

fn numbers(rows: &[Vec<BoltValue>]) -> Reply<State> {
    let numbers: Option<State> =
        rows.iter().flatten().map(|value| value.as_int().map(i64::cast_unsigned)).collect();
    numbers.ok_or_else(|| CallError::Wrong(format!("an account is incomplete: {rows:?}")))
}
