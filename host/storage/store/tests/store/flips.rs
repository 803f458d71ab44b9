//! Flips single bits in the bytes that steer a start, in stores that were closed or killed while idle.

use crate::damage::{Effect, Image, effect};
use crate::history::{self, placed};
use crate::layouts;
use mks_logic::port::{Change, Durability, Store, Table};
use mks_store::conformance::{self, Contents};
use mks_store::{Options, open};
use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::time::Duration;
use xxhash_rust::xxh3::xxh3_64_with_seed;

const BATCHES: u64 = 40;
/// Each byte of a file up to this size is flipped.
const SMALL_FILE_BYTES: usize = 1_024;
/// The bytes at each end of a larger file, where its header and its trailer are.
const EDGE_BYTES: usize = 64;
/// The number of further places in a larger file.
const SAMPLES: u64 = 32;
const FJALL_BATCH_END: &[u8] = b"FJL\x03";
const FJALL_HEADER_BYTES: usize = 13;

/// Returns the files of an open store once it has recorded all its writes as synced, and has stopped changing them.
pub(crate) fn image_when_idle(store: &dyn Store, directory: &Path) -> Image {
    store.apply(Vec::new(), Durability::Sync).unwrap();
    let mut last = None;
    loop {
        // The store looks twice a second whether a write lacks a beacon after it.
        std::thread::sleep(Duration::from_millis(600));
        let image = Image::of(directory).ok();
        match last.take() {
            Some(last) if image.as_ref() == Some(&last) && has_synced_beacon(&last) => return last,
            _ => last = image,
        }
    }
}

fn has_synced_beacon(image: &Image) -> bool {
    image
        .files
        .iter()
        .any(|(name, content)| name.ends_with("floor") && content.used.iter().take(8).any(|byte| *byte != 0))
}

/// The files of a store while it is idle and after it has closed, and its contents.
pub(crate) fn images(layout: &Options) -> ([Image; 2], Contents) {
    let directory = tempfile::tempdir().unwrap();
    let store = open(&placed(layout, directory.path())).unwrap();
    for n in 1..=BATCHES {
        store.apply(history::batch(n), Durability::Os).unwrap();
    }
    let (idle, intact) = (image_when_idle(&*store, directory.path()), conformance::contents(&*store));
    drop(store);
    ([idle, Image::of(directory.path()).unwrap()], intact)
}

/// The offsets of the batches in a journal of fjall.
fn fjall_batches(journal: &[u8]) -> Vec<usize> {
    let ends = journal.windows(FJALL_BATCH_END.len()).enumerate().filter(|(_, part)| *part == FJALL_BATCH_END);
    let starts = ends.map(|(at, _)| at + FJALL_BATCH_END.len());
    [0].into_iter().chain(starts).filter(|at| *at < journal.len()).collect()
}

fn places(bytes: &[u8]) -> BTreeSet<usize> {
    let length = bytes.len();
    if length <= SMALL_FILE_BYTES {
        return (0..length).collect();
    }
    let headers = fjall_batches(bytes).into_iter().flat_map(|at| at..length.min(at + FJALL_HEADER_BYTES));
    let samples = (0..SAMPLES).map(|seed| xxh3_64_with_seed(&[], seed) as usize % length);
    (0..EDGE_BYTES).chain(length - EDGE_BYTES..length).chain(headers).chain(samples).collect()
}

/// Flips a bit at every `step`th place of each file.
fn no_flip_gives_wrong_data(step: usize) {
    for layout in layouts() {
        let mut wrong = Vec::new();
        let (images, intact) = images(&layout);
        for (image, state) in images.iter().zip(["idle", "closed"]) {
            let flips = image.files.iter().flat_map(|file| places(&file.1.used).into_iter().map(move |at| (file, at)));
            let (mut count, mut reported) = (0, 0);
            for ((name, content), at) in flips.step_by(step) {
                let bit = xxh3_64_with_seed(&[], count) as usize % 8;
                let victim = image.write_with(name, Some(&content.flipped(at, bit)));
                match effect(&placed(&layout, victim.path()), name, &intact) {
                    Effect::Harmless => {}
                    Effect::Reported => reported += 1,
                    Effect::WrongData => wrong.push(format!("{}, {state}: {name:?}, {at}, bit {bit}", layout.engine)),
                }
                count += 1;
            }
            println!("{}, {state}: {reported} of {count} flips were reported", layout.engine);
        }
        assert!(wrong.is_empty(), "wrong data without an error: {wrong:#?}");
    }
}

#[test]
fn a_sample_of_flipped_bits_gives_right_answers_or_reports_damage() {
    no_flip_gives_wrong_data(61);
}

#[test]
#[ignore = "takes many minutes"]
fn a_flipped_bit_at_each_place_gives_right_answers_or_reports_damage() {
    no_flip_gives_wrong_data(1);
}

pub(crate) fn put(store: &dyn Store, value: &'static str) {
    let change = Change::Put { table: Table::Records, key: "lock".into(), value: value.into() };
    store.apply(vec![change], Durability::Sync).unwrap();
}

#[test]
fn a_start_that_succeeds_leaves_no_links() {
    for layout in layouts() {
        let directory = tempfile::tempdir().unwrap();
        put(&*open(&placed(&layout, directory.path())).unwrap(), "held");
        fs::create_dir(directory.path().join("live/kept")).unwrap();
        drop(open(&placed(&layout, directory.path())).unwrap());
        assert!(!directory.path().join("live/kept").exists(), "{}", layout.engine);
    }
}

#[test]
fn a_store_whose_floor_is_lost_never_opens() {
    for layout in layouts() {
        let directory = tempfile::tempdir().unwrap();
        let (options, floor) = (placed(&layout, directory.path()), directory.path().join("live/floor"));
        put(&*open(&options).unwrap(), "held");
        for content in [None, Some(&[][..]), Some(&[7; 16][..])] {
            content.map_or_else(|| fs::remove_file(&floor), |content| fs::write(&floor, content)).unwrap();
            for _ in 0..2 {
                let refusal = open(&options).err().unwrap().to_string();
                assert!(refusal.contains("is damaged: the file `floor`"), "{}: {refusal}", layout.engine);
            }
        }
    }
}
