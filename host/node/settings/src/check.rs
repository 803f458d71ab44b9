//! Validates the ranges of settings, and the combinations of settings.

use super::address::host_port;
use super::complaint::{Complaint, in_range};
use super::{Config, adapter};
use mks_logic::cluster::check_target_name;
use mks_logic::cluster::ring::PARTITION_BITS_MAX;
use mks_logic::model::limits::Limits;
use mks_proto::ITEMS_MAX;
use mks_runtime::driver::peer::VALUE_BYTES_MAX;
use std::net::{Ipv6Addr, SocketAddr};
use tracing_subscriber::filter::{EnvFilter, LevelFilter};

/// The highest key size limit that an operator may set. Escaping can double a key's size, and the result must fit in
/// fjall's limit of 64 KiB.
const KEY_BYTES_MAX: usize = 16 << 10;
/// The largest value that an operator may set for the batch size limit. One gRPC message carries a whole batch, and a
/// larger message would stall a node.
const BATCH_BYTES_MAX: usize = 1 << 30;
/// The minimum memory for the storage engine. With less, the engine spends its time flushing and rereading.
const STORAGE_BYTES_MIN: u64 = 1 << 20;
/// The minimum disk space to keep free. On a full disk, the storage engine can't compact and the epoch log can't
/// append. The engine fjall reserves its own space, so this minimum matters only for the other engines.
const RESERVE_BYTES_MIN: u64 = 256 << 20;

impl Config {
    /// Returns all validation errors, in the order of the configuration file's sections.
    pub(super) fn complaints(&self) -> Vec<Complaint> {
        let mut out = Vec::new();
        self.check_node(&mut out);
        self.check_memory(&mut out);
        self.check_listen(&mut out);
        self.check_cluster(&mut out);
        self.check_security(&mut out);
        self.check_storage(&mut out);
        check_limits(&self.limits, &mut out);
        self.check_rest(&mut out);
        self.check_backup(&mut out);
        out
    }

    fn check_backup(&self, out: &mut Vec<Complaint>) {
        for (name, target) in &self.backup.targets {
            let problem = check_target_name(name).map_err(|refusal| refusal.to_string());
            if let Err(problem) = problem.and_then(|()| target.check().map_err(|error| error.to_string())) {
                out.push((&["backup.targets"], format!("has an invalid target {name:?}: {problem}")));
            }
        }
    }

    fn check_node(&self, out: &mut Vec<Complaint>) {
        let node = &self.node;
        if node.id.0 == 0 {
            let reason = "is missing or 0; give this node a unique number, 1 or higher (--id 1). In a StatefulSet, set \
                          `ordinals: {start: 1}`";
            out.push((&["node.id"], reason.into()));
        }
        if node.data_dir.as_os_str().is_empty() {
            out.push((&["node.data_dir"], "is missing; set the data directory of this node (--data-dir PATH)".into()));
        }
        in_range(out, &["node.weight"], node.weight.into(), 1, 10_000);
        in_range(out, &["node.workers"], node.workers as u64, 0, 256);
        in_range(out, &["node.cores"], node.cores as u64, 0, 4_096);
        in_range(out, &["node.drain_ms"], node.drain_ms, 0, 600_000);
        if node.zone.len() > 64 {
            out.push((&["node.zone"], format!("is {} bytes, the longest is 64", node.zone.len())));
        } else if !node.zone.bytes().all(|byte| byte.is_ascii_graphic()) {
            out.push((&["node.zone"], format!("is {:?}; use only ASCII characters, and no spaces", node.zone)));
        }
    }

    fn check_listen(&self, out: &mut Vec<Complaint>) {
        let listen = &self.listen;
        let sockets: [(&'static [&'static str], _, _); 3] = [
            (&["listen.client", "listen.advertise_client"], listen.client, &listen.advertise_client),
            (&["listen.peer", "listen.advertise_peer"], listen.peer, &listen.advertise_peer),
            (&["listen.http", "listen.advertise_http"], listen.http, &listen.advertise_http),
        ];
        for (index, (fields, socket, advertised)) in sockets.iter().enumerate() {
            let twin = sockets[..index].iter().find(|(_, other, _)| share_a_port(*other, *socket));
            if let Some((other, ..)) = twin {
                out.push((*fields, format!("is {socket}, and so is {}; each needs a port of its own", other[0])));
            }
            if let Some(address) = advertised {
                if let Err(reason) = host_port(address) {
                    out.push((&fields[1..], reason));
                }
            } else if socket.ip().is_unspecified() && listen.advertise.is_none() {
                out.push((
                    *fields,
                    format!(
                        "{socket} means every interface, an address that other nodes can't connect to; set \
                         listen.advertise to the name or IP of this host"
                    ),
                ));
            }
        }
        if let Some(host) = &listen.advertise
            && !is_host(host)
        {
            out.push((&["listen.advertise"], format!("is {host:?}, but must be a host name or IP without a port")));
        }
        for origin in &listen.http_origins {
            let host = origin.split_once("://").map_or(&**origin, |(_, host)| host).trim_end_matches('/');
            if host.is_empty() || host.contains([' ', '/', '*']) {
                let reason =
                    format!("has {origin:?}, but an origin is like https://kv.example.org or http://10.0.0.7:8080");
                out.push((&["listen.http_origins"], reason));
            }
        }
    }

    fn check_cluster(&self, out: &mut Vec<Complaint>) {
        let cluster = &self.cluster;
        if cluster.key.is_some() && cluster.key_file.is_some() {
            out.push((
                &["cluster.key", "cluster.key_file"],
                "and cluster.key_file are both set; keep one of them".into(),
            ));
        }
        if cluster.bootstrap && cluster.bootstrap_node.0 != 0 {
            let reason = "and cluster.bootstrap are both set; keep one of them";
            out.push((&["cluster.bootstrap_node", "cluster.bootstrap"], reason.into()));
        }
        for address in &cluster.join {
            if let Err(reason) = host_port(address) {
                out.push((&["cluster.join"], reason));
            }
        }
        in_range(out, &["cluster.initial_nodes"], cluster.expect.into(), 1, 1_000);
        in_range(out, &["cluster.partition_bits"], cluster.partition_bits.into(), 1, PARTITION_BITS_MAX.into());
        in_range(out, &["cluster.epoch_period_s"], cluster.epoch_period_s, 1, 86_400);
    }

    fn check_storage(&self, out: &mut Vec<Complaint>) {
        let storage = &self.storage;
        for (fields, reason) in adapter::complaints(storage) {
            out.push((fields, reason));
        }
        in_range(out, &["storage.memory_bytes"], storage.memory_bytes, STORAGE_BYTES_MIN, 1 << 40);
        in_range(out, &["storage.reserve_bytes"], storage.reserve_bytes, RESERVE_BYTES_MIN, 1 << 40);
        in_range(out, &["storage.reclaim_bytes_per_second"], storage.reclaim_bytes_per_second, 1 << 20, 1 << 40);
    }

    fn check_rest(&self, out: &mut Vec<Complaint>) {
        let gossip = &self.gossip;
        in_range(out, &["gossip.probe_period_ms"], gossip.probe_period_ms, 10, 60_000);
        in_range(out, &["gossip.probe_timeout_ms"], gossip.probe_timeout_ms, 1, 60_000);
        in_range(out, &["gossip.gossip_period_ms"], gossip.gossip_period_ms, 10, 60_000);
        in_range(out, &["gossip.announce_period_ms"], gossip.announce_period_ms, 10, 3_600_000);
        in_range(out, &["gossip.fanout"], gossip.fanout.into(), 1, 16);
        at_most(out, &["gossip.probe_period_ms", "gossip.suspicion_ms"], gossip.probe_period_ms, gossip.suspicion_ms);
        if gossip.probe_timeout_ms >= gossip.probe_period_ms {
            let timeout = gossip.probe_timeout_ms;
            let period = gossip.probe_period_ms;
            out.push((
                &["gossip.probe_timeout_ms", "gossip.probe_period_ms"],
                format!(
                    "is {timeout}, but must be less than gossip.probe_period_ms ({period}), so that other nodes can \
                     probe before it ends"
                ),
            ));
        }
        if let Some(endpoint) = &self.traces.endpoint
            && endpoint.strip_prefix("http://").is_none_or(|rest| {
                host_port(rest.trim_end_matches('/')).is_err() || endpoint.parse::<hyper::Uri>().is_err()
            })
        {
            let reason = format!(
                "is {endpoint:?}, but must be like http://127.0.0.1:4317: OTLP over gRPC, without TLS and without a \
                 path. A collector on this machine can forward spans over TLS"
            );
            out.push((&["traces.endpoint"], reason));
        }
        if let Err(error) = check_log_level(&self.log.level) {
            let level = &self.log.level;
            out.push((
                &["log.level"],
                format!("{level:?} is not a log level ({error}); use error, warn, info, debug or trace"),
            ));
        }
    }
}

/// Whether two listeners would get the same connections.
fn share_a_port(one: SocketAddr, other: SocketAddr) -> bool {
    // A listener on `[::]` takes IPv4 too.
    let covers = |all: SocketAddr, one: SocketAddr| all.ip().is_unspecified() && (all.is_ipv6() || one.is_ipv4());
    one.port() != 0
        && one.port() == other.port()
        && (one.ip() == other.ip() || covers(one, other) || covers(other, one))
}

/// Whether `text` is a host name or an IP address, without a port.
fn is_host(text: &str) -> bool {
    text.parse::<Ipv6Addr>().is_ok() || host_port(&format!("{text}:1")).is_ok()
}

/// Checks a level, or a list of directives.
fn check_log_level(level: &str) -> Result<(), String> {
    let is_level = |word: &str| !word.is_empty() && word.parse::<LevelFilter>().is_ok();
    if !level.contains([',', '=']) {
        return if is_level(level) { Ok(()) } else { Err("no level has that name".to_owned()) };
    }
    if let Some(old) = level.split(',').map(str::trim).find(|word| word.starts_with("mks::")) {
        return Err(format!("{old} selects nothing; use the targets that the log shows, such as mks_runtime::net"));
    }
    // A filter takes an unknown word for a module. If that word was meant as the level, no error is logged.
    let mut words = level.split(',').map(str::trim);
    let has_level = words.clone().any(is_level);
    let is_plain_word = |word: &&str| !["", "mks"].contains(word) && word.chars().all(char::is_alphabetic);
    match words.find(is_plain_word) {
        Some(word) if !has_level => Err(format!("no level is named {word}; for a module, write {word}=trace")),
        _ => EnvFilter::builder().parse(level).map(drop).map_err(|error| error.to_string()),
    }
}

fn check_limits(limits: &Limits, out: &mut Vec<Complaint>) {
    let all = u64::MAX;
    in_range(out, &["limits.key_bytes_max"], limits.key_bytes_max as u64, 1, KEY_BYTES_MAX as u64);
    in_range(out, &["limits.value_bytes_max"], limits.value_bytes_max as u64, 1, VALUE_BYTES_MAX as u64);
    // Allow only half of a message's item limit, because a `Kv.Session` message also counts the batch itself as an
    // item.
    in_range(out, &["limits.batch_items_max"], limits.batch_items_max as u64, 1, ITEMS_MAX as u64 / 2);
    in_range(out, &["limits.batch_bytes_max"], limits.batch_bytes_max as u64, 1, BATCH_BYTES_MAX as u64);
    in_range(out, &["limits.operations_max"], limits.operations_max as u64, 1, 1 << 24);
    in_range(out, &["limits.deadline_default_ms"], limits.deadline_default_ms, 1, all);
    in_range(out, &["limits.deadline_max_ms"], limits.deadline_max_ms, 1, 3_600_000);
    in_range(out, &["limits.hedge_after_ms"], limits.hedge_after_ms, 1, 60_000);
    in_range(out, &["limits.hedge_after_min_ms"], limits.hedge_after_min_ms, 0, 60_000);
    in_range(out, &["limits.fallback_after_ms"], limits.fallback_after_ms, 1, 60_000);
    in_range(out, &["limits.request_ids_max"], limits.request_ids_max as u64, 1, 1 << 24);
    in_range(out, &["limits.clock_offset_max_ms"], limits.clock_offset_max_ms, 1, 60_000);
    in_range(out, &["limits.disk_jobs_max"], limits.disk_jobs_max as u64, 16, 1 << 24);
    in_range(out, &["limits.future_epoch_messages_max"], limits.early_messages_max as u64, 1, 1 << 20);
    in_range(out, &["limits.late_replies_max"], limits.lingering_max as u64, 0, 1 << 24);
    in_range(out, &["limits.repair_after_ms"], limits.repair_after_ms, 1, 60_000);
    in_range(out, &["limits.repairs_max"], limits.repairs_max as u64, 0, 1 << 20);
    in_range(out, &["limits.hint_after_ms"], limits.hint_after_ms, 1, 60_000);
    in_range(out, &["limits.hint_window_max"], limits.hint_window_max as u64, 1, 1 << 16);
    in_range(out, &["limits.hint_window_bytes_max"], limits.hint_window_bytes_max as u64, 1, 64 << 20);
    in_range(out, &["limits.hint_retry_ms"], limits.hint_retry_ms, 1, 3_600_000);
    in_range(out, &["limits.move_retry_ms"], limits.move_retry_ms, 1, 3_600_000);
    in_range(out, &["limits.move_keep_ms"], limits.move_keep_ms, 0, 30 * 86_400_000);
    in_range(out, &["limits.plugin_pause_ms"], limits.plugin_pause_ms, 1, 30 * 86_400_000);
    in_range(out, &["limits.scans_max"], limits.scans_max as u64, 1, 1_024);
    in_range(out, &["limits.watched_partitions_max"], limits.watched_partitions_max as u64, 1, 1 << 20);
    in_range(out, &["limits.change_log_bytes_max"], limits.change_log_bytes_max as u64, 64 << 10, 16 << 30);
    check_sync(limits, out);
    let pairs: [(&'static [&'static str], u64, u64); 5] = [
        (
            &["limits.value_bytes_max", "limits.batch_bytes_max"],
            limits.value_bytes_max as u64,
            limits.batch_bytes_max as u64,
        ),
        (
            &["limits.batch_bytes_max", "limits.operations_bytes_max"],
            limits.batch_bytes_max as u64,
            limits.operations_bytes_max as u64,
        ),
        (
            &["limits.batch_items_max", "limits.operations_max"],
            limits.batch_items_max as u64,
            limits.operations_max as u64,
        ),
        (&["limits.deadline_default_ms", "limits.deadline_max_ms"], limits.deadline_default_ms, limits.deadline_max_ms),
        (&["limits.hedge_after_min_ms", "limits.hedge_after_ms"], limits.hedge_after_min_ms, limits.hedge_after_ms),
    ];
    for (fields, small, large) in pairs {
        at_most(out, fields, small, large);
    }
}

/// Validates the limits of anti-entropy and scrub.
fn check_sync(limits: &Limits, out: &mut Vec<Complaint>) {
    in_range(out, &["limits.sync_period_ms"], limits.sync_period_ms, 100, 30 * 86_400_000);
    in_range(out, &["limits.sync_sessions_max"], limits.sync_sessions_max as u64, 1, 256);
    in_range(out, &["limits.sync_served_max"], limits.sync_served_max as u64, 1, 1_024);
    in_range(out, &["limits.background_percent_min"], limits.background_percent_min.into(), 1, 100);
    in_range(out, &["limits.sync_bytes_per_second"], limits.sync_bytes_per_second, 16 << 10, 1 << 40);
    in_range(out, &["limits.sync_message_bytes_max"], limits.sync_message_bytes_max as u64, 16 << 10, 4 << 20);
    in_range(out, &["limits.sync_steps_max"], limits.sync_steps_max.into(), 8, 1 << 24);
    in_range(out, &["limits.sync_answer_ms"], limits.sync_answer_ms, 100, 3_600_000);
    in_range(out, &["limits.sync_quiet_ms"], limits.sync_quiet_ms, 0, 3_600_000);
    in_range(out, &["limits.scrub_period_ms"], limits.scrub_period_ms, 1_000, 365 * 86_400_000);
    in_range(out, &["limits.scrub_bytes_per_second"], limits.scrub_bytes_per_second, 0, 1 << 40);
}

fn at_most(out: &mut Vec<Complaint>, fields: &'static [&'static str], small: u64, large: u64) {
    if small > large {
        out.push((
            fields,
            format!("is {small}, more than {} ({large}); lower the first or raise the second", fields[1]),
        ));
    }
}
