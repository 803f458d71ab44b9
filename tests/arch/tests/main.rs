//! Tests of the repository itself: links lead somewhere, code follows its rules, and crates keep their order.
//!
//! These tests only read files. None of them runs a node.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

mod docs;
mod folders;
mod lanes;
mod order;
mod words;

/// The most lines of a source file. A longer file has more than one job.
const FILE_LINES_MAX: usize = 600;
/// The most lines in the `src` of a crate. The compiler needs minutes for a larger one, and other crates wait for it.
const CRATE_LINES_MAX: usize = 28_000;
/// The simulator needs all of this crate optimised, so a split would save nothing.
const LARGE_CRATE: &str = "host/logic";
/// The crates of this workspace that each crate may depend on, without their prefix `mks-`.
const EDGES: [(&str, &str); 27] = [
    ("host/base/pacing", ""),
    ("host/base/sectors", ""),
    ("host/logic", "pacing"),
    ("host/storage/store", "logic sectors"),
    ("host/wasm/sandbox", "laws logic sectors"),
    ("host/wasm/toolchain", ""),
    ("host/wasm/builtin", "sandbox toolchain"),
    ("proto", ""),
    ("host/base/tls", "proto"),
    ("host/storage/backup", "logic pacing sectors tls"),
    ("host/node/os", "logic tls"),
    ("host/node/format", "guest-sdk logic proto"),
    ("host/node/epoch-log", "format logic os pacing"),
    ("host/node/registry", "epoch-log format logic os pacing proto sandbox"),
    ("host/node/runtime", "epoch-log format logic os pacing proto registry sandbox tls"),
    ("host/node/settings", "backup epoch-log format logic os proto runtime tls"),
    ("host/node/admin", "backup epoch-log format logic os pacing proto registry runtime sandbox tls"),
    ("host/node/http", "admin format logic os proto runtime tls"),
    (
        "host/node/server",
        "admin backup epoch-log format http logic os pacing proto registry runtime sandbox settings store tls",
    ),
    ("host/client", "pacing proto tls"),
    ("host/bench", "client guest-sdk logic os proto tls"),
    (
        "host/cli",
        "backup bench builtin client format logic os pacing proto runtime sandbox server settings store tls toolchain",
    ),
    ("clients/python/core", "client"),
    ("operator", "client tls"),
    ("guest-sdk", "laws"),
    ("guest-sdk/bindgen", ""),
    ("guest-sdk/laws", ""),
];
/// What plugins may use beside the SDK: code that computes, without any I/O.
const PLUGIN_CRATES: [&str; 8] = [
    "blake3",
    "chacha20poly1305",
    "lz4_flex",
    "mks-counter-totals",
    "mks-json-text",
    "regress",
    "serde_json",
    "xxhash-rust",
];
/// Crates that are heavy or hard to replace, and the only crates of this workspace that may depend on them.
const DOORS: [(&str, &[&str]); 13] = [
    ("wasmtime", &["host/wasm/sandbox"]),
    ("fjall", &["host/storage/store"]),
    ("rocksdb", &["host/storage/store"]),
    (
        "tonic",
        &[
            "host/node/format",
            "host/node/runtime",
            "host/node/admin",
            "host/node/http",
            "host/node/server",
            "host/client",
            "host/bench",
            "host/cli",
            "proto",
            "tests/cluster",
            "tests/overload",
        ],
    ),
    ("openraft", &["host/node/epoch-log"]),
    ("axum", &["host/node/http", "operator"]),
    ("kube", &["operator"]),
    ("k8s-openapi", &["operator"]),
    ("rustls", &["host/base/tls"]),
    ("object_store", &["host/storage/backup"]),
    ("rcgen", &["host/base/tls"]),
    ("argon2", &["host/node/runtime"]),
    ("foca", &["host/logic"]),
];

fn root() -> PathBuf {
    let here = Path::new(env!("CARGO_MANIFEST_DIR"));
    here.ancestors().nth(2).expect("this crate lies two directories deep").to_path_buf()
}

fn read(path: &Path) -> String {
    std::fs::read_to_string(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

/// Directories with a Cargo.toml, relative to the root.
fn crates() -> Vec<String> {
    let mut found = ["clients/python/core", "guest-sdk", "operator", "proto"].map(str::to_owned).to_vec();
    for parent in ["guest-sdk", "host", "host/base", "host/storage", "host/wasm", "host/node", "plugins", "tests"] {
        for entry in std::fs::read_dir(root().join(parent)).expect("the folder exists").flatten() {
            if entry.path().join("Cargo.toml").is_file() {
                found.push(format!("{parent}/{}", entry.file_name().display()));
            }
        }
    }
    found.sort();
    found
}

/// Whether a file or folder is the output of a generator. The rules for code do not apply to it.
fn is_generated(path: &Path) -> bool {
    let folders = ["guest-sdk/src/bindings", "clients/typescript/src/generated", "clients/typescript/dist"];
    folders.iter().any(|folder| path.starts_with(root().join(folder)))
}

/// All Rust files below a directory, but for generated ones.
fn rust_files(directory: &Path, into: &mut Vec<PathBuf>) {
    for entry in std::fs::read_dir(directory).into_iter().flatten().flatten() {
        let path = entry.path();
        if path.is_dir() && !is_generated(&path) {
            rust_files(&path, into);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            into.push(path);
        }
    }
}

/// What of a Rust file is compiled into the product: without comments, and without the tests at its end. Lines keep
/// their numbers.
fn product_code(text: &str) -> String {
    let mut code = String::with_capacity(text.len());
    let mut lines = text.lines().peekable();
    while let Some(line) = lines.next() {
        let begins = |next: &&str| next.contains("mod tests {");
        if line.trim_start().starts_with("#[cfg(test)]") && lines.peek().is_some_and(begins) {
            break;
        }
        code.push_str(without_comment(line));
        code.push('\n');
    }
    code
}

/// Cuts a line comment off, unless its slashes stand right behind a colon, as in an address.
fn without_comment(line: &str) -> &str {
    let start = line.match_indices("//").map(|(at, _)| at).find(|at| !line[..*at].ends_with(':'));
    start.map_or(line, |at| &line[..at])
}

/// Names on the left side of a crate's dependency tables. Development dependencies are left out.
fn dependencies(member: &str) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    let mut inside = false;
    for line in read(&root().join(member).join("Cargo.toml")).lines() {
        if line.starts_with('[') {
            let table = line.trim_matches(['[', ']']);
            inside = table.ends_with("dependencies") && !table.ends_with("dev-dependencies");
        } else if inside
            && !line.starts_with('#')
            && let Some((name, _)) = line.split_once(['=', '.'])
        {
            names.insert(name.trim().to_owned());
        }
    }
    names
}

#[test]
fn crates_depend_only_on_the_crates_that_the_architecture_allows() {
    for (member, allowed) in EDGES {
        let ours: BTreeSet<String> = dependencies(member).into_iter().filter(|name| name.starts_with("mks")).collect();
        let allowed: BTreeSet<String> = allowed.split(' ').map(|name| format!("mks-{name}")).collect();
        assert!(ours.is_subset(&allowed), "{member} depends on {ours:?}, but may only on {allowed:?}");
    }
    let checked = |member: &&String| !member.starts_with("plugins/") && !member.starts_with("tests/");
    for member in crates().iter().filter(checked) {
        assert!(EDGES.iter().any(|(known, _)| known == member), "EDGES does not say what {member} may depend on");
    }
    for plugin in crates().iter().filter(|name| name.starts_with("plugins/")) {
        let all = dependencies(plugin);
        let allowed = |name: &String| name == "mks-guest-sdk" || PLUGIN_CRATES.contains(&name.as_str());
        assert!(all.iter().all(allowed), "{plugin} depends on {all:?}");
    }
}

#[test]
fn a_heavy_crate_has_one_door() {
    for member in crates() {
        let names = dependencies(&member);
        for (heavy, doors) in DOORS {
            let family = |name: &String| name == heavy || name.starts_with(&format!("{heavy}-"));
            assert!(doors.contains(&member.as_str()) || !names.iter().any(family), "{member} depends on {heavy}");
        }
    }
}

#[test]
fn the_logic_has_no_io_and_no_random_order() {
    let text = read(&root().join("host/logic/src/lib.rs"));
    assert!(text.contains("no_std"), "without the standard library there is no clock, socket, disk or thread");
    let mut files = Vec::new();
    rust_files(&root().join("host/logic/src"), &mut files);
    for file in files {
        let is_test = words::shown(&file).contains("/test");
        assert!(is_test || !product_code(&read(&file)).contains("extern crate std"), "{} uses std", file.display());
        for (number, line) in read(&file).lines().enumerate() {
            let code = without_comment(line);
            let hash = code.contains("HashMap") || code.contains("HashSet");
            assert!(!hash, "{}:{}: iterates in random order", file.display(), number + 1);
        }
    }
}

#[test]
fn no_file_is_longer_than_the_limit() {
    let mut files = vec![root().join("dev")];
    files.extend(
        std::fs::read_dir(root().join("scripts")).expect("the folder exists").flatten().map(|file| file.path()),
    );
    for member in crates() {
        rust_files(&root().join(member), &mut files);
    }
    for file in files {
        let lines = read(&file).lines().count();
        assert!(lines <= FILE_LINES_MAX, "{} has {lines} lines, the most is {FILE_LINES_MAX}", file.display());
    }
}

#[test]
fn no_crate_is_larger_than_the_limit() {
    for member in crates().iter().filter(|member| *member != LARGE_CRATE) {
        let mut files = Vec::new();
        rust_files(&root().join(member).join("src"), &mut files);
        let lines: usize = files.iter().map(|file| read(file).lines().count()).sum();
        assert!(lines <= CRATE_LINES_MAX, "{member} has {lines} lines, the most is {CRATE_LINES_MAX}: split it");
    }
}
