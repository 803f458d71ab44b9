//! JSON pointers in which the name `*` stands for all items of an array.

use mks_json_text::{Kind, Pointer, Position, Value};

/// The path to any number of fields, such as `/items/*/sku`. In an object, `*` is a name like others.
#[derive(Debug)]
pub(crate) struct Path(Pointer);

impl Path {
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        Pointer::parse(text).map(Self)
    }

    /// Whether `accepts` holds for any field that the path names. It gets the fields in the order of the text.
    pub(crate) fn any<'a>(&self, document: Value<'a>, mut accepts: impl FnMut(Value<'a>) -> bool) -> bool {
        any_within(document, self.0.names(), &mut accepts)
    }

    /// Appends the position of each field that the path names.
    pub(crate) fn collect(&self, document: Value<'_>, positions: &mut Vec<Position>) {
        self.any(document, |field| {
            positions.push(field.position());
            false
        });
    }
}

fn any_within<'a>(value: Value<'a>, names: &[String], accepts: &mut dyn FnMut(Value<'a>) -> bool) -> bool {
    match names {
        [] => accepts(value),
        [name, rest @ ..] if name == "*" && value.kind() == Kind::Array => {
            value.items().any(|item| any_within(item, rest, accepts))
        }
        [name, rest @ ..] => value.child(name).is_some_and(|child| any_within(child, rest, accepts)),
    }
}
