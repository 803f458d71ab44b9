//! Clients with certificates.

use super::driver::Driver;
use super::suite::{PLAIN, eventually};
use crate::security::{initialized, start, succeeds};
use mks_tests_cluster::DEADLINE;
use serde_json::json;

#[test]
fn all_clients_use_renewed_certificates_and_authorities() {
    let mut cluster = initialized(1);
    start(&mut cluster);
    let address = cluster.node(1).client_address();
    succeeds(&cluster, &format!("mks cert init other --node 1={address}; cp -r other/admin files"));
    let drivers = Driver::all();
    for driver in &drivers {
        let times = DEADLINE.as_millis();
        driver.ok(json!({"op": "connect", "address": address, "tls": cluster.path("files"), "timeout_ms": times}));
        let refused = driver.send(driver.key_in(PLAIN).put("value")).error();
        assert_eq!(refused["may_have_happened"], false, "{}: {refused}", driver.name);
    }
    succeeds(&cluster, "cp secure/admin/* files");
    for driver in &drivers {
        let key = driver.key_in(PLAIN);
        eventually("the client has read the new files", || driver.send(key.put("value")).wait().is_ok());
        assert_eq!(driver.ok(key.op("scan")), json!(["value"]));
    }
}
