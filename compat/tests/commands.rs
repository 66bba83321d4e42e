//! Lists the commands and flags of a program, including aliases and hidden ones.

use std::collections::BTreeSet;

/// Returns one entry for each command, argument, fixed value and environment variable.
pub fn list(mut program: clap::Command) -> BTreeSet<String> {
    program.build();
    let mut entries = BTreeSet::new();
    add_command(&program, program.get_name(), &mut entries);
    entries
}

fn add_command(command: &clap::Command, path: &str, entries: &mut BTreeSet<String>) {
    entries.insert(path.to_owned());
    for arg in command.get_arguments().filter(|arg| arg.get_id() != "help") {
        let longs = arg.get_long().into_iter().chain(arg.get_all_aliases().unwrap_or_default());
        let shorts = arg.get_short().into_iter().chain(arg.get_all_short_aliases().unwrap_or_default());
        let spellings = longs
            .map(|long| format!("--{long}"))
            .chain(shorts.map(|short| format!("-{short}")))
            .chain(arg.get_index().map(|index| format!("<{index}>")));
        let takes_value = arg.get_action().takes_values();
        for spelling in spellings {
            let placeholder = if takes_value && !arg.is_positional() { " VALUE" } else { "" };
            entries.insert(format!("{path} {spelling}{placeholder}"));
            if let Some(variable) = arg.get_env() {
                entries.insert(format!("{path} {spelling} from ${}", variable.display()));
            }
            for value in arg.get_possible_values().iter().filter(|_| takes_value) {
                entries
                    .extend(value.get_name_and_aliases().map(|name| format!("{path} {spelling} = {name}")));
            }
        }
    }
    // Clap copies the whole command tree below the `help` subcommand that it generates.
    for subcommand in command.get_subcommands().filter(|_| command.get_name() != "help") {
        for name in subcommand.get_all_aliases().chain([subcommand.get_name()]) {
            add_command(subcommand, &format!("{path} {name}"), entries);
        }
    }
}
