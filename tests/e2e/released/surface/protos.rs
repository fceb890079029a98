//! The services, messages and enums of the protos, with everything that the wire or generated code depends on.

use std::path::Path;

use prost_reflect::{DescriptorPool, FieldDescriptor, Kind};
use watertable::rpc::wire::DESCRIPTORS;

use super::{Lines, assert_all_kept};
use crate::released::golden::{Program, entries};

pub fn describe_checkout(program: &Program, checkout: &Path) -> Lines {
    let root = checkout.join("proto");
    let mut files = entries(root.join("watertable/v1"));
    // Nodes of different versions work in one cluster since 0.2.
    if program.version >= (0, 2) {
        files.extend(entries(root.join("peer/v1")));
    }
    let descriptors = protox::compile(files, [root]).expect("the protos compile");
    describe(&DescriptorPool::from_file_descriptor_set(descriptors).expect("valid descriptors"))
}

fn describe(pool: &DescriptorPool) -> Lines {
    let mut lines = Lines::new();
    let stream = |is_stream| if is_stream { "stream " } else { "" };
    for method in pool.services().flat_map(|service| service.methods().collect::<Vec<_>>()) {
        let input = format!("{}{}", stream(method.is_client_streaming()), method.input().full_name());
        let output = format!("{}{}", stream(method.is_server_streaming()), method.output().full_name());
        lines.insert(format!("{}({input}) returns ({output})", method.full_name()));
    }
    for message in pool.all_messages() {
        // Python and JavaScript import a message by the name of its file.
        lines.insert(format!("{} is a message in {}", message.full_name(), message.parent_file().name()));
        lines.extend(message.fields().map(|field| describe_field(&field)));
    }
    for enumeration in pool.all_enums() {
        let name = enumeration.full_name();
        lines.insert(format!("{name} is an enum in {}", enumeration.parent_file().name()));
        lines.extend(
            enumeration.values().map(|value| format!("{name}.{} = {}", value.name(), value.number())),
        );
    }
    lines
}

fn describe_field(field: &FieldDescriptor) -> String {
    let label = match field.containing_oneof() {
        // A message may be absent either way, so `optional` changes neither the wire nor generated code.
        Some(oneof) if oneof.is_synthetic() && field.kind().as_message().is_some() => String::new(),
        Some(oneof) if oneof.is_synthetic() => "optional ".to_owned(),
        Some(oneof) => format!("oneof {} ", oneof.name()),
        None if field.is_list() || field.is_map() => "repeated ".to_owned(),
        None => String::new(),
    };
    let kind = match field.kind() {
        Kind::Message(message) => message.full_name().to_owned(),
        Kind::Enum(enumeration) => enumeration.full_name().to_owned(),
        scalar => format!("{scalar:?}"),
    };
    format!("{} = {}: {label}{kind}", field.full_name(), field.number())
}

#[test]
fn released_protos_have_only_grown() {
    let present = describe(&DescriptorPool::decode(DESCRIPTORS).expect("valid descriptors"));
    assert_all_kept("protos.txt", |line| present.contains(line));
}
