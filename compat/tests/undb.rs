//! The commands and settings of `undb` include those of every release. This file is a test module of the crate `undb`.

#[path = "commands.rs"]
mod commands;
#[path = "lists.rs"]
mod lists;
#[path = "settings.rs"]
mod settings;

use crate::command::run::role::Role;
use clap::{CommandFactory, ValueEnum};

#[test]
fn every_released_command_and_flag_exists() {
    lists::check("commands.txt", &commands::list(crate::cli::Cli::command()));
}

#[test]
fn every_released_setting_exists() {
    let entries = Role::value_variants().iter().flat_map(|role| match role {
        Role::Meta => settings::list::<undb_server::meta::Config>("meta"),
        Role::Control => settings::list::<undb_server::control::Config>("control"),
        Role::Router => settings::list::<undb_server::routing::Config>("router"),
        Role::Access => settings::list::<undb_server::access::Config>("access"),
        Role::Store => settings::list::<undb_store::Config>("store"),
        Role::Proxy => settings::list::<undb_proxy::Config>("proxy"),
        Role::Graph => settings::list::<undb_graph_proxy::Config>("graph"),
        Role::Planner => settings::list::<undb_console::Config>("planner"),
        Role::Link => settings::list::<undb_link::Config>("link"),
    });
    lists::check("settings.txt", &entries.collect());
}
