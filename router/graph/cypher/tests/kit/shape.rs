//! Values as the kit compares them: 1 is not 1.0, and vertices and edges have no ids. It has its own reader and its
//! own equality, so that a mistake of the product is not made on both sides.

use std::collections::{BTreeMap, BTreeSet};

use undb_cypher::Value;
use undb_graph_model::{Edge, Fields, Vertex};

type Entries = BTreeMap<String, Shape>;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Shape {
    Null,
    Bool(bool),
    Int(i64),
    /// Its bits.
    Float(u64),
    Text(String),
    List(Vec<Shape>),
    Map(Entries),
    Vertex(BTreeSet<String>, Entries),
    Edge(String, Entries),
    /// Vertices, and between them edges, each followed by whether it points forward.
    Path(Vec<Shape>),
}

impl Shape {
    pub fn read(text: &str) -> Shape {
        let mut reader = Reader(text);
        let shape = reader.shape();
        assert_eq!(reader.0.trim(), "", "in {text}");
        shape
    }

    pub fn of(value: &Value) -> Shape {
        match value {
            Value::Null => Shape::Null,
            Value::Bool(truth) => Shape::Bool(*truth),
            Value::Int(number) => Shape::Int(*number),
            Value::Float(number) => float(*number),
            Value::Text(text) => Shape::Text(text.to_string()),
            Value::Bytes(_) => panic!("the kit has no bytes"),
            Value::Temporal(temporal) => Shape::Text(in_kit_notation(&temporal.to_string())),
            Value::List(items) => Shape::List(items.iter().map(Shape::of).collect()),
            Value::Map(map) => {
                Shape::Map(map.iter().map(|(key, it)| (key.to_string(), Shape::of(it))).collect())
            }
            Value::Vertex(it) => vertex(it),
            Value::Edge(it) => edge(it),
            Value::Path(path) => {
                let mut parts = vec![vertex(&path.vertices[0])];
                for (it, ends) in path.edges.iter().zip(path.vertices.windows(2)) {
                    assert_eq!(*it.id.other(&ends[0].id), ends[1].id, "a path hangs together");
                    parts.extend([edge(it), Shape::Bool(it.id.from == ends[0].id), vertex(&ends[1])]);
                }
                Shape::Path(parts)
            }
        }
    }

    /// Of a parameter, or in the table of a procedure.
    pub fn value(&self) -> Value {
        match self {
            Shape::Null => Value::Null,
            Shape::Bool(truth) => Value::Bool(*truth),
            Shape::Int(number) => Value::Int(*number),
            Shape::Float(bits) => Value::Float(f64::from_bits(*bits)),
            Shape::Text(text) => text.as_str().into(),
            Shape::List(items) => Value::list(items.iter().map(Shape::value).collect()).expect("small"),
            Shape::Map(map) => {
                Value::map(map.iter().map(|(key, it)| (key.as_str().into(), it.value())).collect())
                    .expect("small")
            }
            other => panic!("{other:?} cannot be given to a query"),
        }
    }

    pub fn sort_lists(&mut self) {
        match self {
            Shape::List(items) => {
                items.iter_mut().for_each(Shape::sort_lists);
                items.sort();
            }
            Shape::Map(entries) => entries.values_mut().for_each(Shape::sort_lists),
            _ => {}
        }
    }
}

/// The kit writes times as Java does: without seconds that are zero, and with 3, 6 or 9 decimal places.
fn in_kit_notation(text: &str) -> String {
    let Some(colon) = text.find(':') else { return text.to_owned() };
    let (minutes, rest) = text.split_at(colon + 3);
    let (seconds, zone) = rest.split_at(rest.find(['Z', '+', '-']).unwrap_or(rest.len()));
    let places = seconds.len().saturating_sub(":00.".len());
    let zeros = "0".repeat(places.next_multiple_of(3) - places);
    format!("{minutes}{}{zeros}{zone}", if seconds == ":00" { "" } else { seconds })
}

/// The kit knows one zero and one NaN.
fn float(number: f64) -> Shape {
    Shape::Float(if number.is_nan() { f64::NAN } else { number + 0.0 }.to_bits())
}

pub fn entries(fields: &Fields) -> Entries {
    let shape = |property| Shape::of(&Value::from_property(property).expect("small"));
    fields.iter().map(|(key, property)| (key.to_string(), shape(property))).collect()
}

fn vertex(vertex: &Vertex) -> Shape {
    Shape::Vertex(vertex.labels.iter().map(|label| label.to_string()).collect(), entries(&vertex.properties))
}

fn edge(edge: &Edge) -> Shape {
    Shape::Edge(edge.id.edge_type.to_string(), entries(&edge.properties))
}

/// What is still to be read.
struct Reader<'a>(&'a str);

impl Reader<'_> {
    fn takes(&mut self, sign: &str) -> bool {
        self.0.trim_start().strip_prefix(sign).map(|rest| self.0 = rest).is_some()
    }

    fn expect(&mut self, sign: &str) {
        assert!(self.takes(sign), "no {sign} before {}", self.0);
    }

    fn word(&mut self) -> String {
        let quoted = self.takes("`");
        let rest = self.0.trim_start();
        let ends = |letter: char| if quoted { letter == '`' } else { " ,:{}[]()".contains(letter) };
        let (word, rest) = rest.split_at(rest.find(ends).unwrap_or(rest.len()));
        self.0 = &rest[usize::from(quoted)..];
        word.into()
    }

    fn until<T, C: FromIterator<T>>(&mut self, end: &str, one: impl Fn(&mut Self) -> T) -> C {
        let next = || {
            self.takes(",");
            (!self.takes(end)).then(|| one(self))
        };
        std::iter::from_fn(next).collect()
    }

    fn shape(&mut self) -> Shape {
        if self.takes("'") {
            self.text()
        } else if self.takes("[:") {
            let edge = Shape::Edge(self.word(), self.entries());
            self.expect("]");
            edge
        } else if self.takes("[") {
            Shape::List(self.until("]", Self::shape))
        } else if self.takes("(") {
            let labels = std::iter::from_fn(|| self.takes(":").then(|| self.word())).collect();
            let vertex = Shape::Vertex(labels, self.entries());
            self.expect(")");
            vertex
        } else if self.takes("<") {
            self.path()
        } else if self.0.trim_start().starts_with('{') {
            Shape::Map(self.entries())
        } else {
            match self.word().as_str() {
                "null" => Shape::Null,
                word @ ("true" | "false") => Shape::Bool(word == "true"),
                word => word.parse().map_or_else(|_| float(word.parse().expect("a number")), Shape::Int),
            }
        }
    }

    fn text(&mut self) -> Shape {
        let (mut text, mut letters) = (String::new(), self.0.chars());
        loop {
            match letters.next().expect("a string ends") {
                '\'' => break,
                '\\' => text.extend(letters.next()),
                letter => text.push(letter),
            }
        }
        self.0 = letters.as_str();
        Shape::Text(text)
    }

    fn entries(&mut self) -> Entries {
        if !self.takes("{") {
            return Entries::new();
        }
        self.until("}", |this| {
            let key = this.word();
            this.expect(":");
            (key, this.shape())
        })
    }

    fn path(&mut self) -> Shape {
        let mut parts = vec![self.shape()];
        while !self.takes(">") {
            let is_forward = !self.takes("<");
            self.expect("-");
            let edge = self.shape();
            self.expect(if is_forward { "->" } else { "-" });
            parts.extend([edge, Shape::Bool(is_forward), self.shape()]);
        }
        Shape::Path(parts)
    }
}
