//! The scenarios of openCypher's TCK on clauses, on real stores: the same must fail as on the graph in memory.

#[path = "../../../router/graph/cypher/tests/kit/mod.rs"]
mod kit;

use std::ops::Deref;

use undb_graph::{Budget, GraphTable, Settings};
use undb_graph_model::{Changes, Graph, Result};

use crate::graph::world;

/// Scenarios spend their time waiting for commits, so several graphs go side by side.
const GRAPHS: usize = 4;

impl kit::Backend for GraphTable {
    fn graph(&self) -> impl Deref<Target: Graph + Sized> {
        Box::new(self.reader(Budget { time: world::PATIENCE, ..Budget::default() }))
    }

    async fn commit(&mut self, changes: Changes) -> Result<()> {
        GraphTable::commit(self, &changes).await
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_tck_passes_on_stores() {
    let Some(scenarios) = kit::scenarios() else { return };
    let chosen: Vec<_> =
        scenarios.iter().filter(|scenario| scenario.is_of_clauses()).step_by(world::size(47, 1)).collect();
    let share = async |number: usize| {
        let mut graph = world::graph(&format!("tck-{number}"), Settings::default()).await;
        let own = chosen.iter().enumerate().skip(number).step_by(GRAPHS).map(|(place, scenario)| {
            if place % 100 == 99 {
                eprintln!("scenario {} of {}", place + 1, chosen.len());
            }
            *scenario
        });
        kit::run(&mut graph, own).await
    };
    kit::judge(&futures::future::join_all((0..GRAPHS).map(share)).await.concat());
}
