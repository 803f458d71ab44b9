//! Builds requests and their options.

pub(crate) mod durability;
pub(crate) mod duration;
pub(crate) mod item;
pub(crate) mod request;
pub(crate) mod request_id;
