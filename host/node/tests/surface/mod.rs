//! Tests a node's gRPC and HTTP APIs over real sockets, with a fake event loop that stores data in a map.

mod access;
mod admin;
mod causal;
mod conditions;
mod dashboard;
mod etags;
mod fake;
mod stubs;
mod hostile;
mod http;
mod kv;
mod lists;
mod plugins;
mod registers;
mod rights_table;
mod session;
mod warnings;
