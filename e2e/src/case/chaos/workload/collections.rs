//! Every Redis type, as a value of one record and as a value of many. The state is the list of the IDs of its elements.

use super::client::{CallError, Client, Reply, require};
use super::timeline::{Timeline, Value};
use super::{State, Subject};
use rand::RngExt;
use rand::rngs::StdRng;
use redis::{cmd, pipe};

const ELEMENT_BYTES: usize = 200;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    String,
    /// A string that grows by `SETRANGE`, which stores it in pages once it exceeds 32 KiB.
    PagedString,
    Hash,
    List,
    Set,
    SortedSet,
    Stream,
}

struct Collection {
    key: String,
    kind: Kind,
    /// The number of elements that it usually has.
    len: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Write {
    Add { first: u64, count: u64 },
    Remove(u64),
    PopFirst,
    Delete,
}

pub fn subjects(kind: Kind) -> Vec<Subject> {
    let subject = |size: &str, len| {
        let key = format!("{kind:?}-{size}").to_lowercase();
        Subject {
            runs_at_primary: false,
            ..Subject::new(&key.clone(), 1000, Timeline::new(Collection { key, kind, len }))
        }
    };
    vec![subject("small", 4), subject("large", if kind == Kind::PagedString { 200 } else { 100 })]
}

pub fn element(id: u64) -> String {
    format!("{id:010}").repeat(ELEMENT_BYTES / 10)
}

pub fn element_id(text: &str) -> Reply<u64> {
    let id = text.get(..10).and_then(|digits| digits.parse().ok()).filter(|id| element(*id) == text);
    id.ok_or_else(|| CallError::Wrong(format!("it has the element {text:?}, which nobody wrote")))
}

impl Collection {
    async fn add(&self, client: &Client, ids: std::ops::Range<u64>) -> Reply {
        let (key, elements) = (&self.key, ids.clone().map(element).collect::<Vec<_>>());
        let pairs: Vec<_> = ids.zip(&elements).collect();
        match self.kind {
            Kind::String => client.redis(cmd("APPEND").arg(key).arg(elements.concat())).await,
            Kind::PagedString => {
                const EXTEND: &str =
                    "redis.call('SETRANGE', KEYS[1], redis.call('STRLEN', KEYS[1]), ARGV[1])";
                client.redis(cmd("EVAL").arg(EXTEND).arg(1).arg(key).arg(elements.concat())).await
            }
            Kind::Hash => client.redis(cmd("HSET").arg(key).arg(&pairs)).await,
            Kind::List => client.redis(cmd("RPUSH").arg(key).arg(&elements)).await,
            Kind::Set => client.redis(cmd("SADD").arg(key).arg(&elements)).await,
            Kind::SortedSet => client.redis(cmd("ZADD").arg(key).arg(&pairs)).await,
            Kind::Stream => {
                let mut commands = pipe();
                for pair in pairs {
                    commands.cmd("XADD").arg(key).arg("*").arg(pair);
                }
                client.transaction(&mut commands).await
            }
        }
    }

    /// Returns the length that the value reports, and its elements.
    async fn elements(&self, client: &Client) -> Reply<(usize, Vec<String>)> {
        let (key, mut both) = (&self.key, pipe());
        let (len, pairs): (usize, Vec<(u64, String)>) = match self.kind {
            Kind::List => return client.transaction(both.llen(key).lrange(key, 0, -1)).await,
            Kind::Set => return client.transaction(both.scard(key).smembers(key)).await,
            Kind::String | Kind::PagedString => {
                let (len, bytes): (usize, Vec<u8>) = client.transaction(both.strlen(key).get(key)).await?;
                let elements = bytes.chunks(ELEMENT_BYTES).map(|chunk| String::from_utf8_lossy(chunk).into());
                return Ok((len / ELEMENT_BYTES, elements.collect()));
            }
            Kind::Hash => client.transaction(both.hlen(key).hgetall(key)).await?,
            Kind::SortedSet => {
                // ZRANGE reads the tree of scores, and ZSCAN reads the tree of members.
                both.zcard(key)
                    .zrange_withscores(key, 0, -1)
                    .cmd("ZSCAN")
                    .arg(key)
                    .arg(&["0", "COUNT", "1000"]);
                type Scored = Vec<(String, u64)>;
                let (len, by_score, (_, mut by_member)): (usize, Scored, (String, Scored)) =
                    client.transaction(&mut both).await?;
                by_member.sort();
                require(by_score == by_member, || "ZRANGE and ZSCAN disagree".into())?;
                (len, by_score.into_iter().map(|(member, score)| (score, member)).collect())
            }
            Kind::Stream => {
                both.cmd("XLEN").arg(key).cmd("XRANGE").arg(key).arg("-").arg("+");
                let (len, entries): (usize, Vec<(String, _)>) = client.transaction(&mut both).await?;
                (len, entries.into_iter().map(|(_, pair)| pair).collect())
            }
        };
        require(pairs.iter().all(|(id, text)| element(*id) == *text), || {
            "an element has the wrong field or score".into()
        })?;
        Ok((len, pairs.into_iter().map(|(_, text)| text).collect()))
    }

    fn normalize(&self, state: &mut State) {
        if matches!(self.kind, Kind::Hash | Kind::Set | Kind::SortedSet) {
            state.sort_unstable();
        }
    }
}

impl Value for Collection {
    type Write = Write;

    fn choose(&self, likely: &State, first: u64, rng: &mut StdRng) -> Write {
        if likely.is_empty() {
            return Write::Add { first, count: self.len };
        }
        match (rng.random_range(0..40), self.kind) {
            (0, _) => Write::Delete,
            (1..20, _) | (_, Kind::String | Kind::PagedString) => Write::Add { first, count: 1 },
            (20..30, Kind::List | Kind::SortedSet) | (_, Kind::Stream) => Write::PopFirst,
            _ => Write::Remove(likely[rng.random_range(0..likely.len())]),
        }
    }

    fn apply(&self, state: &mut State, write: &Write) {
        match *write {
            Write::Add { first, count } => state.extend(first..first + count),
            Write::Remove(id) => state.retain(|other| *other != id),
            Write::PopFirst => drop(state.drain(..state.len().min(1))),
            Write::Delete => state.clear(),
        }
        self.normalize(state);
    }

    async fn write(&self, client: &Client, write: &Write) -> Reply {
        const TRIM: &str =
            "redis.call('XTRIM', KEYS[1], 'MAXLEN', math.max(redis.call('XLEN', KEYS[1]) - 1, 0))";
        let key = &self.key;
        match (write, self.kind) {
            (Write::Add { first, count }, _) => self.add(client, *first..first + count).await,
            (Write::Delete, _) => client.redis(cmd("DEL").arg(key)).await,
            (Write::PopFirst, Kind::List) => client.redis(cmd("LPOP").arg(key)).await,
            (Write::PopFirst, Kind::SortedSet) => client.redis(cmd("ZPOPMIN").arg(key)).await,
            (Write::PopFirst, _) => client.redis(cmd("EVAL").arg(TRIM).arg(1).arg(key)).await,
            (Write::Remove(id), Kind::Hash) => client.redis(cmd("HDEL").arg(key).arg(id)).await,
            (Write::Remove(id), Kind::List) => {
                client.redis(cmd("LREM").arg(key).arg(0).arg(element(*id))).await
            }
            (Write::Remove(id), Kind::Set) => client.redis(cmd("SREM").arg(key).arg(element(*id))).await,
            (Write::Remove(id), _) => client.redis(cmd("ZREM").arg(key).arg(element(*id))).await,
        }
    }

    async fn read(&self, client: &Client) -> Reply<State> {
        let (len, elements) = self.elements(client).await?;
        require(len == elements.len(), || format!("it reports {len} elements, and has {}", elements.len()))?;
        let mut state = elements.iter().map(|text| element_id(text)).collect::<Reply<State>>()?;
        self.normalize(&mut state);
        Ok(state)
    }
}
