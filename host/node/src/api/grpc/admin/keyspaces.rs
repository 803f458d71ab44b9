//! The rules of keyspace definitions: defaults, settings that exclude each other, and conversion from and to protobuf.

use super::ring;
use crate::format::fault::{Fault, Reason};
use crate::format::keyspace::definition_message;
use crate::service::convert::durability;
use crate::service::handle::Handle;
use mks_logic::cluster::{Copies, Keyspace, KeyspaceKind, Plugin};
use mks_logic::model::id::KeyspaceId;
use mks_logic::port::{Durability, ResolverHash, Role};
use mks_proto::v1::{self, KeyspaceDefinition, KeyspaceResponse};

/// The default replication factor of a keyspace. The default is capped at the ring's number of owners per partition.
const N_DEFAULT: u8 = 3;
const RESOLVER_DEFAULT: &str = "lww";
/// The resolver that leaves siblings to readers.
const KEEP_SIBLINGS: &str = "keep-siblings";

pub(super) fn named(definition: Option<KeyspaceDefinition>) -> Result<KeyspaceDefinition, Fault> {
    definition
        .filter(|definition| !definition.name.is_empty())
        .ok_or_else(|| Fault::invalid("the keyspace has no name; set one"))
}

/// Validates a new keyspace's definition, and fills in defaults for omitted settings.
pub(super) fn new_keyspace(handle: &Handle, wanted: KeyspaceDefinition) -> Result<Keyspace, Fault> {
    let state = handle.state.load_full();
    let width = ring(&state)?.width();
    let n = owner_count("n", wanted.n)?.unwrap_or(N_DEFAULT.min(width));
    if n == 0 || n > width {
        let wider = if n == 0 { "" } else { "; create it with fewer copies, then raise n with `mks keyspace alter`" };
        return Err(Fault::invalid(format!("n = {n} copies; the ring of this cluster allows 1 to {width}{wider}")));
    }
    let majority = n / 2 + 1;
    check_typed(&wanted)?;
    let (resolver, resolver_hash, role) = match &wanted.data_type {
        Some(name) => find_plugin(handle, name, true)?,
        None => find_plugin(handle, wanted.resolver.as_deref().unwrap_or(RESOLVER_DEFAULT), false)?,
    };
    let kind = if wanted.linearizable() {
        linearizable_kind(&wanted)?
    } else {
        let causal = wanted.causal.unwrap_or(keeps_siblings(&resolver, role));
        kind_with_conflicts(&resolver, role, causal)?
    };
    let keyspace = check_lifetime(Keyspace {
        name: wanted.name,
        n,
        r: owner_count("r", wanted.r)?.unwrap_or(majority),
        w: owner_count("w", wanted.w)?.unwrap_or(majority),
        durability: durability(wanted.durability)?.unwrap_or(Durability::Sync),
        ttl_ms: wanted.ttl_ms.unwrap_or(0),
        resolver,
        resolver_hash,
        kind,
        quarantined: false,
        role,
    })?;
    // Use the latest committed state: the event loop's copy may still have the level from before an upgrade.
    handle.epoch_log.watch().borrow().check_kind(&keyspace)?;
    Ok(keyspace)
}

/// Completes a plugin's bare name with the version that `known` uses. Other installed versions would make the name
/// ambiguous.
pub(super) fn with_version_of(known: &Keyspace, mut asked: KeyspaceDefinition) -> KeyspaceDefinition {
    for name in asked.resolver.iter_mut().chain(&mut asked.data_type) {
        if known.resolver.split_once('@').is_some_and(|(bare, _)| bare == name) {
            name.clone_from(&known.resolver);
        }
    }
    asked
}

/// Refuses an existing keyspace whose settings differ from `wanted`, which is `asked` with its defaults.
///
/// Operators tune copies, quorums and durability. That must not stop a program that has left them out.
pub(super) fn check_same(asked: &KeyspaceDefinition, wanted: &Keyspace, found: &Keyspace) -> Result<(), Fault> {
    let settings = |keyspace: &Keyspace| {
        let durability = if keyspace.durability == Durability::Os { "os" } else { "sync" };
        let role = if keyspace.typed() { "data type" } else { "resolver" };
        [
            asked.n.map(|_| format!("n = {}", keyspace.n)),
            asked.r.map(|_| format!("r = {}", keyspace.r)),
            asked.w.map(|_| format!("w = {}", keyspace.w)),
            (asked.durability() != v1::Durability::Unspecified).then(|| format!("durability = {durability}")),
            Some(if keyspace.ttl_ms == 0 { "no ttl".to_owned() } else { format!("ttl = {} ms", keyspace.ttl_ms) }),
            Some(format!("the {role} {}", keyspace.resolver)),
            Some(format!("linearizable = {}", keyspace.is_linearizable())),
        ]
        .into_iter()
        .flatten()
    };
    let differing = settings(found).zip(settings(wanted)).filter(|(found, wanted)| found != wanted);
    let differences: Vec<_> = differing.map(|(found, wanted)| format!("{found} instead of {wanted}")).collect();
    if differences.is_empty() {
        return Ok(());
    }
    let message = format!(
        "keyspace {:?} exists with other settings: {}. Nothing was changed; ask for those settings, alter the keyspace, \
         or choose another name",
        found.name,
        differences.join(", ")
    );
    Err(Fault::new(Reason::Exists, message))
}

/// Applies `changes` to a keyspace. Omitted settings keep their values, except that omitted quorums become majorities
/// if N changes.
pub(super) fn changed_keyspace(
    handle: &Handle,
    current: &Keyspace,
    has: Copies,
    changes: KeyspaceDefinition,
) -> Result<Keyspace, Fault> {
    let n = owner_count("n", changes.n)?.unwrap_or(has.n);
    let kept = if n == has.n { has } else { Copies::majority(n) };
    check_typed(&changes)?;
    let (resolver, resolver_hash, role) = match (&changes.data_type, &changes.resolver) {
        (Some(name), _) => find_plugin(handle, name, true)?,
        (None, Some(name)) => find_plugin(handle, name, false)?,
        (None, None) => (current.resolver.clone(), current.resolver_hash, current.role),
    };
    // Refuse a change of the kind before it is proposed. Members of earlier releases could not decode the entry.
    if changes.linearizable.is_some_and(|linearizable| linearizable != current.is_linearizable()) {
        return Err(Fault::invalid(format!(
            "keyspace {:?} is {}, and that can't change. Create a new keyspace, and copy the data",
            current.name,
            current.kind.name()
        )));
    }
    let kind = if current.is_linearizable() {
        linearizable_kind(&changes)?
    } else {
        kind_with_conflicts(&resolver, role, changes.causal.unwrap_or(current.is_causal()))?
    };
    check_lifetime(Keyspace {
        name: changes.name,
        n,
        r: owner_count("r", changes.r)?.unwrap_or(kept.r),
        w: owner_count("w", changes.w)?.unwrap_or(kept.w),
        durability: durability(changes.durability)?.unwrap_or(current.durability),
        ttl_ms: changes.ttl_ms.unwrap_or(current.ttl_ms),
        resolver,
        resolver_hash,
        kind,
        quarantined: false,
        role,
    })
}

/// Finds a built-in or installed plugin by name: a data type if `typed` is set, otherwise a resolver.
fn find_plugin(handle: &Handle, name: &str, typed: bool) -> Result<(String, ResolverHash, Role), Fault> {
    let fits = |role: Role| (role == Role::DataType) == typed;
    let builtin = || handle.builtin.iter().filter(|(.., role)| fits(*role));
    if let Some(found) = builtin().find(|(known, ..)| known == name) {
        return Ok(found.clone());
    }
    // Read the latest committed cluster state. The event loop's copy can lag behind it, and may lack a newly installed
    // plugin.
    let state = handle.epoch_log.watch().borrow().clone();
    if let Some((hash, plugin)) = state.plugin(name).filter(|(_, plugin)| fits(plugin.role)) {
        return Ok((plugin.full_name(), hash, plugin.role));
    }
    let plugins = state.plugins.values().filter(|plugin| fits(plugin.role)).map(Plugin::full_name);
    let names = builtin().map(|(name, ..)| name.clone()).chain(plugins).collect::<Vec<_>>().join(", ");
    let what = if typed { "data type" } else { "resolver" };
    let message = format!("there is no {what} named {name:?}; this cluster has {names}");
    Err(Fault::new(Reason::UnknownResolver, message))
}

/// Whether owners keep all concurrent versions, for readers to resolve.
fn keeps_siblings(resolver: &str, role: Role) -> bool {
    !role.resolves_on_write() || resolver == KEEP_SIBLINGS
}

/// Returns the kind of a linearizable keyspace, unless its definition also asks for causal contexts. The cluster's
/// state machine checks the other settings of such a keyspace.
fn linearizable_kind(definition: &KeyspaceDefinition) -> Result<KeyspaceKind, Fault> {
    if definition.causal() {
        return Err(Fault::invalid(
            "a linearizable keyspace has no concurrent versions, so it can't be causal; leave `causal` out",
        ));
    }
    Ok(KeyspaceKind::Linearizable)
}

/// Returns the kind of a keyspace that is not linearizable.
///
/// Checks that the keyspace is causal if and only if its resolver keeps siblings. Clients need causal contexts to
/// replace siblings. And a causal keyspace could silently lose writes if its resolver discarded concurrent versions.
fn kind_with_conflicts(resolver: &str, role: Role, causal: bool) -> Result<KeyspaceKind, Fault> {
    match (keeps_siblings(resolver, role), causal) {
        (true, false) => Err(Fault::invalid(format!(
            "{resolver} keeps siblings, so it needs a causal keyspace: without contexts, clients could not replace \
             them. Create a new keyspace with this resolver"
        ))),
        (true, true) => Ok(KeyspaceKind::Causal),
        (false, false) => Ok(KeyspaceKind::Plain),
        (false, true) => Err(Fault::invalid(format!(
            "{resolver} discards concurrent versions, so it can't be used in a causal keyspace: two replicas could \
             discard different ones and lose both. Choose keep-siblings or a resolver that merges at read, such as \
             cart-merge"
        ))),
    }
}

/// Rejects a keyspace definition with a time to live (TTL), unless the keyspace uses last write wins or keeps siblings.
/// With other resolvers, an expired value could still win over later writes.
fn check_lifetime(keyspace: Keyspace) -> Result<Keyspace, Fault> {
    if keyspace.ttl_ms == 0 || keyspace.takes_lifetimes() {
        return Ok(keyspace);
    }
    Err(Fault::invalid(format!(
        "with the resolver {}, expired values could still win over later writes. Set the lifetime (ttl) to 0, or use \
         the resolver {RESOLVER_DEFAULT}",
        keyspace.resolver
    )))
}

/// Rejects a definition that has both a data type and a resolver.
fn check_typed(definition: &KeyspaceDefinition) -> Result<(), Fault> {
    match (&definition.data_type, &definition.resolver) {
        (Some(data_type), Some(resolver)) => Err(Fault::invalid(format!(
            "both a data type ({data_type:?}) and a resolver ({resolver:?}) are set; a keyspace takes only one of them"
        ))),
        _ => Ok(()),
    }
}

fn owner_count(what: &str, number: Option<u32>) -> Result<Option<u8>, Fault> {
    let Some(number) = number else { return Ok(None) };
    let small = u8::try_from(number)
        .map_err(|_| Fault::invalid(format!("{what} is {number}, but it is a number of owners, 255 at most")));
    small.map(Some)
}

pub(super) fn keyspace_response(id: KeyspaceId, keyspace: &Keyspace, wanted: Copies, epoch: u64) -> KeyspaceResponse {
    KeyspaceResponse {
        id: id.0,
        keyspace: Some(definition_message(keyspace)),
        resolver_hash: keyspace.resolver_hash.0.iter().map(|byte| format!("{byte:02x}")).collect(),
        epoch,
        next: (keyspace.copies() != wanted).then(|| v1::Copies {
            n: wanted.n.into(),
            r: wanted.r.into(),
            w: wanted.w.into(),
        }),
        plan: None,
        waits: Vec::new(),
        tombstones_stay: String::new(),
        existed: false,
    }
}
