//! A social network after LDBC SNB. Each vertex and the edges that leave it follow from its number, so nothing is held.
//!
//! ```text
//! Person ─KNOWS─▶ Person ◀─HAS_CREATOR─ Comment ─REPLY_OF─▶ Comment ─REPLY_OF─▶ Post ─HAS_CREATOR─▶ Person
//! ids:  persons from 0, then a talk for each: 2 posts and 8 comments
//! ```
//! From NebulaGraph's article: the sizes of persons, 4 KB to 64 KB for large values, and that 0.6 % of five hops over `REPLY_OF`
//! find something. All else is our assumption: NebulaGraph's article names LDBC's generator, and gives no degrees.

use std::collections::BTreeSet;

use undb_graph_model::{Edge, EdgeId, Fields, Value, Vertex, VertexId};

use super::dice::Dice;

/// The labels whose property `id` has an index: queries in Cypher begin there.
pub const INDEXED: [&str; 3] = [PERSON, POST, COMMENT];

pub(super) const PERSON: &str = "Person";
pub(super) const POST: &str = "Post";
pub(super) const COMMENT: &str = "Comment";
pub(super) const KNOWS: &str = "KNOWS";
pub(super) const REPLY_OF: &str = "REPLY_OF";
pub(super) const HAS_CREATOR: &str = "HAS_CREATOR";

/// Birthdays, in days since 1970.
pub(super) const BORN: std::ops::Range<u64> = 3650..7300;
/// Dates of creation, in milliseconds: 2010 to 2012, as in LDBC.
const CREATED: std::ops::Range<u64> = 1_262_304_000_000..1_356_998_400_000;
const TALK_POSTS: u64 = 2;
const TALK_MESSAGES: u64 = 10;
const KNOWS_MEAN: f64 = 18.0;
const KNOWS_MAX: u64 = 1000;
/// Half of those whom a person knows are among the next so many.
const NEAR: u64 = 100;

/// The two data sets of NebulaGraph's article.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Mix {
    /// All values are small
    Data1,
    /// Half of the posts and comments have 4 KB to 64 KB
    Data2,
}

/// Which network.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Social {
    /// Two at least. There are 11 vertices and some 36 edges for each.
    pub persons: u64,
    pub mix: Mix,
    pub seed: u64,
}

impl Social {
    /// Persons first. Each has its id as the property `id` too.
    pub fn vertices(self) -> impl Iterator<Item = Vertex> + Send {
        let persons = (0..self.persons).map(move |id| self.person(id));
        persons.chain(self.messages().map(move |id| self.message(id)))
    }

    /// No loops, and no two of one type between the same vertices.
    pub fn edges(self) -> impl Iterator<Item = Edge> + Send {
        let of_message = move |id| {
            let creator = self.dice("creator", id).below(self.persons);
            let reply = self.parent(id).map(|parent| edge(id, REPLY_OF, parent));
            reply.into_iter().chain([edge(id, HAS_CREATOR, creator)])
        };
        (0..self.persons).flat_map(move |id| self.knows(id)).chain(self.messages().flat_map(of_message))
    }

    pub(super) fn vertices_len(self) -> u64 {
        self.persons * (1 + TALK_MESSAGES)
    }

    pub(super) fn dice(self, purpose: &str, nth: u64) -> Dice {
        Dice::new(self.seed, purpose, nth)
    }

    fn messages(self) -> std::ops::Range<u64> {
        self.persons..self.vertices_len()
    }

    /// Of a message within its talk.
    fn place(self, id: u64) -> u64 {
        (id - self.persons) % TALK_MESSAGES
    }

    pub(super) fn some_comment(self, dice: &mut Dice) -> u64 {
        self.persons + dice.below(self.persons) * TALK_MESSAGES + dice.within(TALK_POSTS..TALK_MESSAGES)
    }

    /// What a comment replies to. One in three goes on from the comment before it, so that 4/8 * (1/3)^4 = 0.6 % are
    /// five hops or more from their post.
    pub(super) fn parent(self, id: u64) -> Option<u64> {
        let (place, mut dice) = (self.place(id), self.dice("parent", id));
        match place {
            ..TALK_POSTS => None,
            _ if place > TALK_POSTS && dice.below(3) == 0 => Some(id - 1),
            _ => Some(id - place + dice.below(TALK_POSTS)),
        }
    }

    /// The size of its properties as a table keeps them is drawn from table 1 of NebulaGraph's article (docs/benchmarks/graph.md).
    pub(super) fn person(self, id: u64) -> Vertex {
        let mut dice = self.dice("person", id);
        let mut properties = Fields::from([("id".into(), int(id))]);
        let bytes = match dice.below(10_000) {
            0..267 => return vertex(id, PERSON, properties),
            267..271 => dice.within(64..112),
            271..9931 => dice.within(144..156),
            _ => dice.within(168..184),
        };
        properties.insert("firstName".into(), text(&dice.text(5)));
        if bytes >= 128 {
            let address = format!("10.{}.{}.{}", dice.below(100), dice.below(100), dice.below(100));
            properties.extend([
                ("gender".into(), text(["f", "m"][dice.below(2) as usize])),
                ("birthday".into(), int(dice.within(BORN))),
                ("creationDate".into(), int(dice.within(CREATED))),
                ("locationIP".into(), text(&address)),
                ("browserUsed".into(), text(["Chrome", "Safari", "Opera"][dice.below(3) as usize])),
            ]);
        }
        properties.insert("lastName".into(), text(""));
        let so_far = undb_rows::encode_fields(&properties).map_or(0, |value| value.len() as u64);
        let rest = bytes.saturating_sub(so_far).max(1);
        properties.insert("lastName".into(), text(&dice.text(rest as usize)));
        vertex(id, PERSON, properties)
    }

    fn message(self, id: u64) -> Vertex {
        let mut dice = self.dice("message", id);
        let is_large = self.mix == Mix::Data2 && dice.below(2) == 0;
        let bytes = if is_large { large_bytes(&mut dice) } else { dice.within(4..160) };
        message(id, if self.place(id) < TALK_POSTS { POST } else { COMMENT }, bytes, &mut dice)
    }

    /// Whatever the mix is.
    pub(super) fn large_comment(self, id: u64) -> Vertex {
        let mut dice = self.dice("message", id);
        message(id, COMMENT, large_bytes(&mut dice), &mut dice)
    }

    /// Degrees have a tail that falls with the square (Lomax). Those who are not near are mostly of low numbers, so
    /// that some are known by many.
    pub(super) fn knows(self, id: u64) -> Vec<Edge> {
        let mut dice = self.dice("knows", id);
        let degree = (KNOWS_MEAN * (1.0 / dice.fraction().sqrt() - 1.0)).ceil() as u64;
        let degree = degree.min(KNOWS_MAX).min(self.persons / 2);
        let mut known = BTreeSet::new();
        while (known.len() as u64) < degree {
            let other = match dice.below(2) {
                0 => (id + 1 + dice.below(NEAR)) % self.persons,
                _ => {
                    let end = dice.below(self.persons) + 1;
                    dice.below(end)
                }
            };
            known.extend((other != id).then_some(other));
        }
        let dated = |other| {
            let properties = Fields::from([("creationDate".into(), int(dice.within(CREATED)))]);
            Edge { properties, ..edge(id, KNOWS, other) }
        };
        known.into_iter().map(dated).collect()
    }
}

/// From 4 KB to 64 KB; each doubling is half as frequent, so the mean is 13 KB.
fn large_bytes(dice: &mut Dice) -> u64 {
    let low = 32_768 >> dice.within(1..16).ilog2();
    dice.within(low..2 * low)
}

fn message(id: u64, label: &str, bytes: u64, dice: &mut Dice) -> Vertex {
    let properties = Fields::from([
        ("id".into(), int(id)),
        ("creationDate".into(), int(dice.within(CREATED))),
        ("length".into(), int(bytes)),
        ("content".into(), text(&dice.text(bytes as usize))),
    ]);
    vertex(id, label, properties)
}

fn vertex(id: u64, label: &str, properties: Fields) -> Vertex {
    Vertex { id: VertexId::Int(id as i64), labels: BTreeSet::from([label.into()]), properties }
}

fn edge(from: u64, edge_type: &str, to: u64) -> Edge {
    let (from, to) = (VertexId::Int(from as i64), VertexId::Int(to as i64));
    Edge { id: EdgeId { from, edge_type: edge_type.into(), rank: 0, to }, properties: Fields::new() }
}

fn int(number: u64) -> Value {
    Value::Int(number as i64)
}

fn text(text: &str) -> Value {
    Value::Text(text.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    const SOCIAL: Social = Social { persons: 5000, mix: Mix::Data1, seed: 1 };

    #[test]
    fn persons_have_the_sizes_of_table_1() {
        let mut classes = [0; 4];
        for id in 0..10_000 {
            let value = undb_rows::encode_fields(&SOCIAL.person(id).properties).expect("encodes");
            classes[[32, 128, 160].partition_point(|bound| *bound <= value.len() as u64)] += 1;
        }
        assert!(matches!(classes, [200..340, 0..15, 9580..9740, 40..100]), "{classes:?}");
    }

    #[test]
    fn degrees_have_a_heavy_tail() {
        let mut degrees: Vec<usize> = (0..SOCIAL.persons).map(|id| SOCIAL.knows(id).len()).collect();
        degrees.sort_unstable();
        let found = [degrees[2500], degrees.iter().sum::<usize>() / 5000, degrees[4999]];
        assert!(matches!(found, [6..10, 16..21, 400..=1000]), "{found:?}");
    }

    #[test]
    fn six_of_a_thousand_comments_are_five_hops_from_their_post() {
        let is_deep = |id| std::iter::successors(Some(id), |id| SOCIAL.parent(*id)).count() > 5;
        let deep = SOCIAL.messages().filter(|id| is_deep(*id)).count();
        assert!((180..320).contains(&deep), "{deep} of 40,000");
    }

    #[test]
    fn only_data2_has_large_values_and_they_are_from_4_to_64_kb() {
        let lengths = |mix| {
            let social = Social { persons: 30, mix, seed: 1 };
            let length = move |id| match &social.message(id).properties["content"] {
                Value::Text(content) => content.len(),
                other => panic!("{other:?}"),
            };
            social.messages().map(length).filter(|length| *length >= 160).collect::<Vec<_>>()
        };
        assert!(lengths(Mix::Data1).is_empty());
        let large = lengths(Mix::Data2);
        assert!((110..190).contains(&large.len()) && large.iter().any(|length| *length >= 32_768));
        assert!(large.iter().all(|length| (4096..65_536).contains(length)));
    }

    #[test]
    fn edges_join_vertices_that_are_there_once_however_few_they_are() {
        for persons in [2, 3, 150] {
            let social = Social { persons, ..SOCIAL };
            let ids: BTreeSet<_> = social.vertices().map(|vertex| vertex.id).collect();
            assert_eq!(ids.len() as u64, 11 * persons);
            let mut seen = BTreeSet::new();
            for Edge { id, .. } in social.edges() {
                assert!(id.from != id.to && ids.contains(&id.from) && ids.contains(&id.to), "{id:?}");
                assert!(seen.insert(id));
            }
        }
    }
}
