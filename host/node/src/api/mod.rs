//! The APIs for clients and operators: gRPC, and HTTP with the dashboard.

pub mod grpc;
pub mod http;
