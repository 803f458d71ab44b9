//! Distributed tracing with OpenTelemetry. A request is traced if its client sends a sampled `traceparent`.
//!
//! A node without `traces.endpoint` has no [`Tracer`], and ignores the header.

mod steps;

pub(crate) use steps::Steps;

use hyper::HeaderMap;
use mks_logic::model::id::NodeId;
use opentelemetry::propagation::TextMapPropagator as _;
use opentelemetry::trace::{
    Span as _, SpanBuilder, SpanContext, SpanKind, Status, TraceContextExt as _, TracerProvider as _,
};
use opentelemetry::{Context, KeyValue};
use opentelemetry_otlp::WithExportConfig as _;
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::error::OTelSdkResult;
use opentelemetry_sdk::propagation::TraceContextPropagator;
use opentelemetry_sdk::trace::{SdkTracer, SdkTracerProvider, SpanData, SpanExporter};
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

/// The headers of W3C Trace Context.
const TRACEPARENT: &str = "traceparent";
const TRACESTATE: &str = "tracestate";
/// How long a stopping node waits for the export of its last spans.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

tokio::task_local! {
    static CURRENT: Parent;
}

/// The trace context of a span. Child spans are started from this context.
#[derive(Clone, Debug)]
pub struct Parent(Arc<SpanContext>);

impl Parent {
    /// Parses a W3C `traceparent` header. Returns `None` if the header is malformed or lacks the "sampled" flag.
    #[must_use]
    pub fn parse(traceparent: &str) -> Option<Self> {
        Self::with_state(traceparent, "")
    }

    fn with_state(traceparent: &str, tracestate: &str) -> Option<Self> {
        let headers = [(TRACEPARENT, traceparent), (TRACESTATE, tracestate)];
        let headers = HashMap::from(headers.map(|(name, value)| (name.to_owned(), value.to_owned())));
        let span = TraceContextPropagator::new().extract(&headers).span().span_context().clone();
        (span.is_valid() && span.is_sampled()).then(|| Self(Arc::new(span)))
    }

    /// The `traceparent` header for this span.
    pub(crate) fn header(&self) -> String {
        let mut headers = HashMap::new();
        TraceContextPropagator::new().inject_context(&self.context(), &mut headers);
        headers.remove(TRACEPARENT).unwrap_or_default()
    }

    /// Runs the future `work` with this span as the current span, which `Self::current` returns.
    pub fn scope<F: Future>(self, work: F) -> impl Future<Output = F::Output> {
        CURRENT.scope(self, work)
    }

    pub(crate) fn current() -> Option<Self> {
        CURRENT.try_with(Self::clone).ok()
    }

    fn context(&self) -> Context {
        Context::new().with_remote_span_context(SpanContext::clone(&self.0))
    }
}

/// A span that ends when it is dropped.
#[derive(Debug)]
pub struct Span(Box<opentelemetry_sdk::trace::Span>);

impl Span {
    pub fn as_parent(&self) -> Parent {
        Parent(Arc::new(self.0.span_context().clone()))
    }

    fn fail(&mut self, reason: String) {
        self.0.set_status(Status::error(reason));
    }
}

/// A handle for starting OpenTelemetry spans. A background thread exports the spans in batches, and drops them if the
/// collector is too slow.
#[derive(Clone, Debug)]
pub struct Tracer(Arc<(SdkTracer, SdkTracerProvider)>);

impl Tracer {
    /// Creates a tracer. It connects to the collector (OTLP over gRPC) at the first export.
    ///
    /// # Errors
    /// If the endpoint is not a URL.
    pub fn new(endpoint: &str, node: NodeId) -> anyhow::Result<Self> {
        let exporter = opentelemetry_otlp::SpanExporter::builder().with_tonic().with_endpoint(endpoint).build()?;
        let resource = Resource::builder().with_service_name("mks").with_attributes([
            KeyValue::new("service.instance.id", node.to_string()),
            KeyValue::new("service.version", env!("CARGO_PKG_VERSION")),
        ]);
        let provider = SdkTracerProvider::builder()
            .with_resource(resource.build())
            .with_batch_exporter(LoggingExporter(exporter))
            .build();
        Ok(Self(Arc::new((provider.tracer("mks"), provider))))
    }

    /// Starts the span of a client's request, if the request has a sampled `traceparent` header.
    pub fn request(&self, name: impl FnOnce() -> String, headers: &HeaderMap) -> Option<Span> {
        let text = |name| headers.get(name)?.to_str().ok();
        let parent = Parent::with_state(text(TRACEPARENT)?, text(TRACESTATE).unwrap_or_default())?;
        Some(self.start(name(), SpanKind::Server, &parent))
    }

    fn start(&self, name: String, kind: SpanKind, parent: &Parent) -> Span {
        Span(Box::new(SpanBuilder::from_name(name).with_kind(kind).start_with_context(&self.0.0, &parent.context())))
    }

    /// Flushes the remaining spans to the trace collector.
    pub async fn close(self) {
        // Flushing the spans blocks, and needs the async runtime to keep running. So flush on another thread. The span
        // exporter logs any failure.
        drop(tokio::task::spawn_blocking(move || self.0.1.shutdown_with_timeout(FLUSH_TIMEOUT)).await);
    }
}

/// An exporter that logs its failures.
#[derive(Debug)]
struct LoggingExporter(opentelemetry_otlp::SpanExporter);

impl SpanExporter for LoggingExporter {
    async fn export(&self, batch: Vec<SpanData>) -> OTelSdkResult {
        let exported = self.0.export(batch).await;
        exported.inspect_err(|error| tracing::warn!(%error, "dropped spans of traces; check traces.endpoint"))
    }

    fn set_resource(&mut self, resource: &Resource) {
        self.0.set_resource(resource);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_sampled_and_well_formed_header_starts_a_trace() {
        let sampled = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
        assert_eq!(Parent::parse(sampled).unwrap().header(), sampled);
        assert_eq!(Parent::with_state(sampled, "vendor=7").unwrap().0.trace_state().header(), "vendor=7");
        let zeros = "00-00000000000000000000000000000000-b7ad6b7169203331-01";
        for header in [&sampled.replace("-01", "-00"), &sampled[..40], zeros, "", "ü-ü-ü-ü"] {
            assert!(Parent::parse(header).is_none(), "{header}");
        }
    }
}
