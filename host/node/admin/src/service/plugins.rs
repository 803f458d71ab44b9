//! Installs, lists, alters and removes the cluster's plugins.

mod binding;
mod logs;

use super::lifecycle::repeat_if_unconfirmed;
use super::rights::SignEntry;
use super::{AdminService, PROGRESS_PERIOD, shadows};
use binding::bound_component;
use futures_util::stream::{self, BoxStream, StreamExt};
use mks_format::fault::{Fault, Reason};
use mks_format::json::fit_parameters;
use mks_logic::cluster::{Entry, ORDER_LEVEL, Plugin, State};
use mks_logic::port::{ResolverHash, Role};
use mks_proto::v1::alter_plugin_request::Change;
use mks_proto::v1::{
    self, AlterPluginRequest, AlterPluginResponse, BuiltinPlugin, InstallPluginProgress, InstallPluginRequest,
    ListPluginsResponse, PluginHere, PluginLaws, PluginQuarantine, RemovePluginRequest, RemovePluginResponse,
};
use mks_registry::{Arrival, LawReport, LocalStatus, Plugins, Upload, hex};
use mks_runtime::service::handle::Handle;
use std::sync::Arc;
use std::time::Duration;
use tonic::{Status, Streaming};

/// The fewest hex digits of a hash that may identify a plugin.
const DIGITS_MIN: usize = 8;
/// A plugin upload is aborted if a chunk takes longer than this to arrive, because other uploads may be waiting.
const PIECE_WAIT: Duration = Duration::from_secs(10);
/// How long an upload waits for earlier uploads to finish. The client may have given up one of them, and repeats it.
const TURN_WAIT: Duration = Duration::from_secs(600);

/// A plugin that the epoch log has.
#[derive(Clone, Copy)]
pub(super) struct Installed {
    hash: ResolverHash,
    /// Whether the epoch log lacked it before this call.
    is_added: bool,
}

impl AdminService {
    /// Receives a plugin upload, and proposes its installation through Raft.
    pub(super) async fn install(
        &self,
        mut pieces: Streaming<InstallPluginRequest>,
        sign: impl SignEntry + Send + 'static,
    ) -> Result<Installed, Fault> {
        super::ring(&self.state())?;
        let plugins = &self.handle.plugins;
        let permit = tokio::time::timeout(TURN_WAIT, plugins.upload_permit()).await.ok().flatten();
        let permit = permit.ok_or_else(|| {
            Fault::new(Reason::Busy, "this node is busy with other uploads; nothing was kept, try again")
        })?;
        let (bytes, arrival) = receive_upload(&self.handle, &mut pieces).await?;
        self.check_size(&bytes)?;
        // A client's disconnect can't cancel this task. Otherwise a client with a short deadline could never install a
        // large plugin. And the only copy of the file could be discarded, although the Raft entry still commits.
        let admin = self.clone();
        let installed = tokio::spawn(async move {
            let seed = u64::from(std::process::id());
            let mut upload = admin.handle.plugins.receive(permit, admin.latest(), bytes, arrival, seed).await?;
            let installed = admin.announce(&mut upload, sign).await;
            upload.end().await;
            installed
        });
        installed.await.map_err(|_| {
            Fault::new(Reason::Internal, "the request failed on this node; check `mks plugin list` for its result")
        })?
    }

    /// Refuses a component that is too large for the cluster, before the node spends a minute on compiling it.
    fn check_size(&self, component: &[u8]) -> Result<(), Fault> {
        let state = self.latest();
        // An installed plugin of the same size may be this one, which needs no more space. The epoch log decides that.
        let bytes = component.len() as u64;
        if state.plugins.values().all(|plugin| plugin.bytes != bytes) {
            state.check_space_for_plugin(bytes)?;
        }
        Ok(())
    }

    /// Adds a checked upload to the epoch log.
    async fn announce(&self, upload: &mut Upload, sign: impl SignEntry) -> Result<Installed, Fault> {
        let about = upload.info.clone();
        if about.needs_order {
            self.handle.check_level(&self.latest(), ORDER_LEVEL, "that knows data types which need an order")?;
        }
        let entry = Entry::InstallPlugin {
            plugin: about.hash,
            node: self.handle.node,
            name: about.name,
            version: about.version,
            bytes: about.bytes,
            role: about.role,
        };
        let entry = sign(entry)?;
        let is_added = !self.latest().plugins.contains_key(&about.hash);
        let proposed = repeat_if_unconfirmed(|| self.propose(entry.clone())).await;
        if proposed.as_ref().err().is_none_or(|fault| fault.reason == Reason::Unconfirmed) {
            upload.keep();
        }
        proposed.map(|_| Installed { hash: about.hash, is_added })
    }

    pub(super) async fn list_of_plugins(&self) -> ListPluginsResponse {
        let state = self.latest();
        let plugins = &self.handle.plugins;
        let reader = Arc::clone(plugins);
        // Computing the Merkle root of the plugin directory reads all plugins, so it runs on a blocking thread.
        let fingerprint = tokio::task::spawn_blocking(move || reader.fingerprint()).await.unwrap_or_default();
        let all = state.plugins.iter().map(|(hash, plugin)| plugin_to_wire(plugins, &state, *hash, plugin));
        let builtin = self.handle.builtin.iter().map(|(name, _, role)| {
            let users = state.keyspaces.values().filter(|keyspace| keyspace.resolver == *name);
            let keyspaces = users.map(|keyspace| keyspace.name.clone()).collect();
            BuiltinPlugin { name: name.clone(), role: role.name().to_owned(), keyspaces, needs_parameters: false }
        });
        let unbound = plugins.builtins().unbound_plugins().map(|(name, role, _)| BuiltinPlugin {
            name: name.to_owned(),
            role: role.name().to_owned(),
            keyspaces: Vec::new(),
            needs_parameters: true,
        });
        ListPluginsResponse {
            plugins: all.collect(),
            builtin: builtin.chain(unbound).collect(),
            fingerprint,
            node: self.handle.node.0,
        }
    }

    pub(super) async fn remove(
        &self,
        request: RemovePluginRequest,
        sign: impl SignEntry,
    ) -> Result<RemovePluginResponse, Fault> {
        let (hash, plugin) = find_plugin(&self.latest(), &request.plugin)?;
        if !request.force && self.handle.plugins.is_filter_in_use(&self.latest(), hash) {
            let message = format!(
                "reads or watches have recently used {} as their filter. Nothing was removed; switch them to another \
                 version and wait two epochs, or add `--force`, which makes them fail",
                plugin.full_name()
            );
            return Err(Fault::new(Reason::PluginUsed, message));
        }
        self.propose(sign(Entry::RemovePlugin { plugin: hash })?).await?;
        Ok(RemovePluginResponse { plugin: plugin.full_name(), epoch: self.latest().epoch.0 })
    }

    pub(super) async fn alter_plugin_entry(
        &self,
        request: AlterPluginRequest,
        sign: impl SignEntry,
    ) -> Result<AlterPluginResponse, Fault> {
        let (hash, _) = find_plugin(&self.latest(), &request.plugin)?;
        let entry = match request.change {
            Some(Change::Quarantine(reason)) if reason.trim().is_empty() => {
                return Err(Fault::invalid("a quarantine needs a reason"));
            }
            Some(Change::Quarantine(reason)) => {
                Entry::QuarantinePlugin { plugin: hash, node: self.handle.node, reason }
            }
            Some(Change::Release(true)) => Entry::ReleasePlugin { plugin: hash },
            Some(Change::Shadow(keyspace)) => Entry::ShadowPlugin { plugin: hash, keyspace, on: true },
            Some(Change::ShadowOff(keyspace)) => Entry::ShadowPlugin { plugin: hash, keyspace, on: false },
            Some(Change::Release(false)) | None => {
                let what = "the request does not specify any change; set `quarantine` with a reason, `release`, \
                            `shadow` or `shadow_off`";
                return Err(Fault::invalid(what));
            }
        };
        self.propose(sign(entry)?).await?;
        let state = self.latest();
        let plugin = state.plugins.get(&hash).map(|plugin| plugin_to_wire(&self.handle.plugins, &state, hash, plugin));
        Ok(AlterPluginResponse { plugin, epoch: state.epoch.0 })
    }

    /// Returns the latest committed cluster state. The copy that the node's event loop uses can lag behind it.
    fn latest(&self) -> Arc<State> {
        self.handle.epoch_log.watch().borrow().clone()
    }
}

/// Receives a whole upload, or makes the component that the request describes. Rejects an upload as soon as its
/// announced or received size exceeds the limit.
async fn receive_upload(
    handle: &Handle,
    pieces: &mut Streaming<InstallPluginRequest>,
) -> Result<(Vec<u8>, Arrival), Fault> {
    let bytes_max = handle.plugins.bytes_max();
    let mut bytes = Vec::new();
    let mut total = None;
    let mut arrival = Arrival::New;
    loop {
        let piece = tokio::time::timeout(PIECE_WAIT, pieces.message()).await;
        let piece = piece.map_err(|_| Fault::invalid("the upload stopped before its end; nothing was kept"))?;
        let piece = piece
            .map_err(|status| Fault::invalid(format!("the upload failed: {}; nothing was kept", status.message())))?;
        let Some(InstallPluginRequest { total_bytes, piece, restored, base, parameters }) = piece else { break };
        if !base.is_empty() || !parameters.is_empty() {
            if base.is_empty() || total.is_some() || total_bytes > 0 || !piece.is_empty() {
                return Err(Fault::invalid(
                    "a request with parameters must name a `base` plugin, and must not upload a file; nothing was kept",
                ));
            }
            let parameters = fit_parameters(parameters.into_iter().collect(), mks_sandbox::parameters::BYTES_MAX);
            return Ok((bound_component(handle, &base, &parameters).await?, Arrival::New));
        }
        if restored {
            arrival = Arrival::Restored;
        }
        let total = *total.get_or_insert(total_bytes);
        let so_far = (bytes.len() + piece.len()) as u64;
        if total.max(so_far) > bytes_max as u64 {
            let message = format!(
                "the component has {} bytes, the limit is {bytes_max}; strip its debug information, or use fewer \
                 libraries",
                total.max(so_far)
            );
            return Err(Fault::new(Reason::TooLarge, message));
        }
        bytes.extend_from_slice(&piece);
    }
    if bytes.is_empty() {
        return Err(Fault::invalid("the upload is empty; name the file that `mks plugin build` wrote"));
    }
    if total.is_some_and(|total| total != bytes.len() as u64) {
        let got = bytes.len();
        let said = total.unwrap_or_default();
        return Err(Fault::invalid(format!("the upload ended after {got} of {said} bytes; nothing was kept")));
    }
    Ok((bytes, arrival))
}

/// Streams the progress of a plugin's installation, until all members have the plugin or the plugin is quarantined.
pub(super) fn progress(
    service: AdminService,
    Installed { hash, is_added }: Installed,
) -> BoxStream<'static, Result<InstallPluginProgress, Status>> {
    let next = move |cursor: Option<(AdminService, u32)>| async move {
        let (service, turn) = cursor?;
        let handle = &service.handle;
        let mut states = handle.epoch_log.watch();
        if turn > 0 {
            // Wait for the cluster state to change. Time out so that the client gets a progress update at least once
            // per `PROGRESS_PERIOD`.
            let _ = tokio::time::timeout(PROGRESS_PERIOD, states.changed()).await;
        }
        let state = states.borrow_and_update().clone();
        let Some(plugin) = state.plugins.get(&hash) else {
            let removed = Fault::new(Reason::UnknownPlugin, "the plugin was removed in the meantime");
            return Some((Err(removed.into()), None));
        };
        if let Some(armed) = plugin.armed {
            service.wait_until_served(armed.0).await;
        }
        let ended = plugin.armed.is_some() || plugin.quarantine.is_some();
        let plugin = Some(plugin_to_wire(&handle.plugins, &state, hash, plugin));
        Some((Ok(InstallPluginProgress { plugin, added: is_added }), (!ended).then_some((service, turn + 1))))
    };
    stream::unfold(Some((service, 0)), next).boxed()
}

/// Finds a plugin by its name or by a prefix of its hash.
pub(super) fn find_plugin(state: &State, name: &str) -> Result<(ResolverHash, Plugin), Fault> {
    if let Some((hash, plugin)) = state.plugin(name) {
        return Ok((hash, plugin.clone()));
    }
    if name.len() >= DIGITS_MIN {
        let mut fits = state.plugins.iter().filter(|(hash, _)| hex(**hash).starts_with(name));
        if let (Some((hash, plugin)), None) = (fits.next(), fits.next()) {
            return Ok((*hash, plugin.clone()));
        }
    }
    let of_name = || state.plugins.values().filter(|plugin| plugin.name == name);
    let mut known: Vec<String> = match of_name().count() {
        0 => state.plugins.values().map(Plugin::full_name).collect(),
        _ => of_name().map(Plugin::full_name).collect(),
    };
    known.sort();
    let known = if known.is_empty() { "none; `mks plugin install` adds one".to_owned() } else { known.join(", ") };
    Err(Fault::new(
        Reason::UnknownPlugin,
        format!("{name:?} does not name exactly one plugin; the cluster has {known}"),
    ))
}

fn plugin_to_wire(plugins: &Plugins, state: &State, hash: ResolverHash, plugin: &Plugin) -> v1::Plugin {
    let (calls, conflicts, failures) = plugins.stats(hash);
    let laws = if plugin.role == Role::Inspector { None } else { plugins.law_report(hash).map(laws_to_wire) };
    let mut here =
        PluginHere { calls, conflicts, failures, laws, remarks: plugins.remarks(hash), ..PluginHere::default() };
    match plugins.local(hash) {
        LocalStatus::Ready => here.ready = true,
        LocalStatus::Fetching(progress) => here.fetched_bytes = progress.done,
        LocalStatus::Missing(why) => here.missing = why,
    }
    v1::Plugin {
        hash: hex(hash),
        name: plugin.name.clone(),
        version: plugin.version.clone(),
        bytes: plugin.bytes,
        holders: plugin.holders.iter().map(|node| node.0).collect(),
        waits: state.plugin_waits(plugin).iter().map(|node| node.0).collect(),
        armed: plugin.armed.map(|epoch| epoch.0),
        quarantine: plugin.quarantine.as_ref().map(|quarantine| PluginQuarantine {
            node: quarantine.node.0,
            reason: quarantine.reason.clone(),
            since_epoch: quarantine.since.0,
            ends: state.ends_by_itself(hash),
        }),
        keyspaces: state.plugin_keyspaces(hash),
        shadows: shadows::shadow_reports(plugins.shadows(), state, hash),
        filter_in_use: plugins.is_filter_in_use(state, hash),
        needs_order: plugins.resolvers().declares_order(hash),
        here: Some(here),
        role: plugin.role.name().to_owned(),
        parameters: plugins.parameters(hash).into_iter().collect(),
    }
}

fn laws_to_wire(LawReport { kept, cases, writes, refused, samples, warning }: LawReport) -> PluginLaws {
    PluginLaws { kept, cases, writes, refused, samples, warning: warning.unwrap_or_default() }
}
