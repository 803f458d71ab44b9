//! JSON pointers (RFC 6901).

use crate::document::{Document, Kind, Position, Value};

/// The most names in a pointer. Callers may recurse once for each.
const NAMES_MAX: usize = 128;

/// The path to a value, such as `/items/0/price`.
#[derive(Debug)]
pub struct Pointer {
    names: Vec<String>,
}

impl Pointer {
    /// Reads a pointer. The empty one names the whole document.
    ///
    /// # Errors
    /// A text that says how to write the pointer.
    pub fn parse(text: &str) -> Result<Self, String> {
        if !text.is_empty() && !text.starts_with('/') {
            return Err(format!("{text:?} is no JSON pointer, which begins with a slash. Write {}", guess(text)));
        }
        if !text.split('~').skip(1).all(|rest| rest.starts_with(['0', '1'])) {
            return Err(format!("{text:?} is no JSON pointer. Write ~0 for ~ and ~1 for / in a name"));
        }
        let names: Vec<_> = text.split('/').skip(1).map(|name| name.replace("~1", "/").replace("~0", "~")).collect();
        if names.len() > NAMES_MAX {
            return Err(format!("a JSON pointer has more than {NAMES_MAX} names; use fewer"));
        }
        Ok(Self { names })
    }

    /// The names and indexes on the path, without their escapes.
    #[must_use]
    pub fn names(&self) -> &[String] {
        &self.names
    }

    /// Returns the value that the pointer names within `root`, if there is one.
    #[must_use]
    pub fn find<'a>(&self, root: Value<'a>) -> Option<Value<'a>> {
        self.names.iter().try_fold(root, |value, name| value.child(name))
    }
}

impl<'a> Value<'a> {
    /// Returns the member or the item that one name of a pointer selects.
    #[must_use]
    pub fn child(self, name: &str) -> Option<Value<'a>> {
        match self.kind() {
            // An index has no sign and no leading zero.
            Kind::Array if name != "0" && name.starts_with(['0', '+']) => None,
            Kind::Array => self.items().nth(name.parse().ok()?),
            _ => self.member(name),
        }
    }
}

/// Turns a path in another notation, such as `$.items[0].price` or `#/total`, into a pointer.
fn guess(path: &str) -> String {
    let names = path.trim().trim_start_matches(['$', '#']).split(['.', '/', '[', ']']).filter(|name| !name.is_empty());
    format!("/{}", names.collect::<Vec<_>>().join("/"))
}

/// Returns the name of a member as a pointer spells it.
#[must_use]
pub fn escape_name(name: &str) -> String {
    name.replace('~', "~0").replace('/', "~1")
}

impl Document<'_> {
    /// Returns the pointer to the value at `position`. A name has the pointer of its value.
    #[must_use]
    pub fn pointer_to(&self, position: Position) -> String {
        let (mut pointer, mut parent) = (String::new(), self.root());
        while parent.position() < position {
            let reaches = |(_, child): &(usize, Value<'_>)| child.position() > position || child.contains(position);
            let Some((index, child)) = parent.children().enumerate().find(reaches) else { break };
            pointer.push('/');
            pointer += &match parent.kind() {
                Kind::Object => escape_name(&child.name_of_member().characters()),
                _ => index.to_string(),
            };
            parent = child;
        }
        pointer
    }
}
