//! Refuses empty arguments. They usually come from an unset shell variable, and gRPC reads an empty field as its
//! default.

use super::given::{Invocation, label};
use crate::ui::failure::Failure;

/// The arguments for which the empty text is a value like any other.
const MAY_BE_EMPTY: [&str; 16] = [
    // Data, which the node checks.
    "KEY",
    "VALUE",
    "OPERATION",
    "QUESTION",
    "ITEMS",
    "COMMAND",
    // The empty sort key is the first one. `del` and `restore` refuse empty bounds themselves.
    "--sort",
    "--prefix",
    "--start",
    "--end",
    // The token before the first page, and the context of no version.
    "--next",
    "--context",
    // No zone.
    "--zone",
    "ZONE",
    // Lists of addresses, which have their own checks.
    "--join",
    "--addr",
];

pub(super) fn check(invocation: &Invocation<'_>) -> Result<(), Failure> {
    let mut empty = invocation.given().filter(|argument| invocation.has_value(argument.get_id().as_str(), ""));
    let Some(argument) = empty.find(|argument| !MAY_BE_EMPTY.contains(&label(argument).as_str())) else {
        return Ok(());
    };
    let or_omit = if argument.is_required_set() { "" } else { ", or leave it out" };
    Err(Failure::Usage(format!(
        "{} is empty, perhaps from an unset variable. Nothing was done; give it a value{or_omit}",
        label(argument)
    )))
}
