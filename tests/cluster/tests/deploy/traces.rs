//! Traces, as an OpenTelemetry collector receives them.

use super::beside;
use mks_client::{connect, key, kv_client, put_request};
use mks_tests_cluster::{Cluster, NodeSetup, TextClient as _, curl};
use opentelemetry_proto::tonic::collector::trace::v1::trace_service_server::{TraceService, TraceServiceServer};
use opentelemetry_proto::tonic::collector::trace::v1::{ExportTraceServiceRequest, ExportTraceServiceResponse};
use opentelemetry_proto::tonic::common::v1::any_value::Value;
use opentelemetry_proto::tonic::trace::v1::Span;
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use tonic::{Request, Response, Status};

const CLIENT_SPAN: [u8; 8] = [0xb7; 8];

/// All spans, each with the name of its node.
#[derive(Clone, Default)]
struct Collector(Arc<Mutex<Vec<(String, Span)>>>);

#[tonic::async_trait]
impl TraceService for Collector {
    async fn export(
        &self,
        request: Request<ExportTraceServiceRequest>,
    ) -> Result<Response<ExportTraceServiceResponse>, Status> {
        for spans in request.into_inner().resource_spans {
            let id = spans.resource.unwrap().attributes.into_iter().find(|pair| pair.key == "service.instance.id");
            let Some(Value::StringValue(node)) = id.unwrap().value.unwrap().value else { panic!("no node is named") };
            let spans = spans.scope_spans.into_iter().flat_map(|scope| scope.spans);
            self.0.lock().unwrap().extend(spans.map(|span| (node.clone(), span)));
        }
        Ok(Response::new(ExportTraceServiceResponse::default()))
    }
}

impl Collector {
    /// For each commit span of a trace, the path of spans from the client's request down to that commit.
    fn paths(&self, trace: u8) -> BTreeSet<String> {
        let all = self.0.lock().unwrap();
        let spans = || all.iter().filter(|(_, span)| span.trace_id == [trace; 16]);
        let path = |(node, span): &(String, Span)| {
            let (mut path, mut span) = (format!("{node} {}", span.name), span);
            while span.parent_span_id != CLIENT_SPAN {
                let (node, parent) = spans().find(|(_, parent)| parent.span_id == span.parent_span_id)?;
                assert!(parent.start_time_unix_nano <= span.start_time_unix_nano, "{parent:?} {span:?}");
                (path, span) = (format!("{node} {} > {path}", parent.name), parent);
            }
            Some(path)
        };
        spans().filter(|(_, span)| span.name == "commit").filter_map(path).collect()
    }
}

fn traceparent(trace: u8, flags: &str) -> String {
    format!("00-{}-{}-{flags}", format!("{trace:02x}").repeat(16), "b7".repeat(8))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_put_through_a_non_owner_is_one_trace_over_all_owners() {
    let (mut cluster, collector) = (Cluster::empty(), Collector::default());
    for id in 1..=4 {
        let setup = if id == 1 { NodeSetup::founder(4) } else { NodeSetup::joiner(&[1]) };
        cluster.add(id, &setup);
        cluster.reconfigure(id, &setup.with(&format!("[traces]\nendpoint = \"http://{}\"", beside(&cluster, 4317))));
    }
    let server = tonic::transport::Server::builder().add_service(TraceServiceServer::new(collector.clone()));
    tokio::spawn(server.serve(beside(&cluster, 4317)));
    cluster.nodes().for_each(|node| node.start());
    cluster.wait_ready();
    for id in 1..=4 {
        let client = cluster.node(id).client();
        cluster
            .eventually("links are up", async |_| client.members().await.unwrap().iter().all(|m| m.linked && m.alive))
            .await;
        client.put_text("untraced", "value").await.unwrap();
    }
    let place = curl(&[&cluster.node(1).url("/v1/admin/ring?key=k")]);
    let place: serde_json::Value = serde_json::from_slice(&place.stdout).unwrap();
    let is_owner = |id: &u64| place["ranges"][0]["owners"].as_array().unwrap().contains(&id.to_string().into());
    let (owners, others): (Vec<u64>, Vec<u64>) = (1..=4).partition(is_owner);
    let entry = cluster.node(others[0]);

    let mut put = Request::new(put_request(key("", "k"), "v"));
    put.metadata_mut().insert("traceparent", traceparent(1, "01").parse().unwrap());
    let client = entry.client();
    kv_client(connect(&client.addresses()[0], client.credentials()).await.unwrap()).put(put).await.unwrap();
    for header in [traceparent(2, "01"), traceparent(3, "00")] {
        assert_eq!(curl(&["-H", &format!("traceparent: {header}"), &entry.url("/set?key=k&value=v")]).status, 200);
    }
    for (trace, request) in [(1, "/mks.v1.Kv/Put"), (2, "GET /set")] {
        let expected = |coordinator: &u64| -> BTreeSet<String> {
            let (n, c) = (format!("n{}", entry.id()), format!("n{coordinator}"));
            let start = format!("{n} {request} > {n} coordinate > {n} forward at {c} > {c} serve forward");
            let path = |o: &u64| match o == coordinator {
                true => format!("{start} > {c} commit"),
                false => format!("{start} > {c} write at n{o} > n{o} serve write > n{o} commit"),
            };
            owners.iter().map(path).collect()
        };
        cluster.eventually("three commits have arrived", async |_| collector.paths(trace).len() >= 3).await;
        let paths = collector.paths(trace);
        assert!(owners.iter().any(|coordinator| paths == expected(coordinator)), "{paths:#?}");
    }
    let traces: BTreeSet<u8> = collector.0.lock().unwrap().iter().map(|(_, span)| span.trace_id[0]).collect();
    assert_eq!(traces, [1, 2].into(), "only sampled requests are traced");
}
