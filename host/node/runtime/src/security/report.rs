//! Reports a node's security status to operators: warnings, metrics, and the requests that access control would have
//! refused if it were enforced.

use super::Security;
use super::connection::UserCertificates;
use super::settings::setting_of;
use crate::observe::metrics::SampleKind::{Counter, Gauge};
use crate::observe::metrics::{Sample, plain};
use mks_epoch_log::lacks_access_control;
use mks_format::fault::Fault;
use mks_format::warning::{Code, SHOW_LOG, Warning};
use mks_logic::cluster::access::Mode;
use mks_os::clock::wall_ms;
use mks_proto::moment;
use mks_proto::v1::TrialRefusal;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

const CHECK_CONFIG: &str = "mks config check --config /etc/mks/mks.toml";
const EXPIRY_WARNING_S: u64 = 30 * 86_400;
const TRIAL_SHOWN_MS: u64 = 3_600_000;
const PLAIN_SHOWN_MS: u64 = 600_000;
const PLAIN_SHOWN_MAX: usize = 10;
/// How long a user's certificate counts as in use after a connection. A weekly job must not slip through.
const IN_USE_MS: u64 = 8 * 86_400_000;
const USERS_SHOWN_MAX: usize = 10;

#[derive(Debug, Default)]
pub(super) struct Counters {
    pub(super) plain: AtomicU64,
    pub(super) refused: AtomicU64,
    pub(super) would_refuse: AtomicU64,
    pub(super) rate_limited: AtomicU64,
}

/// Names the certificates in use that expire soon. One is replaced if it has no open connection, and its user has since
/// come with a later one.
fn ending_certificates(certificates: &UserCertificates, now_ms: u64) -> Option<String> {
    let now_s = now_ms / 1_000;
    let ending = certificates.iter().filter(|((user, end_s), used)| {
        let is_replaced = || {
            let mut later =
                certificates.iter().filter(|((other, other_end_s), _)| other == user && other_end_s > end_s);
            later.any(|(_, other)| other.last_ms >= used.last_ms)
        };
        let is_recent = || *end_s >= now_s && used.is_within(IN_USE_MS, now_ms) && !is_replaced();
        *end_s < now_s + EXPIRY_WARNING_S && (Arc::strong_count(&used.value) > 1 || is_recent())
    });
    let named: Vec<_> = ending.map(|((user, end_s), _)| format!("{user} on {} UTC", moment(end_s * 1_000))).collect();
    let more = if named.len() > USERS_SHOWN_MAX { " and more" } else { "" };
    (!named.is_empty()).then(|| {
        format!(
            "certificates that users connect with expire: {}{more}. New connections fail from then on. Run `mks cert \
             renew`, and copy the files to those clients",
            named[..named.len().min(USERS_SHOWN_MAX)].join(", ")
        )
    })
}

impl Security {
    pub(crate) fn warnings(&self) -> Vec<Warning> {
        let mut warnings = self.lasting_warnings();
        let not_loaded = |text: &String| Code::FileNotLoaded.warn_on(self.node, text, CHECK_CONFIG);
        warnings.extend(self.file_problems.lock().iter().map(not_loaded));
        warnings.extend(self.plain_clients().map(|text| Code::PlainConnections.warn_on(self.node, text, "ss -tnp")));
        let dropped = self.audit.dropped.load(Ordering::Relaxed);
        if dropped > 0 {
            let text = format!(
                "the audit log has lost {dropped} lines since this node started: it was too slow, or could not be \
                 written. Check audit.to, its disk, and the log of the node"
            );
            warnings.push(Code::AuditLinesLost.warn_on(self.node, text, SHOW_LOG));
        }
        warnings
    }

    /// Returns the security warnings to log. Warnings whose text keeps changing are left out, because each change would
    /// be logged again.
    pub(super) fn lasting_warnings(&self) -> Vec<Warning> {
        let mut warnings = Vec::new();
        if self.misses_access_control() {
            let text = "access control is not on, so nodes with security.insecure = true serve every client. This node \
                        lacks that setting: it still requires a credential from other machines, and will not start \
                        again once it stops";
            warnings.push(Code::Insecure.warn(text, "mks access on"));
        }
        let Some(tls) = self.tls.load_full() else { return warnings };
        let now_s = wall_ms() / 1_000;
        for (what, end_s) in [("certificate", tls.certificate.not_after_s), ("CA certificate", tls.ca_not_after_s)] {
            if end_s < now_s + EXPIRY_WARNING_S {
                let (code, verb) = if end_s < now_s {
                    (Code::CertificateInvalid, "expired")
                } else {
                    (Code::CertificateExpires, "expires")
                };
                let text = format!(
                    "the {what} of this node {verb} on {} UTC; new connections fail from then on. Run `mks cert \
                     renew`, and copy the files to the node",
                    moment(end_s * 1_000)
                );
                warnings.push(code.warn(text, "mks cert renew secure"));
            }
        }
        let ending = ending_certificates(&self.user_certificates.lock(), wall_ms());
        warnings.extend(ending.map(|text| Code::CertificateExpires.warn(text, "mks cert renew secure")));
        if let Some(name) = &tls.shared_ca {
            let text = format!(
                "tls.ca has the CA {name:?}, which signs intermediate CAs. A user or node of any of them is accepted \
                 here, also `admin` of another cluster. Put only the intermediate CAs of this cluster into tls.ca"
            );
            warnings.push(Code::CaTooWide.warn(text, "mks cert show --help"));
        }
        if self.is_revoked(tls.certificate.key) {
            let text = "the certificate of this node is revoked. Issue a new one with `mks cert node`";
            warnings.push(Code::CertificateInvalid.warn(text, "mks cert node --help"));
        }
        warnings
    }

    /// Whether access control was turned off through another node, while this one needs it.
    fn misses_access_control(&self) -> bool {
        self.settings.needs_access_control() && lacks_access_control(&self.state())
    }

    /// Refuses a mode with which this node would not start again.
    pub fn check_mode(&self, mode: Mode) -> Result<(), Fault> {
        if mode == Mode::On || !self.settings.needs_access_control() {
            return Ok(());
        }
        Err(Fault::invalid(
            "other machines can reach this node, so it needs access control. Nothing was changed. To serve clients \
             without a credential, first restart each node with security.insecure = true",
        ))
    }

    fn plain_clients(&self) -> Option<String> {
        let clients = self.plain.lock();
        let now_ms = wall_ms();
        let active = clients
            .iter()
            .filter(|(_, used)| Arc::strong_count(&used.value) > 1 || used.is_within(PLAIN_SHOWN_MS, now_ms));
        let named: Vec<_> = active.map(|((port, address), _)| format!("{address} at {}", setting_of(*port))).collect();
        let more = if named.len() > PLAIN_SHOWN_MAX { " and more" } else { "" };
        (!named.is_empty()).then(|| {
            format!(
                "connections without TLS in the last {} minutes: {}{more}. Move them to TLS before you set \"require\"",
                PLAIN_SHOWN_MS / 60_000,
                named[..named.len().min(PLAIN_SHOWN_MAX)].join(", ")
            )
        })
    }

    /// Recent requests that lacked a right, but were served because access control is in trial mode (report only).
    pub fn trial_refusals(&self) -> Vec<TrialRefusal> {
        let all = self.would_refuse.lock();
        let now_ms = wall_ms();
        let recent = all.iter().filter(|(_, used)| used.is_within(TRIAL_SHOWN_MS, now_ms));
        let shown = recent.map(|(source, used)| TrialRefusal {
            user: source.user.clone().unwrap_or_default(),
            address: source.address.to_string(),
            method: source.operation.unwrap_or(source.method).to_owned(),
            keyspace: source.keyspace.clone().unwrap_or_default(),
            count: used.value,
            last_ms: used.last_ms,
        });
        shown.collect()
    }

    pub fn samples(&self) -> Vec<Sample> {
        let counter = |name, help, counter: &AtomicU64| plain(name, help, Counter, counter.load(Ordering::Relaxed));
        let counters = &self.counters;
        let mut samples = vec![
            plain("insecure", "1 while the node warns with INSECURE", Gauge, self.misses_access_control().into()),
            counter("connections_plain", "Connections without TLS to a node that has TLS", &counters.plain),
            counter("access_refused", "Requests and handshakes refused by access control", &counters.refused),
            counter("access_would_refuse", "Requests served only because of trial mode", &counters.would_refuse),
            counter("access_rate_limited", "Requests refused by a rate limit", &counters.rate_limited),
            counter("audit_dropped", "Lines that are missing from the audit log", &self.audit.dropped),
        ];
        samples.extend(self.tls.load().as_ref().map(|tls| {
            let end_s = tls.certificate.not_after_s.min(tls.ca_not_after_s);
            plain(
                "tls_certificate_ends_seconds",
                "When the node's certificate or a CA expires, Unix time",
                Gauge,
                end_s,
            )
        }));
        samples
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY_S: u64 = 86_400;

    #[test]
    fn an_ending_certificate_is_named_until_its_user_has_replaced_it() {
        let mut certificates = UserCertificates::default();
        certificates.touch(("admin".into(), 700 * DAY_S), 1);
        assert_eq!(ending_certificates(&certificates, 1), None);
        let connection = Arc::clone(certificates.touch(("shop".into(), 20 * DAY_S), 2));
        certificates.touch(("shop".into(), 700 * DAY_S), 3);
        let named = ending_certificates(&certificates, 4).unwrap();
        assert!(named.contains("expire: shop on 1970-01-21") && !named.contains("admin"), "{named}");
        drop(connection);
        assert_eq!(ending_certificates(&certificates, 4), None);
        certificates.touch(("shop".into(), 20 * DAY_S), 5);
        assert!(ending_certificates(&certificates, 6).is_some(), "another machine still has the old one");
        assert_eq!(ending_certificates(&certificates, 6 + IN_USE_MS), None);
    }
}
