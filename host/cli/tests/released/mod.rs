//! Checks that the public surface of the last release still exists: protocols, flags, settings, errors and metrics.
//!
//! `tests/released/RELEASE/surface/` has a file for each kind of surface, with one promise per line. The test fails if
//! the current code no longer produces one of these lines. Additions need no line, because the next release writes its
//! own files. A release promises only what its manual and `--help` show.
//!
//! `python.txt` is checked by `clients/python/tests/test_released.py`, and `typescript.txt` by
//! `clients/typescript/tests/released.test.ts`.
//!
//! To break a promise, delete its line in the same commit, and explain in CHANGELOG.md what users must do.

mod command_line;
mod contracts;
mod epoch_log;
mod errors;
mod metrics;
mod plugins;
mod settings;
mod wire;

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

/// The promises of one kind of surface, one per line.
type Lines = BTreeSet<String>;

/// The name of a surface file, and the function that produces its lines from the current code.
type Kind = (&'static str, fn() -> Lines);

const KINDS: [Kind; 6] = [
    ("command-line", command_line::lines),
    ("contracts", contracts::lines),
    ("errors", errors::lines),
    ("metrics", metrics::lines),
    ("plugins", plugins::lines),
    ("settings", settings::lines),
];
/// The environment variable that names the output directory of [`write_the_surface`].
const OUT: &str = "MKS_SURFACE_OUT";

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

/// The directories of all releases.
fn releases() -> Vec<PathBuf> {
    let all = fs::read_dir(root().join("tests/released")).unwrap();
    all.map(|entry| entry.unwrap().path()).filter(|path| path.is_dir()).collect()
}

/// Whether `line` lists the required arguments of a command that now requires only some of them, or none.
fn needs_less(present: &Lines, line: &str) -> bool {
    let Some((command, before)) = line.split_once(", needs: ") else { return false };
    let now = present.iter().find_map(|line| line.strip_prefix(command)?.strip_prefix(", needs: "));
    now.is_some_and(|now| now == "nothing" || now.split(' ').all(|name| before.split(' ').any(|known| known == name)))
}

#[test]
fn what_a_release_promised_is_still_true() {
    let (mut broken, mut count) = (Vec::new(), 0);
    for (kind, lines) in KINDS {
        let present = lines();
        for release in releases() {
            let path = release.join("surface").join(kind).with_extension("txt");
            // Only the last release keeps its surface.
            let Ok(text) = fs::read_to_string(&path) else { continue };
            for (number, line) in text.lines().enumerate().filter(|(_, line)| !line.starts_with('#')) {
                count += 1;
                // Empty braces after the name of a metric mean nothing.
                let line = if kind == "metrics" { line.trim_end_matches("{}") } else { line };
                if !present.contains(line) && !needs_less(&present, line) {
                    let name = release.file_name().unwrap_or_default().display();
                    broken.push(format!("tests/released/{name}/surface/{kind}.txt:{}: {line}", number + 1));
                }
            }
        }
    }
    assert!(count > 1_000, "the files were not found: {count} lines");
    assert!(
        broken.is_empty(),
        "programs and operators may use these, and the present code no longer has them as they were:\n{}",
        broken.join("\n")
    );
}

/// `./dev keep-release` runs this.
#[test]
#[ignore = "writes files for a release"]
fn write_the_surface() {
    let out = PathBuf::from(std::env::var_os(OUT).expect("MKS_SURFACE_OUT names a directory"));
    fs::create_dir_all(&out).unwrap();
    for (kind, lines) in KINDS {
        let lines = lines();
        let mut text = String::from("# Written by `./dev keep-release`. See host/cli/tests/released/mod.rs.\n");
        for line in &lines {
            assert!(!line.contains('\n') && !line.starts_with('#'), "{kind}: {line:?} is no line");
            text.push_str(line);
            text.push('\n');
        }
        fs::write(out.join(kind).with_extension("txt"), text).unwrap();
    }
}
