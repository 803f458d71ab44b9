//! A compiled schema. Subschemas and operands are known by their positions in its JSON.

use crate::draft::Draft;
use crate::format::Format;
use crate::pattern::Pattern;
use mks_json_text::{Divisor, Document, Kind, Position, Set};
use std::cmp::Ordering;

/// The most subschemas that a validation may enter within each other. It keeps the recursion within the stack.
pub(crate) const NESTING_MAX: usize = 512;

#[derive(Debug)]
pub(crate) struct Schema {
    pub(crate) source: Document<'static>,
    /// The subschema that values must match.
    pub(crate) root: Position,
    /// Has an entry for each position of `source`.
    pub(crate) subschemas: Vec<Option<Subschema>>,
    pub(crate) references: Vec<Reference>,
    /// Those of `$dynamicAnchor` and `$recursiveAnchor`.
    pub(crate) dynamic_anchors: Vec<Anchor>,
    /// Whether any subschema has `unevaluatedItems` or `unevaluatedProperties`.
    pub(crate) tracks_evaluated: bool,
}

impl Schema {
    pub(crate) fn at(&self, position: Position) -> &Subschema {
        self.subschemas[position.index()].as_ref().expect("rules and references name only compiled subschemas")
    }
}

#[derive(Debug)]
pub(crate) struct Subschema {
    /// The index of its resource: the nearest subschema with an `$id`, or the whole schema.
    pub(crate) resource: usize,
    pub(crate) draft: Draft,
    /// Whether null is valid, whatever the rules say.
    pub(crate) is_nullable: bool,
    pub(crate) rules: Vec<Rule>,
}

/// A name for a subschema within its resource.
#[derive(Clone, Debug)]
pub(crate) struct Anchor {
    pub(crate) resource: usize,
    /// Empty for `$recursiveAnchor`.
    pub(crate) name: String,
    pub(crate) target: Position,
    pub(crate) is_dynamic: bool,
}

#[derive(Debug)]
pub(crate) struct Reference {
    pub(crate) target: Position,
    /// The outermost dynamic anchor of this name that a validation has entered replaces `target`.
    pub(crate) dynamic_anchor: Option<String>,
}

#[derive(Debug)]
pub(crate) struct Rule {
    /// The name by which a refusal calls the rule.
    pub(crate) keyword: &'static str,
    /// The value of the keyword.
    pub(crate) operand: Position,
    pub(crate) test: Test,
}

#[derive(Debug)]
pub(crate) enum Test {
    /// The subschema `false`.
    Never,
    Type(Types),
    Const,
    Enum(Set),
    Bound(Bound),
    MultipleOf(Divisor),
    /// Limits the characters of a string, the items of an array, or the members of an object.
    Size(Kind, Bound, usize),
    Pattern(Box<Pattern>),
    Format(&'static Format),
    UniqueItems,
    Items {
        first: Vec<Position>,
        rest: Option<Position>,
    },
    /// `evaluates` says whether matching items count for `unevaluatedItems`.
    Contains {
        schema: Position,
        bound: Bound,
        count: usize,
        evaluates: bool,
    },
    Members(Members),
    /// An object must have `name`. With `beside`, only an object that has that member must.
    Required {
        name: String,
        beside: Option<String>,
    },
    /// An object with this member must match the operand.
    DependentSchema(String),
    PropertyNames,
    /// An index into [`Schema::references`].
    Reference(usize),
    AllOf(Vec<Position>),
    AnyOf(Vec<Position>),
    OneOf(Vec<Position>),
    Not,
    If {
        then: Option<Position>,
        otherwise: Option<Position>,
    },
    /// The children of an array or an object that no other rule has evaluated must match the operand.
    Unevaluated(Kind),
}

/// The keywords `properties`, `patternProperties` and `additionalProperties`.
#[derive(Debug)]
pub(crate) struct Members {
    /// Sorted by name.
    pub(crate) named: Vec<(String, Position)>,
    pub(crate) patterns: Vec<(Pattern, Position)>,
    pub(crate) rest: Option<Position>,
}

/// The names in the keyword `type`.
#[derive(Debug)]
pub(crate) struct Types {
    pub(crate) kinds: Vec<Kind>,
    pub(crate) integers: Integers,
}

/// Which numbers match `type` although it does not name `number`.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Integers {
    None,
    ByValue,
    /// In draft 4, `1.0` is no integer.
    ByText,
}

/// The names of the types, how a refusal calls them, and their kinds.
pub(crate) const TYPES: [(&str, &str, Option<Kind>); 7] = [
    ("null", "null", Some(Kind::Null)),
    ("boolean", "a boolean", Some(Kind::Boolean)),
    ("integer", "an integer", None),
    ("number", "a number", Some(Kind::Number)),
    ("string", "a string", Some(Kind::String)),
    ("array", "an array", Some(Kind::Array)),
    ("object", "an object", Some(Kind::Object)),
];

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Bound {
    AtLeast,
    AtMost,
    Above,
    Below,
}

impl Bound {
    /// Whether a value is allowed that compares with the limit in this way.
    pub(crate) fn allows(self, order: Ordering) -> bool {
        match self {
            Self::AtLeast => order.is_ge(),
            Self::AtMost => order.is_le(),
            Self::Above => order.is_gt(),
            Self::Below => order.is_lt(),
        }
    }
}
