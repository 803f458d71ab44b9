//! Lists the public gRPC surface: messages, fields with their number and type, enum values and methods. The protocol
//! between nodes is tested in [`super::wire`].

use super::Lines;
use prost::Message as _;
use prost_types::field_descriptor_proto::{Label, Type};
use prost_types::{DescriptorProto, EnumDescriptorProto, FieldDescriptorProto, FileDescriptorSet};

pub(super) fn lines() -> Lines {
    let set = FileDescriptorSet::decode(mks_proto::FILE_DESCRIPTOR_SET).unwrap();
    let mut lines = Lines::new();
    for file in &set.file {
        let package = file.package();
        for kind in &file.message_type {
            message(package, kind, &mut lines);
        }
        enums(package, &file.enum_type, &mut lines);
        for service in &file.service {
            for method in &service.method {
                let stream = |streams| if streams { "stream " } else { "" };
                lines.insert(format!(
                    "method {package}.{}/{}({}{}) returns ({}{})",
                    service.name(),
                    method.name(),
                    stream(method.client_streaming()),
                    short(method.input_type()),
                    stream(method.server_streaming()),
                    short(method.output_type()),
                ));
            }
        }
    }
    lines
}

/// Strips the leading dot from a type name in a descriptor.
fn short(name: &str) -> &str {
    name.trim_start_matches('.')
}

fn message(scope: &str, kind: &DescriptorProto, lines: &mut Lines) {
    let name = format!("{scope}.{}", kind.name());
    lines.insert(format!("message {name}"));
    for one in &kind.field {
        lines.insert(format!("message {name}: {} = {}, {}", one.name(), one.number(), field(kind, one)));
    }
    for nested in &kind.nested_type {
        message(&name, nested, lines);
    }
    enums(&name, &kind.enum_type, lines);
}

fn enums(scope: &str, kinds: &[EnumDescriptorProto], lines: &mut Lines) {
    for kind in kinds {
        for value in &kind.value {
            lines.insert(format!("enum {scope}.{}: {} = {}", kind.name(), value.name(), value.number()));
        }
    }
}

/// Describes a field's type and cardinality.
fn field(message: &DescriptorProto, field: &FieldDescriptorProto) -> String {
    let kind = match field.r#type() {
        Type::Message | Type::Enum => short(field.type_name()).to_owned(),
        plain => plain.as_str_name().trim_start_matches("TYPE_").to_lowercase(),
    };
    match field.oneof_index {
        _ if field.label() == Label::Repeated => format!("repeated {kind}"),
        _ if field.proto3_optional() => format!("optional {kind}"),
        Some(index) => format!("{kind} in {}", message.oneof_decl[index as usize].name()),
        None => kind,
    }
}
