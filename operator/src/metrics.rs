//! `/metrics` and `/health` of the operator.

use axum::Router;
use axum::http::header::CONTENT_TYPE;
use axum::routing::get;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use std::sync::Arc;
use tokio::net::TcpListener;

const OPEN_METRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

/// The operator's Prometheus metrics. Clones share their counters.
#[derive(Clone, Debug, Default)]
pub struct Metrics {
    /// 1 while this process has the lease.
    pub leads: Gauge,
    /// Reconcile passes, by the phase that they found.
    pub(crate) passes: Family<[(&'static str, String); 1], Counter>,
    pub(crate) actions: Counter,
    pub(crate) errors: Counter,
}

impl Metrics {
    /// Serves until the process ends.
    ///
    /// # Errors
    /// When the listener fails.
    pub async fn serve(self, listener: TcpListener) -> std::io::Result<()> {
        let mut registry = Registry::with_prefix("mks_operator");
        registry.register("leader", "1 while this replica has the lease", self.leads);
        registry.register("passes", "Passes over a store, by the phase that they found", self.passes);
        registry.register("actions", "Changes that were made in Kubernetes or in a cluster", self.actions);
        registry.register("errors", "Passes that could not read a store, or write its status", self.errors);
        let registry = Arc::new(registry);
        let page = move || {
            let mut text = String::new();
            prometheus_client::encoding::text::encode(&mut text, &registry).expect("a string grows");
            std::future::ready(([(CONTENT_TYPE, OPEN_METRICS)], text))
        };
        axum::serve(listener, Router::new().route("/health", get("ok\n")).route("/metrics", get(page))).await
    }
}
