//! Turns conditions as people type them, such as `/total>=100`, into a filter. The command line and HTTP share them.

use bytes::Bytes;
use mks_proto::v1::Filter;
use serde_json::Value;
use serde_json::value::RawValue;
use std::collections::BTreeMap;

/// The filter of a request that names none.
pub const DEFAULT_FILTER: &str = "json-select";

/// Before the name of a validator, this names the filter that returns what the validator refuses.
pub const REFUSED_BY: &str = "refused-by:";

/// The comparisons, each with its operator in the argument of `json-select`. Longer signs come first.
const COMPARISONS: [(&str, &str); 7] =
    [("==", "in"), ("!=", "not_in"), ("<=", "lte"), (">=", "gte"), ("=", "in"), ("<", "lt"), (">", "gt")];

/// The options of a request that describe its filter.
#[derive(Debug, Default)]
pub struct FilterOptions {
    /// Each is a JSON pointer, a comparison and a value.
    pub conditions: Vec<String>,
    /// Each is a list of JSON pointers, with commas between them.
    pub fields: Vec<String>,
    pub plugin: Option<String>,
    pub argument: Option<Bytes>,
}

impl FilterOptions {
    /// Returns the filter, or `None` if no option is set.
    ///
    /// # Errors
    /// A text that says which option is wrong, and how to write it.
    pub fn filter(self) -> Result<Option<Filter>, String> {
        let Self { conditions, fields, plugin, argument } = self;
        if plugin.as_deref() == Some("") {
            return Err("the name of the filter is empty".into());
        }
        if conditions.is_empty() && fields.is_empty() {
            let is_set = plugin.is_some() || argument.is_some();
            return Ok(
                is_set.then(|| Filter { plugin: plugin.unwrap_or_default(), argument: argument.unwrap_or_default() })
            );
        }
        if argument.is_some() || plugin.is_some_and(|plugin| plugin != DEFAULT_FILTER) {
            return Err(format!(
                "where and fields make the argument of {DEFAULT_FILTER}, so leave filter and argument out"
            ));
        }
        let mut members = Vec::new();
        if !conditions.is_empty() {
            members.push(format!(r#""where":{}"#, where_json(&conditions)?));
        }
        if !fields.is_empty() {
            let pointers = fields.iter().flat_map(|list| list.split(',')).map(|field| listed_field(field).map(quoted));
            members.push(format!(r#""fields":[{}]"#, pointers.collect::<Result<Vec<_>, _>>()?.join(",")));
        }
        Ok(Some(Filter { plugin: String::new(), argument: format!("{{{}}}", members.join(",")).into() }))
    }
}

/// Whether the filter is `json-select`, and returns only some fields of each value.
#[must_use]
pub fn chooses_fields(Filter { plugin, argument }: &Filter) -> bool {
    ["", DEFAULT_FILTER].contains(&plugin.as_str()) && parts_of(argument).contains_key("fields")
}

fn parts_of(argument: &[u8]) -> BTreeMap<String, &RawValue> {
    serde_json::from_slice(argument.strip_prefix("\u{feff}".as_bytes()).unwrap_or(argument)).unwrap_or_default()
}

fn has_star(pointer: &str) -> bool {
    pointer.split('/').any(|token| token == "*")
}

/// Builds the JSON as text, so that numbers keep their digits.
fn where_json(conditions: &[String]) -> Result<String, String> {
    let mut fields: BTreeMap<&str, BTreeMap<&str, Vec<String>>> = BTreeMap::new();
    let comparison = |(operator, operands): (&str, Vec<String>)| match operator {
        "in" | "not_in" | "all" => format!(r#""{operator}":[{}]"#, operands.join(",")),
        _ => format!(r#""{operator}":{}"#, operands.concat()),
    };
    for condition in conditions {
        let (field, operator, operands) = parse(condition)?;
        // Different items of an array can meet the same comparison.
        if has_star(field) && operator != "not_in" {
            let all = fields.entry(field).or_default().entry("all").or_default();
            all.push(format!("{{{}}}", comparison((operator, operands))));
            continue;
        }
        let known = fields.entry(field).or_default().entry(operator).or_default();
        if !known.is_empty() && operator != "not_in" {
            return Err(format!(
                "{field} has the same comparison twice, and all conditions must hold. For one of several values, use the \
                 argument {{\"where\":{{{}:{{\"in\":[...]}}}}}}",
                quoted(field)
            ));
        }
        known.extend(operands);
    }
    let field = |(field, comparisons): (&str, BTreeMap<_, _>)| {
        format!("{}:{{{}}}", quoted(field), comparisons.into_iter().map(comparison).collect::<Vec<_>>().join(","))
    };
    Ok(format!("{{{}}}", fields.into_iter().map(field).collect::<Vec<_>>().join(",")))
}

/// Splits a condition into its pointer, its operator, and its operands as JSON.
///
/// `/id=7` does not say whether the field is a number or a string. So it matches both.
fn parse(condition: &str) -> Result<(&str, &'static str, Vec<String>), String> {
    let wrong = |problem: &str| format!("the condition {condition:?} {problem}");
    let mut signs = condition.match_indices(['=', '!', '<', '>']).map(|(at, _)| condition.split_at(at));
    let found = signs.find_map(|(field, rest)| {
        COMPARISONS.iter().find_map(|(sign, operator)| Some((field, *operator, rest.strip_prefix(sign)?.trim())))
    });
    let (field, operator, text) = found.ok_or_else(|| {
        wrong("has none of = != < <= > >=. Write it like /state=open, and put quotes around it in a shell")
    })?;
    let is_json = serde_json::from_str::<&RawValue>(text).is_ok();
    let is_equality = matches!(operator, "in" | "not_in");
    let operands = match text.chars().next() {
        None => return Err(wrong(r#"has no value. For an empty string, write """#)),
        Some('=' | '<' | '>') => return Err(wrong("has an unknown comparison. Use one of = != < <= > >=")),
        Some('\'') => return Err(wrong("has a value in single quotes. Leave them out, or use double quotes")),
        Some('"') if !is_json => return Err(wrong("has a value that begins with a quote, but is not a JSON string")),
        Some('"') => vec![text.to_owned()],
        Some(_) if is_json && is_equality => vec![text.to_owned(), quoted(text)],
        Some('-' | '0'..='9') if is_json => vec![text.to_owned()],
        Some(_) if has_further_condition(text) => {
            return Err(wrong(
                "looks like several conditions. Give each one its own where, or put the value in double quotes",
            ));
        }
        Some(_) if !is_equality && resembles_number(text) => {
            return Err(wrong(
                "has a value that is not a valid JSON number. Write it like 5 or 0.5, or put a string in double quotes",
            ));
        }
        Some(_) => vec![quoted(text)],
    };
    Ok((pointer(field)?, operator, operands))
}

/// Whether a value goes on like `open,/total>5` or `open AND /total>5`.
fn has_further_condition(value: &str) -> bool {
    value.match_indices('/').any(|(at, _)| {
        let (before, rest) = value.split_at(at);
        before.ends_with([',', ';', '&', '|', ' ']) && rest.contains(['=', '<', '>'])
    })
}

/// Whether people would read `text` as a number, such as `.5`, `+5` or `5,5`.
fn resembles_number(text: &str) -> bool {
    text.replace([',', '_'], "").parse::<f64>().is_ok() && text.contains(|sign: char| sign.is_ascii_digit())
}

fn listed_field(text: &str) -> Result<&str, String> {
    let field = pointer(text)?;
    if field.contains(" /") || field.contains(";/") {
        return Err(format!("{field:?} seems to be several fields. Put commas between them"));
    }
    Ok(field)
}

fn pointer(text: &str) -> Result<&str, String> {
    match text.trim() {
        "" => Err("the name of a field is empty. Write it like /state".into()),
        pointer if pointer.starts_with('/') => Ok(pointer),
        name => Err(format!("{name:?} is not a JSON pointer. Write /{}", name.replace('.', "/"))),
    }
}

fn quoted(text: &str) -> String {
    Value::from(text).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn argument(conditions: &[&str], fields: &[&str]) -> Result<String, String> {
        let [conditions, fields] = [conditions, fields].map(|all| all.iter().map(ToString::to_string).collect());
        let filter = FilterOptions { conditions, fields, ..FilterOptions::default() }.filter()?.unwrap();
        Ok(String::from_utf8(filter.argument.to_vec()).unwrap())
    }

    #[test]
    fn conditions_become_the_argument_of_json_select() {
        for (conditions, expected) in [
            (&["/state=open"][..], r#""/state":{"in":["open"]}"#),
            (&["/state == in work "], r#""/state":{"in":["in work"]}"#),
            (&["/id=12345678901234567890123"], r#""/id":{"in":[12345678901234567890123,"12345678901234567890123"]}"#),
            (&[r#"/id="7""#], r#""/id":{"in":["7"]}"#),
            (&["/tags/*=a", "/tags/*=b"], r#""/tags/*":{"all":[{"in":["a"]},{"in":["b"]}]}"#),
            (&["/zip=01234"], r#""/zip":{"in":["01234"]}"#),
            (&["/a!=x", "/a!=null"], r#""/a":{"not_in":["x",null,"null"]}"#),
            (&["/total>=1.50", "/total<9"], r#""/total":{"gte":1.50,"lt":9}"#),
            (&["/day>2026-05-01"], r#""/day":{"gt":"2026-05-01"}"#),
            (&["/url=https://host/path?a=b"], r#""/url":{"in":["https://host/path?a=b"]}"#),
            (&[r#"/zip>="01234""#], r#""/zip":{"gte":"01234"}"#),
            (&[r#"/a"!b=c=d"#], r#""/a\"!b":{"in":["c=d"]}"#),
        ] {
            assert_eq!(argument(conditions, &[]).unwrap(), format!(r#"{{"where":{{{expected}}}}}"#));
        }
        assert_eq!(argument(&[], &["/a, /b/c", "/d"]).unwrap(), r#"{"fields":["/a","/b/c","/d"]}"#);
    }

    #[test]
    fn a_mistake_gets_its_remedy() {
        for (conditions, fields, remedy) in [
            (&["/state"][..], &[][..], "quotes around it"),
            (&["user.name=x"], &[], "Write /user/name"),
            (&["/state="], &[], "has no value"),
            (&["/n=>5"], &[], "unknown comparison"),
            (&["/n<>5"], &[], "unknown comparison"),
            (&["/state='open'"], &[], "single quotes"),
            (&["/state=a", "/state=b"], &[], "twice"),
            (&[], &["/a,"], "is empty"),
            (&["/n>.5"], &[], "not a valid JSON number"),
            (&["/n<=5,5"], &[], "not a valid JSON number"),
            (&["/n>=05"], &[], "not a valid JSON number"),
            (&["/state=open,/n=5"], &[], "its own where"),
            (&["/n>1 AND /n<5"], &[], "its own where"),
            (&[], &["/a /b"], "commas"),
        ] {
            let error = argument(conditions, fields).unwrap_err();
            assert!(error.contains(remedy), "{error}");
        }
    }
}
