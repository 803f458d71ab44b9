//! Plugins and clients in other languages than Rust. These tests are the lane `languages`.

mod c;
mod generated_clients;
mod go;
mod inspectors;
mod javascript;
mod json_merge;
mod libraries;
mod openapi;
mod project;
mod python;
mod python_clients;
mod random_ids;
mod removals;
mod retries;
mod same_answers;
mod scripts;
