use crate::history::placed;
use crate::{layouts, small};
use mks_logic::port::Store;
use mks_store::{Engine, conformance, open};
use std::cell::RefCell;
use std::path::Path;
use std::sync::Arc;

#[test]
fn every_engine_passes_the_conformance_suite() {
    for layout in layouts().chain([small(Engine::Memory, Path::new(""))]) {
        let directories = RefCell::new(Vec::new());
        let empty = || -> Arc<dyn Store> {
            let directory = tempfile::tempdir().unwrap();
            let store = open(&placed(&layout, directory.path())).unwrap();
            directories.borrow_mut().push(directory);
            store
        };
        conformance::behaves(&empty);
    }
}

#[test]
fn every_durable_engine_survives_reopening() {
    for layout in layouts() {
        let directory = tempfile::tempdir().unwrap();
        conformance::survives_reopening(&|| open(&placed(&layout, directory.path())).unwrap());
    }
}
