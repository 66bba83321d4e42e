//! The protobuf definitions still fit what the latest release stores and sends (compat/README.md).

use super::{files, root};
use protox::prost_reflect::{DescriptorPool, FieldDescriptor};
use std::collections::BTreeSet;

const LIST: &str = "compat/protobuf.txt";
/// Methods that no process of the latest release calls once its upgrade steps are taken.
const REMOVED_METHODS: [&str; 2] = ["undb.v1.Control.CheckReplicaStop(", "undb.v1.Splits.Hold("];

fn definitions() -> DescriptorPool {
    let folders = ["base/proto/proto", "base/gateway/proto", "base/relay/proto"].map(|dir| root().join(dir));
    let sources = files("proto").into_iter().filter(|path| folders.iter().any(|dir| path.starts_with(dir)));
    let mut compiler = protox::Compiler::new(&folders).expect("include paths");
    compiler.open_files(sources).expect("valid files").descriptor_pool()
}

fn describe_field(field: &FieldDescriptor) -> String {
    let repeated = if field.is_list() { "repeated " } else { "" };
    let oneof = field.containing_oneof().map(|oneof| format!(" in {}", oneof.name())).unwrap_or_default();
    let message = field.parent_message().full_name();
    format!("field {message} {} {}: {repeated}{:?}{oneof}", field.number(), field.name(), field.kind())
}

/// Returns one line for each field, enum value and method.
fn entries(pool: &DescriptorPool) -> BTreeSet<String> {
    let mut entries = BTreeSet::new();
    for message in pool.all_messages() {
        entries.extend(message.fields().map(|field| describe_field(&field)));
    }
    for enumeration in pool.all_enums() {
        let name = enumeration.full_name();
        entries.extend(enumeration.values().map(|v| format!("enum {name} {} {}", v.number(), v.name())));
    }
    let stream = |is_stream| if is_stream { "stream " } else { "" };
    for service in pool.services() {
        for method in service.methods() {
            let request = format!("{}{}", stream(method.is_client_streaming()), method.input().full_name());
            let response = format!("{}{}", stream(method.is_server_streaming()), method.output().full_name());
            entries.insert(format!("rpc {}({request}) returns ({response})", method.full_name()));
        }
    }
    entries
}

/// Returns true if the number of a removed field or enum value is reserved, or if its whole type is gone.
/// A method has no number, and must be among `REMOVED_METHODS`.
fn cannot_be_reused(pool: &DescriptorPool, entry: &str) -> bool {
    match entry.split(' ').collect::<Vec<_>>()[..] {
        ["field", message, number, ..] => pool.get_message_by_name(message).is_none_or(|message| {
            message.reserved_ranges().any(|range| range.contains(&number.parse().expect("a number")))
        }),
        ["enum", enumeration, number, ..] => pool.get_enum_by_name(enumeration).is_none_or(|enumeration| {
            enumeration.reserved_ranges().any(|range| range.contains(&number.parse().expect("a number")))
        }),
        ["rpc", method, ..] => REMOVED_METHODS.iter().any(|removed| method.starts_with(removed)),
        _ => false,
    }
}

#[test]
fn every_released_protobuf_definition_exists_or_is_reserved() {
    let pool = definitions();
    let current = entries(&pool);
    if std::env::var_os("UNDB_NEW_RELEASE").is_some() {
        let text: String = current.iter().flat_map(|entry| [entry, "\n"]).collect();
        std::fs::write(root().join(LIST), text).expect("a writable list");
    }
    let released = std::fs::read_to_string(root().join(LIST)).expect("the list");
    assert!(released.lines().count() > 1000, "{LIST} is incomplete");
    let is_lost = |entry: &&str| !current.contains(*entry) && !cannot_be_reused(&pool, entry);
    let lost: Vec<&str> = released.lines().filter(is_lost).collect();
    assert!(
        lost.is_empty(),
        "restore these definitions of {LIST}, or reserve their numbers:\n{}",
        lost.join("\n")
    );
}

#[test]
fn a_number_that_is_in_use_counts_as_reusable() {
    let pool = definitions();
    assert!(!cannot_be_reused(&pool, "field undb.v1.RaiseLevel 1 other: string"));
    assert!(cannot_be_reused(&pool, "field undb.v1.RemovedMessage 1 other: string"));
}
