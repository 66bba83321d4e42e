//! What `CALL` can call. A procedure only computes: it does not see the graph.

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

/// By default the two that tools call when they connect.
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
        procedures
    }
}

impl fmt::Debug for Procedure {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.name)
    }
}
