//! What `CALL` can call. A procedure only computes: it does not see the graph, but may be given the names in it.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use undb_graph_model::Name;

use crate::{Item, Result, Type, Value};

type Body = dyn Fn(&[Value]) -> Result<Vec<Vec<Value>>> + Send + Sync;

#[derive(Clone)]
pub struct Procedure {
    pub name: String,
    pub inputs: Vec<(Name, Type)>,
    pub outputs: Vec<(Name, Type)>,
    /// Gives rows with a value for each output.
    pub call: Arc<Body>,
}

/// The names that a graph uses. No catalog has them: all of it is read.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Names {
    Labels,
    Types,
    Keys,
}

/// Procedure and column.
const LISTINGS: [(&str, &str, Names); 3] = [
    ("db.labels", "label", Names::Labels),
    ("db.relationshipTypes", "relationshipType", Names::Types),
    ("db.propertyKeys", "propertyKey", Names::Keys),
];

impl Procedure {
    /// What it gets in place of arguments.
    pub(crate) fn lists(&self) -> Option<Names> {
        LISTINGS.iter().find(|(name, ..)| *name == self.name).map(|(.., names)| *names)
    }
}

/// By default those that tools call when they connect, and people first.
#[derive(Clone, Debug)]
pub struct Procedures(BTreeMap<String, Procedure>);

impl Procedures {
    pub fn add(&mut self, procedure: Procedure) {
        self.0.insert(procedure.name.clone(), procedure);
    }

    pub(crate) fn get(&self, name: &str) -> Option<&Procedure> {
        self.0.get(name)
    }

    pub(crate) fn names(&self) -> Vec<&str> {
        self.0.keys().map(String::as_str).collect()
    }
}

impl Default for Procedures {
    fn default() -> Self {
        let mut procedures = Procedures(BTreeMap::new());
        procedures.add(Procedure {
            name: "db.ping".into(),
            inputs: Vec::new(),
            outputs: vec![("success".into(), Type::Bool)],
            call: Arc::new(|_| Ok(vec![vec![true.into()]])),
        });
        procedures.add(Procedure {
            name: "dbms.components".into(),
            inputs: Vec::new(),
            outputs: vec![
                ("name".into(), Type::Text),
                ("versions".into(), Type::List(Item::Text)),
                ("edition".into(), Type::Text),
            ],
            call: Arc::new(|_| {
                let versions = Value::list(vec![env!("CARGO_PKG_VERSION").into()])?;
                Ok(vec![vec!["UNDB".into(), versions, "community".into()]])
            }),
        });
        for (name, column, _) in LISTINGS {
            procedures.add(Procedure {
                name: name.into(),
                inputs: Vec::new(),
                outputs: vec![(column.into(), Type::Text)],
                call: Arc::new(|names| Ok(names.chunks(1).map(<[Value]>::to_vec).collect())),
            });
        }
        procedures
    }
}

impl fmt::Debug for Procedure {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.name)
    }
}
