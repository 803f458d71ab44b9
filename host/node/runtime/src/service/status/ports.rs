//! The warnings about ports that refuse connections.

use crate::net;
use crate::observe::metrics::Surface;
use crate::service::handle::Handle;
use mks_format::warning::{Code, Warning};
use std::time::Duration;

/// A warning stays for this time after a refusal. An operator can often connect only once the port is no longer full.
const SHOWN_FOR: Duration = Duration::from_secs(60);

pub(super) fn warnings(handle: &Handle) -> impl Iterator<Item = Warning> {
    let has_refused = |surface: &Surface| {
        handle.metrics.last_connection_refused(*surface).is_some_and(|refused| refused.elapsed() < SHOWN_FOR)
    };
    let warn = |surface| Code::PortFull.warn_on(handle.node, net::explain_full(surface), "ss -tn state established");
    Surface::ALL.into_iter().filter(has_refused).map(warn)
}
