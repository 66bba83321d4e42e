//! The commands of `undb-operator` include those of every release. This file is a module of the operator's integration
//! tests.

#[path = "commands.rs"]
mod commands;
#[path = "lists.rs"]
mod lists;

use clap::CommandFactory;

#[test]
fn every_released_command_and_flag_exists() {
    lists::check("operator-commands.txt", &commands::list(undb_operator::cli::Cli::command()));
}
