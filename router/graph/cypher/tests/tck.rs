//! All of openCypher's Technology Compatibility Kit, on a graph in memory.

mod kit;

use undb_graph_model::{Changes, Graph, MemoryGraph, Result};

impl kit::Backend for MemoryGraph {
    fn graph(&self) -> impl std::ops::Deref<Target: Graph + Sized> {
        self
    }

    async fn commit(&mut self, changes: Changes) -> Result<()> {
        self.apply(&changes);
        Ok(())
    }
}

#[test]
fn just_those_scenarios_fail_that_the_list_names() {
    let Some(scenarios) = kit::scenarios() else { return };
    kit::judge(&futures::executor::block_on(kit::run(&mut MemoryGraph::default(), scenarios.iter())));
}
