//! The drafts of JSON Schema, and the keywords that each of them knows.

use std::ops::RangeInclusive;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Draft {
    V4,
    V6,
    V7,
    /// The schemas of OpenAPI 3.0 and Swagger 2.0, read as draft 7 with the boolean `exclusiveMinimum` of draft 4 too.
    /// Generators such as pydantic 1 write the number of draft 7 into such files.
    OpenApi,
    V2019,
    V2020,
}

impl Draft {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::V4 => "draft 4",
            Self::V6 => "draft 6",
            Self::V7 => "draft 7",
            Self::OpenApi => "OpenAPI before 3.1",
            Self::V2019 => "draft 2019-09",
            Self::V2020 => "draft 2020-12",
        }
    }

    /// Whether `keyword` has a meaning in other drafts, but none in this one.
    pub(crate) fn lacks(self, keyword: &str) -> bool {
        drafts_with(keyword).is_some_and(|drafts| !drafts.contains(&self))
    }

    /// Whether `$ref` makes the other keywords of its subschema void.
    pub(crate) fn ignores_siblings(self) -> bool {
        self < Self::V2019
    }
}

/// Returns `None` for a keyword that all drafts know, or none.
fn drafts_with(keyword: &str) -> Option<RangeInclusive<Draft>> {
    Some(match keyword {
        "const" | "contains" | "propertyNames" => Draft::V6..=Draft::V2020,
        "if" | "then" | "else" => Draft::V7..=Draft::V2020,
        "$defs"
        | "contentSchema"
        | "dependentRequired"
        | "dependentSchemas"
        | "maxContains"
        | "minContains"
        | "unevaluatedItems"
        | "unevaluatedProperties" => Draft::V2019..=Draft::V2020,
        "$recursiveRef" => Draft::V2019..=Draft::V2019,
        "$dynamicRef" | "prefixItems" => Draft::V2020..=Draft::V2020,
        "additionalItems" => Draft::V4..=Draft::V2019,
        _ => return None,
    })
}
