//! A client that is generated from `openapi.json`. The steps are in `python/openapi_client.py`.

use crate::security::{initialized, start, succeeds};
use mks_tests_cluster::{python_venv, run_slow, skipped};
use std::path::Path;

/// The version is fixed, because the script uses the names that the generator chooses.
const GENERATOR: &str = "openapi-python-client~=0.29.1";

#[test]
fn a_client_generated_from_the_description_can_call_every_operation() {
    let python = match python_venv(&Path::new(env!("CARGO_TARGET_TMPDIR")).join("python-openapi"), &[GENERATOR]) {
        Ok(python) => python,
        Err(reason) => return skipped("a_client_generated_from_the_description", &reason),
    };
    let mut cluster = initialized(1);
    start(&mut cluster);
    succeeds(
        &cluster,
        "admin keyspace create carts --resolver keep-siblings
         admin keyspace create names --linearizable
         admin keyspace create tags --datatype or-set
         echo 'the old one' | admin user add ada --role admin --password",
    );
    let token = succeeds(&cluster, "admin token create admin 2>/dev/null");
    let url = cluster.node(1).url("").replace("http://", "https://");
    let [ca, directory] = ["secure/admin/ca.crt", ""].map(|name| cluster.path(name).display().to_string());
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/python/openapi_client.py");
    let output = run_slow(python, &[script, &url, &ca, &token, &directory]);
    assert_eq!(output.status, 0, "{}{}", output.text(), output.stderr);
}
