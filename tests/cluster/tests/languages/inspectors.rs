//! Inspectors and parameters: the template of each language, without a node and on a cluster.

use super::project::{Component, Project};
use super::scripts::cluster_with_code_of;
use crate::plugin_lifecycle::{ask, done, refusal};
use crate::plugins::json;
use mks_tests_cluster::{Output, mks_slow, skipped};
use serde_json::{Value, json};

const LIMIT: &str = "max-bytes=16";
/// Two values within [`LIMIT`], and a longer one.
const VALUES: [&str; 3] = ["tea\nmilk\nbread", "milk", "a meal of many courses"];
/// The value on which the changed templates fail.
const POISON: &str = "poison";

/// Runs `mks --json plugin COMMAND FILE FLAGS`.
fn local(command: &str, component: &Component, flags: &[&str]) -> Output {
    mks_slow(&[&["--json", "plugin", command, component.file.to_str().unwrap()], flags].concat())
}

fn assert_fails(output: &Output, status: i32, expected: &str) {
    assert!(output.status == status && output.stderr.contains(expected), "{output:?}");
}

/// Builds the template, with `mistake` inserted in `file` before the code `before`. It must fail on [`POISON`].
async fn assert_template_works(lang: &str, file: &str, mistake: &str, before: &str) {
    let project = Project::new(lang, "lines", "inspector");
    project.change(file, before, &format!("{mistake}{before}"));
    let component = match project.build() {
        Ok(component) => component,
        Err(reason) => return skipped(&format!("the inspector in {lang}"), &reason),
    };
    drop(project);
    assert_findings_are_shown(&component);
    assert_validates_and_filters(&component).await;
}

fn assert_findings_are_shown(component: &Component) {
    let values = tempfile::tempdir().unwrap();
    for (number, value) in VALUES.into_iter().chain([POISON]).enumerate() {
        std::fs::write(values.path().join(number.to_string()), value).unwrap();
    }
    let flags = ["--param", LIMIT, "--argument", "ea", "--values", values.path().to_str().unwrap()];
    let checked = local("check", component, &flags);
    assert_fails(&checked, 1, "fails on value 4");
    let findings = json(&checked)["findings"].clone();
    let kinds: Vec<_> = findings.as_array().unwrap().iter().map(|one| one["finding"].as_str().unwrap()).collect();
    assert_eq!(kinds, ["replace", "reject", "reject", "failure"], "{findings}");
    assert!(findings[3]["reason"].as_str().unwrap().contains("no rule for this"), "{findings}");
}

async fn assert_validates_and_filters(component: &Component) {
    let cluster = &cluster_with_code_of([component]);
    let (address, file) = (cluster.node(1).client_address().to_string(), component.file.to_str().unwrap());
    let install = |parameter: &str| {
        mks_slow(&["--addr", &address, "--json", "plugin", "install", file, "--param", parameter, "--wait", "120s"])
    };
    assert_fails(&install("max-bytes=many"), 1, "max-bytes must be a number");
    let installed = done(&install(LIMIT));
    let plugin = installed["plugin"].as_str().unwrap();
    done(&ask(cluster, 1, &["keyspace", "create", "lists", "--validator", plugin]));
    cluster.wait_same_epoch().await;

    let put = |key: &str, value: &str| ask(cluster, 2, &["put", key, value, "--keyspace", "lists"]);
    done(&put("a", VALUES[0]));
    done(&put("b", VALUES[1]));
    let (reason, message) = refusal(&put("c", VALUES[2]));
    assert!(reason == "VALUE_REFUSED" && message.contains("longer than max-bytes"), "{reason}: {message}");

    let list =
        |argument: &str| ask(cluster, 3, &["list", "--keyspace", "lists", "--filter", plugin, "--argument", argument]);
    let listed = list("ea");
    assert_eq!(listed.status, 0, "{listed:?}");
    let lines: Vec<Value> = listed.text().lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    let [found, end] = &lines[..] else { panic!("{listed:?}") };
    assert_eq!((&found["key"], &found["value"], &end["count"]), (&json!("a"), &json!("tea\nbread"), &json!(1)));
    assert_fails(&list("two\nlines"), 1, "the argument must be one line");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_inspector_in_rust_validates_and_filters() {
    let mistake = format!("assert!(row.value != b{POISON:?}, \"no rule for this\");");
    assert_template_works("rust", "src/lib.rs", &mistake, "if row.value.len() >").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_inspector_in_go_validates_and_filters() {
    let mistake = format!("if string(row.Value) == {POISON:?} {{ panic(\"no rule for this\") }};");
    assert_template_works("go", "plugin.go", &mistake, "if len(row.Value) >").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_inspector_in_javascript_validates_and_filters() {
    let mistake = format!("if (text(value) === {POISON:?}) throw new Error(\"no rule for this\");");
    assert_template_works("js", "plugin.js", &mistake, "if (value.length >").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "it builds a plugin in Python"]
async fn an_inspector_in_python_validates_and_filters() {
    let mistake = format!("if row.value == b{POISON:?}: raise ValueError(\"no rule for this\")\n        ");
    assert_template_works("python", "plugin.py", &mistake, "if len(row.value) >").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_inspector_in_c_validates_and_filters() {
    let mistake =
        format!("if (contains(value, (bytes_t){{(uint8_t *){POISON:?}, 6}})) mks_fail(\"no rule for this\");");
    assert_template_works("c", "plugin.c", &mistake, "if (value.len > limit)").await;
}

#[test]
fn an_inspector_that_needs_a_parameter_is_built_and_tried_without_a_node() {
    let project = Project::new("c", "strict", "inspector");
    project.change("plugin.c", "if (!given) return 1024;", "if (!given) return -1;");
    let strict = match project.build() {
        Ok(component) => component,
        Err(reason) => return skipped("an_inspector_that_needs_a_parameter_is_built", &reason),
    };
    let report = done(&local("check", &strict, &["--param", LIMIT, "--size", "16"]));
    assert_eq!((&report["kind"], &report["findings"][0]["finding"]), (&json!("inspector"), &json!("keep")), "{report}");
    let suffix = &report["hash"].as_str().unwrap()[..8];
    assert_eq!(report["version"], format!("0.1.0+{suffix}"));
    let measured = done(&local("bench", &strict, &["--param", LIMIT, "--seconds", "1"]));
    assert!(measured["calls"][0]["median_ns"].as_u64() > Some(0), "{measured}");

    assert_fails(&local("check", &strict, &[]), 1, "Give them with --param");
    assert_fails(&local("check", &strict, &["--param", LIMIT, "--param", "max-byte=1"]), 1, "no parameter `max-byte`");
    assert_fails(&local("check", &strict, &["--param", LIMIT, "--argument", "a\nb"]), 1, "must be one line");
    assert_fails(&local("play", &strict, &["/dev/null", "--param", LIMIT]), 2, "is an inspector");
    assert_fails(&local("compare", &strict, &[strict.file.to_str().unwrap(), "--param", LIMIT]), 2, "is an inspector");
}

#[test]
fn a_resolver_with_a_parameter_is_compared_with_its_predecessor() {
    let project = Project::new("c", "fixed", "resolver");
    let fixed = match project.build() {
        Ok(component) => component,
        Err(reason) => return skipped("a_resolver_with_a_parameter_is_compared_with_its_predecessor", &reason),
    };
    drop(project);
    assert_fails(&local("check", &fixed, &["--param", "prefer=small"]), 1, "it takes none");

    let project = Project::new("c", "choosing", "resolver");
    project.change("plugin.c", "#include <stdlib.h>", "#include <mks_parameters.h>\n#include <stdlib.h>");
    let by_parameter = "return (size > best_size) == (*mks_parameter(\"prefer\", NULL) == 'b');";
    project.change("plugin.c", "return size > best_size;", by_parameter);
    let choosing = project.build().unwrap();
    let compare = |parameter: &str| {
        local("compare", &fixed, &[choosing.file.to_str().unwrap(), "--cases", "200", "--param", parameter])
    };
    assert_eq!(done(&compare("prefer=big"))["same"], true);
    assert_fails(&compare("prefer=small"), 1, "--param prefer=small");
}
