//! A resolver in C: built and checked.

use crate::plugins::{build, checked_with, json};
use mks_tests_cluster::{mks, mks_slow, skipped};

#[test]
fn a_c_resolver_builds_reproducibly_and_is_checked() {
    let home = tempfile::tempdir().unwrap();
    let mut hashes = Vec::new();
    for directory in ["first", "second"] {
        let place = home.path().join(directory).to_string_lossy().into_owned();
        let made = mks(&["plugin", "new", "biggest-c", "--lang", "c", "--directory", &place]);
        assert_eq!(made.status, 0, "{made:?}");
        match build(&place) {
            Ok(built) => hashes.push(built["hash"].clone()),
            Err(reason) => return skipped("a_c_resolver_builds_reproducibly_and_is_checked", &reason),
        }
    }
    assert_eq!(hashes[0], hashes[1]);

    let folder = home.path().join("first");
    let component = folder.join("biggest-c.wasm").to_string_lossy().into_owned();
    let checked = mks(&["plugin", "check", &component, "--cases", "500", "--json"]);
    let report = json(&checked);
    assert_eq!((checked.status, &report["laws"]["kept"]), (0, &true.into()), "{report}");
    let imports = report["imports"].as_array().unwrap();
    assert!(imports.iter().all(|import| import.as_str().unwrap().starts_with("my-key-store:common/")), "{imports:?}");

    let source = folder.join("plugin.c");
    let text = std::fs::read_to_string(&source).unwrap();
    for (stop, expected) in [
        ("mks_fail(\"no rule for this\");", "the plugin stopped: no rule for this"),
        ("assert(start == 1);", "assertion failed: start == 1"),
        ("abort();", "abort() was called"),
    ] {
        let stops = text.replace("size_t start = 0;", &format!("size_t start = 0; mks_print(\"here\"); {stop}"));
        let reason = checked_with(&folder, "plugin.c", &format!("#include <assert.h>\n{stops}"));
        assert!(reason.contains(expected), "{reason}");
    }
    for (good, bad, expected) in [
        ("size_t start = 0;", "size_t start = 0; puts(\"hi\");", "'puts'"),
        ("void exports_resolve_describe(", "void described(", "undefined symbol: exports_resolve_describe"),
        ("#include \"resolver.h\"", "#include \"cart.h\"", "#include \"value_resolver.h\""),
    ] {
        assert!(text.contains(good));
        std::fs::write(&source, text.replace(good, bad)).unwrap();
        let refused = mks_slow(&["plugin", "build", &folder.to_string_lossy()]);
        assert_eq!(refused.status, 1, "{refused:?}");
        assert!(refused.stderr.contains(expected), "{refused:?}");
    }
}
