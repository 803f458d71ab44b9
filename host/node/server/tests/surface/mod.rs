//! Tests a node's gRPC and HTTP APIs over real sockets, with a fake event loop that stores data in a map.

mod access;
mod account;
mod admin;
mod batches;
mod bodies;
mod causal;
mod conditions;
mod dashboard;
mod etags;
mod fake;
mod stubs;
mod hostile;
mod http;
mod ignored;
mod keyspaces;
mod kv;
mod lists;
mod openapi;
mod pages;
mod peer_streams;
mod plugins;
mod regions;
mod registers;
mod rights_table;
mod session;
mod warnings;
