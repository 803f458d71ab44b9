//! Knows the flags that a command parses, but does not read.
//!
//! Scripts pass the same flags to every command. So such a flag is ignored if it is harmless, and is refused only if
//! the user could rely on its effect.

use super::given::{Invocation, label};
use crate::ui::failure::Failure;

/// The commands that call no node. In these lists, a name includes its subcommands.
const OFFLINE: [&str; 26] = [
    "demo",
    "start",
    "config",
    "keygen",
    "completions",
    "man",
    "logout",
    "backup list",
    "backup show",
    "backup history",
    "backup verify",
    "cert init",
    "cert node",
    "cert user",
    "cert renew",
    "cert show",
    "plugin new",
    "plugin build",
    "plugin check",
    "plugin play",
    "plugin compare",
    "plugin bench",
    "storage migrate",
    "storage verify",
    "storage promote",
    "storage rebuild",
];
/// The commands whose requests carry a session token.
const WITH_SESSION: [&str; 14] = [
    "put", "get", "del", "touch", "range", "list", "export", "import", "batch", "txn", "apply", "view", "counter",
    "set",
];
/// The commands whose output has a format of its own.
const WITHOUT_JSON: [&str; 4] = ["start", "config example", "completions", "man"];
/// The commands that make a request id for each of their writes. They refuse the user's.
const SEND_MANY_WRITES: [&str; 2] = ["import", "batch"];
/// The commands that read the configuration of a node.
const CONFIGURE_NODE: [&str; 2] = ["start", "config check"];
/// The flags by which a client reaches a node, and what does the same for a node.
const CONNECTION: [(&str, &str); 7] = [
    ("addr", "--listen-client IP:PORT"),
    ("certs", "--set tls.cert=DIR/tls.crt --set tls.key=DIR/tls.key --set tls.ca=DIR/ca.crt"),
    ("tls_ca", "--set tls.ca=FILE"),
    ("tls_cert", "--set tls.cert=FILE"),
    ("tls_key", "--set tls.key=FILE"),
    ("cluster_key", "--key-file FILE"),
    ("plain_credentials", "--insecure"),
];

fn is_among(command: &str, names: &[&str]) -> bool {
    names.iter().filter_map(|name| command.strip_prefix(name)).any(|rest| rest.is_empty() || rest.starts_with(' '))
}

fn is_for_connection(flag: &str) -> bool {
    CONNECTION.iter().any(|(id, _)| *id == flag)
}

/// Whether the command with this full name ever reads the flag with this id.
pub(super) fn is_read(command: &str, flag: &str) -> bool {
    match flag {
        _ if command.is_empty() => true,
        _ if is_for_connection(flag) => !is_among(command, &OFFLINE),
        "session" => is_among(command, &WITH_SESSION),
        "json" => !is_among(command, &WITHOUT_JSON),
        "force" => !is_among(command, &["node accept", "node weight", "node zone"]),
        "request_id" | "retried" => !is_among(command, &SEND_MANY_WRITES),
        _ => true,
    }
}

/// Refuses the flags of clients for a node.
pub(super) fn check(invocation: &Invocation<'_>) -> Result<(), Failure> {
    let command = invocation.name.as_str();
    for argument in invocation.given() {
        let flag = argument.get_id().as_str();
        let label = label(argument);
        if is_among(command, &CONFIGURE_NODE)
            && let Some((_, for_node)) = CONNECTION.iter().find(|(id, _)| *id == flag)
        {
            return Err(Failure::Usage(format!(
                "{label} is a flag of clients, and does not configure a node. No node was started; use {for_node}"
            )));
        }
        if command == "demo" && is_for_connection(flag) {
            return Err(Failure::Usage(format!(
                "{label} is a flag of clients. The demo picks free ports, and has no TLS. Nothing was started; leave \
                 the flag out"
            )));
        }
    }
    Ok(())
}
