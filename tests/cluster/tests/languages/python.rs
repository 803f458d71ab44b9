//! Plugins in Python. Each build takes most of a minute, so these tests run nightly. `json_merge` always runs.

use super::project::Project;
use super::scripts::{assert_keeps_the_laws, assert_ordinary_code_works, cluster_with_code_of};
use crate::plugins::checked_with;
use mks_tests_cluster::skipped;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "it builds a plugin in Python"]
async fn ordinary_python_with_a_dependency_works_in_a_data_type() {
    let project = Project::new("python", "ids", "datatype");
    project.write_source(include_str!("sources/ids.py"));
    project.change("pyproject.toml", "dependencies = []", "dependencies = [\"packaging==25.0\"]");
    let component = match project.build() {
        Ok(component) => component,
        Err(reason) => return skipped("ordinary_python_with_a_dependency_works_in_a_data_type", &reason),
    };
    drop(project);
    let cluster = cluster_with_code_of([&component]);
    assert_ordinary_code_works(&cluster, &component, &["IndexError", "plugin.py:"]).await;
}

#[test]
#[ignore = "it builds two plugins in Python"]
fn the_python_templates_keep_the_laws() {
    for world in ["value-resolver", "datatype"] {
        match Project::new("python", world, world).build() {
            Ok(component) => assert_keeps_the_laws(&component),
            Err(reason) => return skipped("the_python_templates_keep_the_laws", &reason),
        }
    }
}

#[test]
#[ignore = "it builds a plugin in Python"]
fn an_exception_of_a_python_resolver_is_reported_with_its_place() {
    let project = Project::new("python", "failing", "value-resolver");
    let source =
        "\u{feff}WHEN = 'at-read'\r\ndef by_value(key, versions):\r\n  print('here', end='')\r\n  return {}['größe']";
    let reason = checked_with(&project.folder, "plugin.py", source);
    assert!(reason.contains("KeyError: 'größe', at plugin.py:4"), "{reason}");
}
