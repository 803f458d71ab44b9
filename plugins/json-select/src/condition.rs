//! The conditions of `where`.

use mks_json_text::{Document, Kind, Pointer, Position, Set, Value};
use std::cmp::Ordering;

const OPERATORS: &str = "eq, ne, in, not_in, lt, lte, gt, gte and exists";

/// What one field must satisfy.
#[derive(Debug)]
pub(crate) struct Condition {
    field: Pointer,
    tests: Vec<Test>,
}

/// One operator with its operand, which lies in the argument.
#[derive(Debug)]
enum Test {
    Equal(Position),
    Unequal(Position),
    In(Set),
    NotIn(Set),
    Order(fn(Ordering) -> bool, Position),
    Exists(bool),
}

impl Condition {
    pub(crate) fn read(field: &str, condition: Value<'_>) -> Result<Self, String> {
        let pointer = Pointer::parse(field)?;
        let tests = match condition.kind() {
            Kind::Array => Err(r#"is an array. Write {"in":[...]} for any of its items, or {"eq":[...]}"#.into()),
            Kind::Object if condition.children().next().is_none() => Err(format!("is empty. It may have {OPERATORS}")),
            Kind::Object => condition.members().map(|(operator, operand)| Test::read(&operator, operand)).collect(),
            _ => Ok(vec![Test::Equal(condition.position())]),
        };
        Ok(Self { field: pointer, tests: tests.map_err(|problem| format!("the condition of {field:?} {problem}"))? })
    }

    pub(crate) fn holds(&self, argument: &Document<'_>, document: Value<'_>) -> bool {
        let field = self.field.find(document);
        self.tests.iter().all(|test| test.holds(argument, field))
    }
}

impl Test {
    fn read(operator: &str, operand: Value<'_>) -> Result<Self, String> {
        let needs = |what| format!("needs {what} for `{operator}`");
        let order = |accepts| match operand.kind() {
            Kind::Number | Kind::String => Ok(Self::Order(accepts, operand.position())),
            _ => Err(needs("a number or a string")),
        };
        match operator {
            "eq" => Ok(Self::Equal(operand.position())),
            "ne" => Ok(Self::Unequal(operand.position())),
            "in" => Set::new(operand).map(Self::In).ok_or_else(|| needs("an array")),
            "not_in" => Set::new(operand).map(Self::NotIn).ok_or_else(|| needs("an array")),
            "lt" => order(Ordering::is_lt),
            "lte" => order(Ordering::is_le),
            "gt" => order(Ordering::is_gt),
            "gte" => order(Ordering::is_ge),
            "exists" => operand.as_bool().map(Self::Exists).ok_or_else(|| needs("true or false")),
            _ => Err(format!("has the unknown operator {operator:?}. It may have {OPERATORS}")),
        }
    }

    fn holds(&self, argument: &Document<'_>, field: Option<Value<'_>>) -> bool {
        let Some(field) = field else { return matches!(self, Self::Unequal(_) | Self::NotIn(_) | Self::Exists(false)) };
        match self {
            Self::Equal(operand) => field == argument.at(*operand),
            Self::Unequal(operand) => field != argument.at(*operand),
            Self::In(set) => set.contains(argument, field),
            Self::NotIn(set) => !set.contains(argument, field),
            Self::Order(accepts, operand) => {
                let operand = argument.at(*operand);
                field.kind() == operand.kind() && accepts(field.cmp(&operand))
            }
            Self::Exists(exists) => *exists,
        }
    }
}
