//! Validates the sections `[tls]`, `[security]` and `[audit]`.

use super::Config;
use super::complaint::{Complaint, in_range};
use mks_epoch_log::{StartError, lacks_access_control, stored_state};
use mks_logic::cluster::access::Grant;
use mks_runtime::security::settings::{Settings, Tls};
use mks_tls::Port;

const INSECURE: &[&str] = &["security.insecure"];

impl Config {
    pub fn security_settings(&self) -> Settings {
        let listen = &self.listen;
        let ports = [(Port::Client, listen.client), (Port::Http, listen.http), (Port::Peer, listen.peer)];
        let exposed = ports.into_iter().filter(|(_, address)| !address.ip().to_canonical().is_loopback());
        Settings {
            tls: self.tls.clone(),
            policy: self.security.clone(),
            audit: self.audit.clone(),
            data_dir: self.node.data_dir.clone(),
            exposed: exposed.map(|(port, _)| port).collect(),
        }
    }

    /// Finds the ports that other machines could use without TLS.
    pub(super) fn plain_port_complaints(&self) -> Vec<Complaint> {
        let ports = if self.security.insecure { None } else { self.security_settings().plain_ports() };
        let reason = |ports| {
            format!(
                "is false, but other machines could reach {ports} without TLS. Require TLS in [tls] (`mks cert init`; \
                 docs/security.md has the steps), or accept the risk with security.insecure = true (--insecure)"
            )
        };
        Vec::from_iter(ports.map(|ports| (INSECURE, reason(ports))))
    }

    /// Predicts from the data directory whether a start would miss access control. The start also asks other nodes.
    pub(super) fn access_control_complaint(&self) -> Option<Complaint> {
        if !self.security_settings().needs_access_control() {
            return None;
        }
        let creates_cluster = self.bootstraps() && !self.may_have_store();
        let error = match stored_state(&self.node.data_dir) {
            Some(state) => lacks_access_control(&state).then_some(StartError::NoAccessControl),
            None => (creates_cluster && !self.security.users).then_some(StartError::NoUsers),
        };
        error.map(|error| (INSECURE, format!("is false: {error}")))
    }

    /// Whether the data directory has a store, or one of the copies that a change of the engine makes.
    pub(super) fn may_have_store(&self) -> bool {
        let mut entries = std::fs::read_dir(&self.node.data_dir).into_iter().flatten().flatten();
        entries.any(|entry| entry.file_name().to_string_lossy().starts_with("store"))
    }

    pub(super) fn check_security(&self, out: &mut Vec<Complaint>) {
        let tls = &self.tls;
        let files: [(&'static [&'static str], _); 3] =
            [(&["tls.cert"], &tls.cert), (&["tls.key"], &tls.key), (&["tls.ca"], &tls.ca)];
        for (fields, _) in files.into_iter().filter(|(_, file)| file.is_none() && *tls != Tls::default()) {
            out.push((fields, "is missing; TLS needs cert, key and ca. `mks cert init` creates them".into()));
        }
        for pattern in &self.audit.data {
            if pattern.trim() != pattern || format!("read:{pattern}").parse::<Grant>().is_err() {
                out.push((&["audit.data"], format!("has {pattern:?}; use a keyspace, or a prefix followed by '*'")));
            }
        }
        if let Some(to) = self.audit.to.as_deref().filter(|to| is_mistaken_keyword(to)) {
            let reason = format!("is {to:?}; use \"stdout\" or \"off\", or \"./{to}\" for a file of that name");
            out.push((&["audit.to"], reason));
        }
        in_range(out, &["audit.file_bytes_max"], self.audit.file_bytes_max, 4 << 10, 1 << 40);
        in_range(out, &["audit.files_max"], self.audit.files_max.into(), 2, 1_000);
    }
}

/// Whether a value of `audit.to` is meant as a keyword, but would be taken for the name of a file.
fn is_mistaken_keyword(to: &str) -> bool {
    const KEYWORDS: [&str; 11] =
        ["off", "stdout", "stderr", "-", "on", "true", "false", "none", "console", "syslog", "journald"];
    !matches!(to, "off" | "stdout") && KEYWORDS.contains(&to.to_lowercase().as_str())
}
