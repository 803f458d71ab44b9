//! Asks an operator at a terminal before a change that would stop requests.

use crate::ui::failure::Failure;
use crate::ui::output::Output;
use mks_proto::v1::ChangePlan;
use std::io::{IsTerminal as _, stderr, stdin};

/// One line for each outage of a plan.
pub(super) fn outages_text(plan: &ChangePlan) -> String {
    plan.outages.iter().flat_map(|outage| ["OUTAGE: ", outage, "\n"]).collect()
}

/// Goes on without a question in a script, and for a plan that the operator has seen.
///
/// `plan` gives `None` if it fails. The change itself then reports the cause.
pub(super) async fn confirm_outages(
    planned_in: Option<u64>,
    output: &Output,
    plan: impl AsyncFnOnce() -> Option<ChangePlan>,
) -> Result<(), Failure> {
    if planned_in.is_some() || !stdin().is_terminal() || !stderr().is_terminal() {
        return Ok(());
    }
    let Some(plan) = plan().await.filter(|plan| !plan.outages.is_empty()) else { return Ok(()) };
    let typed = output.ask(&format!("{}To make the change anyway, type yes:", outages_text(&plan)))?;
    if matches!(typed.to_lowercase().as_str(), "y" | "yes") {
        return Ok(());
    }
    Err(Failure::Usage("the change was not confirmed; nothing was changed".to_owned()))
}
