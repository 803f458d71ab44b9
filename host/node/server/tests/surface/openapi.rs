//! Checks that `openapi.json` describes the routes, methods and parameters that a node serves.

use super::fake::FakeNode;
use super::http::ask;
use serde_json::Value;
use std::collections::BTreeSet;

pub(crate) fn example(route: &str) -> String {
    route.replace("{keyspace}", "default").replace("{key}", "k").replace("{file}", "main.js").replace("{id}", "1")
}

async fn description(node: &FakeNode) -> Value {
    ask(node, "GET", "/openapi.json").await.json()
}

/// The method, an example path and the description of each operation.
pub(crate) async fn operations(node: &FakeNode) -> Vec<(String, String, Value)> {
    let mut all = Vec::new();
    for (route, methods) in description(node).await["paths"].as_object().unwrap() {
        for (method, operation) in methods.as_object().unwrap() {
            all.push((method.to_uppercase(), example(route), operation.clone()));
        }
    }
    all
}

#[tokio::test]
async fn the_description_has_every_route_with_its_methods() {
    let node = FakeNode::start().await;
    let api = description(&node).await;
    let paths = api["paths"].as_object().unwrap();
    let served: BTreeSet<_> = mks_http::routes().into_iter().map(|(route, _)| route).collect();
    assert_eq!(paths.keys().map(String::as_str).collect::<BTreeSet<_>>(), served);
    for (route, methods) in paths {
        let described: BTreeSet<_> = methods.as_object().unwrap().keys().map(|method| method.to_uppercase()).collect();
        let refused = ask(&node, "TRACE", &example(route)).await;
        let allowed = refused.headers["allow"].split(", ").filter(|method| *method != "HEAD");
        assert_eq!(allowed.map(str::to_owned).collect::<BTreeSet<_>>(), described, "{route}");
        for method in ["GET", "PUT", "POST", "PATCH", "DELETE"] {
            let status = ask(&node, method, &(example(route) + "?unknown")).await.status;
            assert_eq!(status != 405, described.contains(method), "{method} {route}");
        }
    }
}

/// The test sends an unknown query parameter to each route. The node's error message then lists the parameters that the
/// route accepts.
#[tokio::test]
async fn the_description_has_exactly_the_parameters_that_the_node_takes() {
    let node = FakeNode::start().await;
    let api = description(&node).await;
    for (route, methods) in api["paths"].as_object().unwrap() {
        for (method, operation) in methods.as_object().unwrap() {
            let links = operation["parameters"].as_array().into_iter().flatten();
            let parameters = links.map(|link| api.pointer(&link["$ref"].as_str().unwrap()[1..]).unwrap());
            let in_query = parameters.filter(|parameter| parameter["in"] == "query");
            let described: BTreeSet<&str> = in_query.map(|parameter| parameter["name"].as_str().unwrap()).collect();
            let page = ask(&node, &method.to_uppercase(), &(example(route) + "?unknown")).await;
            let error = serde_json::from_slice::<Value>(&page.body).unwrap_or_default();
            let message = error["error"]["message"].as_str().unwrap_or_default();
            let known = message.strip_prefix("unknown parameter \"unknown\"; use ").into_iter();
            assert_eq!(described, known.flat_map(|known| known.split(", ")).collect(), "{method} {route}");
        }
    }
}
