//! The conditions of `where`.

use crate::path::Path;
use mks_json_text::{Document, Kind, Position, Set, Value};
use std::cmp::Ordering;

const OPERATORS: &str = "eq, ne, in, not_in, lt, lte, gt, gte, exists and all";

/// What the fields of one path must satisfy. Each test may hold for another of them.
#[derive(Debug)]
pub(crate) struct Condition {
    field: Path,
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
    All(Vec<Test>),
}

impl Condition {
    pub(crate) fn read(field: &str, condition: Value<'_>) -> Result<Self, String> {
        let path = Path::parse(field)?;
        let tests = read_tests(condition).map_err(|problem| format!("the condition of {field:?} {problem}"))?;
        Ok(Self { field: path, tests })
    }

    pub(crate) fn holds(&self, argument: &Document<'_>, document: Value<'_>) -> bool {
        self.tests.iter().all(|test| test.holds(argument, &self.field, document))
    }
}

fn read_tests(condition: Value<'_>) -> Result<Vec<Test>, String> {
    match condition.kind() {
        Kind::Array => Err(r#"is an array. Write {"in":[...]} for any of its items, or {"eq":[...]}"#.into()),
        Kind::Object if condition.children().next().is_none() => Err(format!("is empty. It may have {OPERATORS}")),
        Kind::Object => condition.members().map(|(operator, operand)| Test::read(&operator, operand)).collect(),
        _ => Ok(vec![Test::Equal(condition.position())]),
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
            "all" if operand.kind() == Kind::Array => Self::read_all(operand),
            "all" => Err(needs("an array of conditions")),
            _ => Err(format!("has the unknown operator {operator:?}. It may have {OPERATORS}")),
        }
    }

    fn read_all(conditions: Value<'_>) -> Result<Self, String> {
        let mut tests = Vec::new();
        for condition in conditions.items() {
            tests.extend(read_tests(condition).map_err(|problem| format!("has an item in `all` that {problem}"))?);
        }
        Ok(Self::All(tests))
    }

    fn holds(&self, argument: &Document<'_>, path: &Path, document: Value<'_>) -> bool {
        let has_equal = |operand: &Position| path.any(document, |field| field == argument.at(*operand));
        let has_one_of = |set: &Set| path.any(document, |field| set.contains(argument, field));
        match self {
            Self::Equal(operand) => has_equal(operand),
            Self::Unequal(operand) => !has_equal(operand),
            Self::In(set) => has_one_of(set),
            Self::NotIn(set) => !has_one_of(set),
            Self::Order(accepts, operand) => {
                let operand = argument.at(*operand);
                path.any(document, |field| field.kind() == operand.kind() && accepts(field.cmp(&operand)))
            }
            Self::Exists(exists) => path.any(document, |_| true) == *exists,
            Self::All(tests) => tests.iter().all(|test| test.holds(argument, path, document)),
        }
    }
}
