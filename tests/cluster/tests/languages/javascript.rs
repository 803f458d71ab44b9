//! A resolver in JavaScript: built, checked, and installed on a cluster.

use crate::plugin_lifecycle::{ask, assert_winner, done, shown, wait_resolver};
use crate::plugins::{build, checked_with, folder, json};
use mks_tests_cluster::{Cluster, mks, mks_slow, skipped};
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

/// Builds the JavaScript template resolver once for all tests. Returns `Err` if this machine lacks the tools.
fn javascript() -> Result<&'static Path, String> {
    static BUILT: OnceLock<Result<PathBuf, String>> = OnceLock::new();
    let built = BUILT.get_or_init(|| {
        let (folder, keep) = folder("biggest-js", "node_modules");
        let place = folder.to_string_lossy();
        let made = mks(&["plugin", "new", "biggest-js", "--lang", "js", "--directory", &place]);
        assert_eq!(made.status, 0, "{made:?}");
        keep();
        Ok(build(&place)?["file"].as_str().unwrap().into())
    });
    built.as_deref().map_err(Clone::clone)
}

#[test]
fn a_javascript_resolver_is_built_and_checked() {
    let component = match javascript() {
        Ok(component) => component.to_string_lossy(),
        Err(reason) => return skipped("a_javascript_resolver_is_built_and_checked", &reason),
    };
    let checked = mks(&["plugin", "check", &component, "--cases", "20", "--json"]);
    let report = json(&checked);
    assert_eq!((checked.status, &report["laws"]["kept"]), (0, &true.into()), "{report}");
    let imports = report["imports"].as_array().unwrap();
    assert!(imports.iter().all(|import| import.as_str().unwrap().starts_with("my-key-store:")), "{imports:?}");
    let folder = Path::new(&*component).parent().unwrap();
    let source = std::fs::read_to_string(folder.join("plugin.js")).unwrap();
    let throws = "print('here'); throw new RangeError(`no rule for ${batch.ends.length}`);";
    let import = "import { print } from 'my-key-store:author/debug@0.1.0';\n";
    let throws = import.to_owned() + &source.replace("let start = 0;", throws);
    let reason = checked_with(folder, "plugin.js", &throws);
    assert!(reason.contains("RangeError: no rule for 1"), "{reason}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_javascript_resolver_resolves_conflicts_on_a_cluster() {
    let component = match javascript() {
        Ok(component) => component,
        Err(reason) => return skipped("a_javascript_resolver_resolves_conflicts_on_a_cluster", &reason),
    };
    let cluster = &Cluster::of(3);
    // The install is slow, because the component contains a JavaScript engine that every node compiles.
    let (address, component) = (cluster.node(2).client_address().to_string(), component.to_string_lossy());
    done(&mks_slow(&["--addr", &address, "--json", "plugin", "install", &component, "--wait", "300s"]));
    done(&ask(cluster, 3, &["keyspace", "create", "sketches", "--resolver", "biggest-js"]));
    wait_resolver(cluster, "sketches", "biggest-js@0.1.0").await;
    assert_winner(cluster, ("sketches", "a"), &["a long value", "short", "also short"], "a long value").await;
    let here = shown(cluster, 1, "biggest-js@0.1.0").unwrap()["here"].clone();
    assert!(here["conflicts"].as_u64() > Some(0) && here["failures"] == 0, "{here}");
}
