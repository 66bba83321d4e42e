//! Runs openCypher on a property graph.
