//! A data type that keeps removals, in each language whose SDK has its own bindings.

use super::project::Project;
use mks_tests_cluster::{mks_slow, skipped};

fn assert_passes_the_law_check(lang: &str, source: &str) {
    let project = Project::new(lang, "words", "datatype");
    project.write_source(source);
    let built = match project.build() {
        Ok(built) => built,
        Err(reason) => return skipped(&format!("removals in {lang}"), &reason),
    };
    let checked = mks_slow(&["plugin", "check", built.file.to_str().unwrap(), "--cases", "20"]);
    let keeps_removals = String::from_utf8_lossy(&checked.stdout).contains("keeps removals in its states");
    assert!(checked.status == 0 && keeps_removals, "{checked:?}");
}

#[test]
fn a_data_type_in_go_keeps_removals() {
    assert_passes_the_law_check("go", include_str!("sources/removals.go.txt"));
}

#[test]
fn a_data_type_in_javascript_keeps_removals() {
    assert_passes_the_law_check("js", include_str!("sources/removals.js.txt"));
}

#[test]
fn a_data_type_in_python_keeps_removals() {
    assert_passes_the_law_check("python", include_str!("sources/removals.py.txt"));
}
