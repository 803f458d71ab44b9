//! The handlers of the HTTP routes for data, administration, accounts and the dashboard.

pub(super) mod keys;
pub(super) mod screen;
pub(super) mod typed;
pub(super) mod documents;
pub(super) mod batches;
pub(super) mod transaction;
pub(super) mod lists;
mod calls;
mod browse;
pub(super) mod admin;
pub(super) mod keyspaces;
pub(super) mod account;
pub(super) mod ui;
