//! The surfaces of a node over real sockets, in front of a pump that is a map.

mod access;
mod admin;
mod causal;
mod dashboard;
mod fake;
mod figures;
mod hostile;
mod http;
mod kv;
mod lists;
mod plugins;
mod rights_table;
mod session;
mod warnings;
