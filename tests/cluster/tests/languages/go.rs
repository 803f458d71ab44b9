//! Plugins in Go: the templates, and what Go's runtime does on a node.

use super::project::Project;
use crate::plugin_lifecycle::{ask, done, install, refusal};
use mks_tests_cluster::{Cluster, mks_slow, skipped};
use std::collections::BTreeSet;

#[test]
fn the_go_templates_keep_the_laws() {
    for world in ["value-resolver", "datatype"] {
        let built = match Project::new("go", world, world).build() {
            Ok(built) => built,
            Err(reason) => return skipped("the_go_templates_keep_the_laws", &reason),
        };
        let file = built.file.to_str().unwrap();
        let report = done(&mks_slow(&["--json", "plugin", "check", file, "--cases", "20"]));
        assert_eq!((&report["laws"]["kept"], &report["laws"]["cases"]), (&true.into(), &20.into()), "{report}");
        let component = std::fs::read(file).unwrap();
        let has_path = String::from_utf8_lossy(&component).contains(env!("CARGO_TARGET_TMPDIR"));
        assert!(!has_path, "the hash depends on the directory");
    }
}

#[test]
fn a_go_data_type_draws_ids_sleeps_collects_garbage_and_panics() {
    let project = Project::new("go", "probe", "datatype");
    std::fs::write(project.folder.join("probe.go"), include_str!("sources/probe.go")).unwrap();
    let built = match project.build() {
        Ok(built) => built,
        Err(reason) => return skipped("a_go_data_type_draws_ids_sleeps_collects_garbage_and_panics", &reason),
    };
    drop(project);
    let cluster = Cluster::of(1);
    // Its merge has the order of a map, so only its `meaning` gets it through the law check.
    done(&install(&cluster, 1, &built.file));
    done(&ask(&cluster, 1, &["keyspace", "create", "notes", "--datatype", "probe"]));
    let apply = |operation: &str| ask(&cluster, 1, &["apply", "k", operation, "--keyspace", "notes"]);

    done(&apply("add milk"));
    let mut ids = BTreeSet::new();
    for _ in 0..2 {
        let applied = done(&apply("draw"));
        let (slept, drawn) = applied["reply"].as_str().unwrap().split_once(' ').unwrap();
        assert_eq!(slept, "1h0m0s");
        ids.extend(drawn.split(' ').map(str::to_owned));
    }
    assert_eq!(ids.len(), 6, "crypto/rand or a version of math/rand repeats itself: {ids:?}");
    done(&apply("add garbage"));
    assert!(refusal(&apply("remove milk")).1.contains("write `add WORD`"));
    let panicked = apply("panic");
    assert!(panicked.stderr.contains("panic: no rule for this"), "{panicked:?}");
    assert_eq!(done(&ask(&cluster, 1, &["view", "k", "--keyspace", "notes"]))["answer"], "garbage milk");
    let logs = ask(&cluster, 1, &["plugin", "logs", "probe"]);
    assert!(logs.text().contains("probe.go:"), "the stack is missing: {logs:?}");
}
