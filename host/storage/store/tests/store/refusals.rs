//! A native engine whose journal or manifest is damaged does not start, and loses no byte by that.

use crate::damage::Image;
use crate::flips::{image_when_idle, images, put};
use crate::history::placed;
use crate::{layouts, small};
use mks_store::{Engine, OpenError, open};
use std::path::Path;

#[test]
fn damage_of_the_last_write_of_an_idle_store_is_reported_and_its_bytes_are_kept() {
    for layout in layouts() {
        let directory = tempfile::tempdir().unwrap();
        let store = open(&placed(&layout, directory.path())).unwrap();
        put(&*store, "damaged, intact");
        let image = image_when_idle(&*store, directory.path());
        let find = |bytes: &[u8], text: &str| bytes.windows(text.len()).position(|part| part == text.as_bytes());
        let mut files = image.files.iter();
        let ((name, journal), at) = files.find_map(|file| Some((file, find(&file.1.used, "damaged")?))).unwrap();
        let victim = image.write_with(name, Some(&journal.flipped(at, 0)));
        for _ in 0..2 {
            let opened = open(&placed(&layout, victim.path()));
            assert!(matches!(opened, Err(OpenError::Corrupt { .. })), "{}: {:?}", layout.engine, opened.err());
            let left = Image::of(victim.path()).unwrap().files;
            assert!(left.iter().any(|(_, content)| find(&content.used, "intact").is_some()), "{}", layout.engine);
        }
    }
}

#[test]
fn fjall_starts_with_no_damaged_manifest_and_deletes_no_file() {
    let layout = small(Engine::Fjall, Path::new(""));
    let ([_, image], _) = images(&layout);
    let is_manifest = |name: &Path| name.parent().is_some_and(|tree| tree.ends_with("keyspaces/1"));
    let manifests: Vec<_> = image.files.iter().filter(|(name, _)| is_manifest(name)).collect();
    let current = manifests.iter().find(|(name, _)| name.ends_with("current")).unwrap();
    let newest = format!("v{}", current.1.used[0]);
    let (name, manifest) = manifests.iter().find(|(name, _)| name.ends_with(&newest)).unwrap();
    for at in (0..manifest.used.len()).step_by(7) {
        let victim = image.write_with(name, Some(&manifest.flipped(at, at % 8)));
        assert!(matches!(open(&placed(&layout, victim.path())), Err(OpenError::Corrupt { .. })), "byte {at}");
        assert!(image.files.iter().all(|(name, _)| victim.path().join(name).exists()), "byte {at}");
    }
}
