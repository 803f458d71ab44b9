//! The warnings about a node that refuses connections, or has more requests than it can serve.

use crate::net;
use crate::observe::metrics::Surface;
use crate::service::handle::Handle;
use mks_format::warning::{Code, Warning};
use mks_logic::admission::Overload;
use mks_logic::cluster::State;
use std::time::Duration;

/// A warning stays for this time after a refusal. An operator can often connect only once the port is no longer full.
const PORT_SHOWN_FOR: Duration = Duration::from_secs(60);
/// The warning about an overload stays for this time, so that it does not flicker while clients back off.
const OVERLOAD_SHOWN_FOR: Duration = Duration::from_secs(10);

pub(super) fn of_ports(handle: &Handle) -> impl Iterator<Item = Warning> {
    let has_refused = |surface: &Surface| {
        handle.metrics.last_connection_refused(*surface).is_some_and(|refused| refused.elapsed() < PORT_SHOWN_FOR)
    };
    let warn = |surface| Code::PortFull.warn_on(handle.node, net::explain_full(surface), "ss -tn state established");
    Surface::ALL.into_iter().filter(has_refused).map(warn)
}

pub(super) fn of_overload(handle: &Handle, state: &State) -> Option<Warning> {
    of_keyspace(handle, state).or_else(|| {
        handle.metrics.last_shed().filter(|at| at.elapsed() < OVERLOAD_SHOWN_FOR)?;
        let text = "this node refuses requests with BUSY, because it can't read them in time, or has no room for more \
                    uploads, scans, calls with many keys or unread answers. Slow down its clients, or add nodes";
        Some(Code::Overloaded.warn(text, "mks keyspace list"))
    })
}

fn of_keyspace(handle: &Handle, state: &State) -> Option<Warning> {
    let view = handle.view.load();
    let (Overload { keyspace, busiest }, _) =
        view.overload.as_ref().filter(|(_, at)| at.elapsed() < OVERLOAD_SHOWN_FOR)?;
    let name = &state.keyspaces.get(keyspace)?.name;
    let (cause, remedy) = match busiest {
        Some(key) => (
            format!("the busiest key is {}", super::key_text(key)),
            "Spread that key's load over several keys, or cache it",
        ),
        None => ("no single key stands out".to_owned(), "Slow down its clients, or add nodes"),
    };
    let text = format!(
        "this node refuses requests with BUSY, because it can't serve them in time. Most of them are for keyspace \
         {name:?}, where {cause}. {remedy}"
    );
    Some(Code::Overloaded.warn(text, "mks keyspace list"))
}
