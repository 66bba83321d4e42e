//! All of openCypher's Technology Compatibility Kit, on a graph in memory.

use crate::kit;
use futures::executor::block_on;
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
    kit::judge(&block_on(kit::run(&mut MemoryGraph::default(), scenarios.iter())));
}

/// A runner that let everything pass would look like a good product.
#[test]
fn a_scenario_fails_once_it_expects_something_else() {
    let Some(scenarios) = kit::scenarios() else { return };
    for (id, true_text, false_text) in [
        ("Literals2 [1]", "1", "1.0"),
        ("Literals2 [1]", "literal", "column"),
        ("Literals2 [9]", "IntegerOverflow", "UnexpectedSyntax"),
        ("Literals2 [9]", "compile time", "runtime"),
        ("Literals2 [9]", "SyntaxError", "TypeError"),
        ("Create1 [1]", "+nodes", "-nodes"),
        ("Match1 [2]", "(:A)", "(:B)"),
        ("Match6 [2]", "]->(", "]->(:C"),
        ("Unwind1 [1]", "any order", "order"),
    ] {
        let Some(mut scenario) = scenarios.iter().find(|scenario| scenario.id == id).cloned() else {
            assert!(std::env::var_os("UNDB_TCK").is_some(), "the kit has no {id}");
            continue;
        };
        for step in &mut scenario.steps {
            for text in step.table.iter_mut().flatten().chain([&mut step.phrase]) {
                *text = text.replace(true_text, false_text);
            }
            // This matters only where an order is asked for.
            step.table.get_mut(1..).unwrap_or_default().reverse();
        }
        let outcomes = block_on(kit::run(&mut MemoryGraph::default(), [&scenario].into_iter()));
        assert!(outcomes[0].1.is_err(), "{id} passes with {false_text}");
    }
}
