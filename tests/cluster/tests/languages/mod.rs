//! Plugins and clients in other languages than Rust. These tests are the lane `languages`.

mod c;
mod javascript;
mod openapi;
mod python_clients;
mod retries;
mod same_answers;
