//! The rules of keyspace definitions: defaults, settings that exclude each other, and conversion from and to protobuf.

mod deletes;
mod quorums;
pub(super) mod order;

use super::ring;
use deletes::with_deletes;
use mks_format::fault::{Fault, Reason};
use mks_format::keyspace::definition_message;
use mks_logic::cluster::{COPIES_RULES_LEVEL, Copies, CopiesRule, Keyspace, KeyspaceMode, N_DEFAULT, Plugin, State};
use mks_logic::model::id::KeyspaceId;
use mks_logic::model::kind::Feature;
use mks_logic::port::{Durability, ResolverHash, Role};
use mks_proto::v1::{self, KeyspaceDefinition, KeyspaceResponse};
use mks_runtime::service::convert::durability;
use mks_runtime::service::handle::Handle;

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
    // The event loop's copy may still have the ring or the level from before a change.
    let state = handle.epoch_log.watch().borrow().clone();
    let width = ring(&state)?.width();
    let n = asked_n(&state, &wanted)?.unwrap_or(state.first_n());
    if n == 0 || n > width {
        let wider = if n == 0 { "" } else { "; create it with fewer copies, then raise n with `mks keyspace alter`" };
        return Err(Fault::invalid(format!("n = {n} copies; the ring of this cluster allows 1 to {width}{wider}")));
    }
    let majority = state.majority(n, wanted.linearizable());
    check_typed(&wanted)?;
    let (resolver, resolver_hash, role) = match &wanted.data_type {
        Some(name) => find_data_type(handle, name)?,
        None => find_plugin(handle, wanted.resolver.as_deref().unwrap_or(RESOLVER_DEFAULT), Purpose::Resolver)?,
    };
    let deletes = wanted.deletes;
    let mode = if wanted.linearizable() {
        linearizable_mode(&wanted)?
    } else {
        let causal = wanted.causal.unwrap_or(keeps_siblings(&resolver, role));
        mode_with_conflicts(&resolver, role, causal)?
    };
    let keyspace = Keyspace {
        name: wanted.name,
        n,
        r: owner_count("r", wanted.r)?.unwrap_or(majority.r),
        w: owner_count("w", wanted.w)?.unwrap_or(majority.w),
        durability: durability(wanted.durability)?.unwrap_or(Durability::Sync),
        ttl_ms: wanted.ttl_ms.unwrap_or(0),
        resolver,
        resolver_hash,
        mode,
        quarantined: false,
        role,
    };
    let keyspace = check_lifetime(with_deletes(keyspace, None, deletes)?)?;
    state.check_kind(&keyspace)?;
    Ok(keyspace)
}

/// Who decides the N of `keyspace` after the definition `asked`, if it had the rule `present` before. `None` for a
/// keyspace of an earlier release whose N nobody has named since, and while such a release runs.
pub(super) fn copies_rule(
    state: &State,
    keyspace: &Keyspace,
    present: Option<CopiesRule>,
    asked: &KeyspaceDefinition,
) -> Option<CopiesRule> {
    if state.level < COPIES_RULES_LEVEL {
        return None;
    }
    match present {
        _ if asked.n.or(asked.regions).is_some() => Some(CopiesRule::Chosen),
        Some(CopiesRule::Follows { r, w }) if !keyspace.is_linearizable() => {
            Some(CopiesRule::Follows { r: asked.r.map_or(r, |_| keyspace.r), w: asked.w.map_or(w, |_| keyspace.w) })
        }
        unchanged => unchanged,
    }
}

/// Completes a plugin's bare name with the version that `known` uses. Other installed versions would make the name
/// ambiguous.
pub(super) fn with_versions_of(
    known: &Keyspace,
    validator: Option<Validator>,
    mut asked: KeyspaceDefinition,
) -> KeyspaceDefinition {
    let resolvers = asked.resolver.iter_mut().chain(&mut asked.data_type).map(|name| (name, known.resolver.clone()));
    for (name, used) in resolvers.chain(asked.validator.as_mut().zip(validator.map(|(name, _)| name))) {
        if used.split_once('@').is_some_and(|(bare, _)| bare == name) {
            *name = used;
        }
    }
    asked
}

/// Refuses an existing keyspace whose settings differ from `wanted`, which is `asked` with its defaults.
///
/// Operators tune copies, quorums, durability and the validator. That must not stop a program that has left them out.
pub(super) fn check_same(
    asked: &KeyspaceDefinition,
    wanted: (&Keyspace, Option<&Validator>),
    found: (&Keyspace, Option<&Validator>),
) -> Result<(), Fault> {
    let settings = |(keyspace, validator): (&Keyspace, Option<&Validator>)| {
        let validator =
            validator.map_or_else(|| "no validator".to_owned(), |(name, _)| format!("the validator {name}"));
        let durability = if keyspace.durability == Durability::Os { "os" } else { "sync" };
        let deletes = if keyspace.resolves_deletes() { "resolve" } else { "erase" };
        let role = if keyspace.typed() { "data type" } else { "resolver" };
        [
            asked.n.or(asked.regions).map(|_| format!("n = {}", keyspace.n)),
            asked.r.map(|_| format!("r = {}", keyspace.r)),
            asked.w.map(|_| format!("w = {}", keyspace.w)),
            (asked.durability() != v1::Durability::Unspecified).then(|| format!("durability = {durability}")),
            Some(if keyspace.ttl_ms == 0 { "no ttl".to_owned() } else { format!("ttl = {} ms", keyspace.ttl_ms) }),
            Some(format!("the {role} {}", keyspace.resolver)),
            Some(format!("linearizable = {}", keyspace.is_linearizable())),
            asked.validator.as_ref().map(|_| validator),
            (asked.deletes() != v1::Deletes::Unspecified).then(|| format!("deletes = {deletes}")),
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
        found.0.name,
        differences.join(", ")
    );
    Err(Fault::new(Reason::Exists, message))
}

/// Applies `changes` to a keyspace. Omitted settings keep their values, except that a majority stays a majority.
pub(super) fn changed_keyspace(
    handle: &Handle,
    state: &State,
    current: &Keyspace,
    has: Copies,
    changes: KeyspaceDefinition,
) -> Result<Keyspace, Fault> {
    let n = asked_n(state, &changes)?.unwrap_or(has.n);
    let named = [owner_count("r", changes.r)?, owner_count("w", changes.w)?];
    let (r, w) = changed_quorums(state, current, has, n, named)?;
    check_typed(&changes)?;
    let (resolver, resolver_hash, role) = match (&changes.data_type, &changes.resolver) {
        (Some(name), _) => find_data_type(handle, name)?,
        (None, Some(name)) => find_plugin(handle, name, Purpose::Resolver)?,
        (None, None) => (current.resolver.clone(), current.resolver_hash, current.role),
    };
    if changes.linearizable.is_some_and(|linearizable| linearizable != current.is_linearizable()) {
        return Err(Fault::invalid(format!(
            "keyspace {:?} is {}, and that can't change. Create a new keyspace, and copy the data",
            current.name,
            current.mode.name()
        )));
    }
    let deletes = changes.deletes;
    let mode = if current.is_linearizable() {
        linearizable_mode(&changes)?
    } else {
        mode_with_conflicts(&resolver, role, changes.causal.unwrap_or(current.is_causal()))?
            .with_erasing(current.mode.erases())
    };
    let keyspace = Keyspace {
        name: changes.name,
        n,
        r,
        w,
        durability: durability(changes.durability)?.unwrap_or(current.durability),
        ttl_ms: changes.ttl_ms.unwrap_or(current.ttl_ms),
        resolver,
        resolver_hash,
        mode,
        quarantined: false,
        role,
    };
    check_lifetime(with_deletes(keyspace, Some(current), deletes)?)
}

/// The R and W of a keyspace that `has` these copies and gets `n`, with the quorums that the request has `named`.
fn changed_quorums(
    state: &State,
    current: &Keyspace,
    has: Copies,
    n: u8,
    named: [Option<u8>; 2],
) -> Result<(u8, u8), Fault> {
    let counts_by_region = state.regions.exist() && !current.is_linearizable();
    let width = |n: u8| if counts_by_region { n.min(state.regions.copies) } else { n };
    if width(n) == width(has.n) {
        return Ok((named[0].unwrap_or(has.r), named[1].unwrap_or(has.w)));
    }
    // While the cluster is small, only the rule knows the chosen quorums.
    let before = match state.keyspace(&current.name).and_then(|(id, _)| state.copies_rules.get(&id)) {
        Some(&CopiesRule::Follows { r, w }) => Copies { n: N_DEFAULT, r, w },
        _ => Copies { n: width(has.n), ..has },
    };
    quorums::resized(before, width(n), named)
}

/// What a keyspace uses a plugin for.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Purpose {
    Resolver,
    DataType,
    Validator,
}

impl Purpose {
    const fn of(role: Role) -> Self {
        match role {
            Role::Resolver | Role::ReadMerger | Role::WriteMerger => Self::Resolver,
            Role::DataType | Role::DocumentType => Self::DataType,
            Role::Inspector => Self::Validator,
        }
    }

    const fn name(self) -> &'static str {
        match self {
            Self::Resolver => "resolver",
            Self::DataType => "data type",
            Self::Validator => "validator",
        }
    }
}

/// The validator of a keyspace: its `name@version`, and its hash.
pub(super) type Validator = (String, ResolverHash);

/// Finds the validator that a definition names. An empty name means none.
pub(super) fn find_validator(handle: &Handle, name: &str) -> Result<Option<Validator>, Fault> {
    let found = (!name.is_empty()).then(|| find_plugin(handle, name, Purpose::Validator)).transpose()?;
    Ok(found.map(|(name, hash, _)| (name, hash)))
}

/// The validator that a keyspace has in `state`.
pub(super) fn validator_of(state: &State, id: KeyspaceId) -> Option<Validator> {
    state.validator(id).map(Plugin::full_name).zip(state.validators.get(&id).copied())
}

/// Finds a data type by name, with the role that it gives a keyspace.
fn find_data_type(handle: &Handle, name: &str) -> Result<(String, ResolverHash, Role), Fault> {
    let (name, hash, _) = find_plugin(handle, name, Purpose::DataType)?;
    Ok((name, hash, handle.plugins.role_of_type(hash)))
}

/// Finds a built-in or installed plugin by name.
fn find_plugin(handle: &Handle, name: &str, purpose: Purpose) -> Result<(String, ResolverHash, Role), Fault> {
    let fits = |role: Role| Purpose::of(role) == purpose;
    // The built-in inspector is a filter, which needs an argument.
    let builtin = || handle.builtin.iter().filter(|(.., role)| fits(*role) && purpose != Purpose::Validator);
    if let Some(found) = builtin().find(|(known, ..)| known == name) {
        return Ok(found.clone());
    }
    // Read the latest committed cluster state. The event loop's copy can lag behind it, and may lack a newly installed
    // plugin.
    let state = handle.epoch_log.watch().borrow().clone();
    if let Some((hash, plugin)) = state.plugin_to_use(name).filter(|(_, plugin)| fits(plugin.role)) {
        return Ok((plugin.full_name(), hash, plugin.role));
    }
    let installed = || state.plugins.iter().filter(|(_, plugin)| fits(plugin.role));
    let unbound = || {
        handle.plugins.builtins().unbound_plugins().filter(|(_, role, _)| fits(*role)).map(|(name, ..)| name.to_owned())
    };
    let mut namesakes = installed().filter(|(_, plugin)| plugin.name == name).peekable();
    let is_always_bound =
        namesakes.peek().is_some() && namesakes.all(|(hash, one)| one.unbound_version(*hash).is_some());
    let message = if is_always_bound || unbound().any(|known| known == name) {
        format!(
            "{name} needs parameters. Add them with --param, or name a version from `mks plugin list` that has them"
        )
    } else {
        // The admin of a keyspace may lack the right to list the installed plugins.
        let names: Vec<_> = builtin().map(|(name, ..)| name.clone()).chain(unbound()).collect();
        let (purpose, names) = (purpose.name(), names.join(", "));
        format!("there is no {purpose} named {name:?}. Built in are {names}; `mks plugin list` shows the others")
    };
    Err(Fault::new(Reason::UnknownResolver, message))
}

/// Whether owners keep all concurrent versions, for readers to resolve.
fn keeps_siblings(resolver: &str, role: Role) -> bool {
    !role.resolves_on_write() || resolver == KEEP_SIBLINGS
}

/// Returns the mode of a linearizable keyspace, unless its definition also asks for causal contexts. The cluster's
/// state machine checks the other settings of such a keyspace.
fn linearizable_mode(definition: &KeyspaceDefinition) -> Result<KeyspaceMode, Fault> {
    if definition.causal() {
        return Err(Fault::invalid(
            "a linearizable keyspace has no concurrent versions, so it can't be causal; leave `causal` out",
        ));
    }
    Ok(KeyspaceMode::Linearizable)
}

/// Returns the mode of a keyspace that is not linearizable.
///
/// Checks that the keyspace is causal if and only if its resolver keeps siblings. Clients need causal contexts to
/// replace siblings. And a causal keyspace could silently lose writes if its resolver discarded concurrent versions.
fn mode_with_conflicts(resolver: &str, role: Role, causal: bool) -> Result<KeyspaceMode, Fault> {
    match (keeps_siblings(resolver, role), causal) {
        (true, false) => Err(Fault::invalid(format!(
            "{resolver} keeps siblings, so it needs a causal keyspace: without contexts, clients could not replace \
             them. Create a new keyspace with this resolver"
        ))),
        (true, true) => Ok(KeyspaceMode::Causal),
        (false, false) => Ok(KeyspaceMode::Plain),
        (false, true) => Err(Fault::invalid(format!(
            "{resolver} discards concurrent versions, so it can't be used in a causal keyspace: two replicas could \
             discard different ones and lose both. Choose keep-siblings or a resolver that merges at read, such as \
             cart-merge"
        ))),
    }
}

/// Rejects a default lifetime in a kind of keyspace whose values can't expire.
fn check_lifetime(keyspace: Keyspace) -> Result<Keyspace, Fault> {
    if keyspace.ttl_ms == 0 || keyspace.kind().has(Feature::Ttl) {
        return Ok(keyspace);
    }
    Err(Fault::invalid(format!(
        "with the resolver {}, expired values could still win over later writes. Let the store handle deletes and \
         expiry with `--deletes erase`, or set the lifetime (ttl) to 0",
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

/// The N that a definition asks for, directly or as a number of regions.
fn asked_n(state: &State, definition: &KeyspaceDefinition) -> Result<Option<u8>, Fault> {
    let n = owner_count("n", definition.n)?;
    let Some(regions) = definition.regions else { return Ok(n) };
    if !state.regions.exist() {
        return Err(Fault::invalid(
            "this cluster has no regions. Nothing was changed; leave `regions` out, or begin with `mks region add`",
        ));
    }
    let copies = state.regions.copies;
    let most = state.regions.width() / copies;
    let Some(regions) = u8::try_from(regions).ok().filter(|regions| (1..=most).contains(regions)) else {
        return Err(Fault::invalid(format!(
            "regions is {regions}, but this cluster has {most} that hold data. Nothing was changed; ask for 1 to {most}"
        )));
    };
    match n {
        Some(n) if n.div_ceil(copies) != regions => Err(Fault::invalid(format!(
            "n = {n} contradicts regions = {regions}, as each region holds {copies} copies. Nothing was changed; set \
             only one of them"
        ))),
        n => Ok(n.or(Some(regions * copies))),
    }
}

fn owner_count(what: &str, number: Option<u32>) -> Result<Option<u8>, Fault> {
    let Some(number) = number else { return Ok(None) };
    let small = u8::try_from(number)
        .map_err(|_| Fault::invalid(format!("{what} is {number}, but it is a number of owners, 255 at most")));
    small.map(Some)
}

pub(super) fn keyspace_response(
    id: KeyspaceId,
    keyspace: &Keyspace,
    validator: Option<Validator>,
    wanted: Copies,
    state: &State,
) -> KeyspaceResponse {
    let regions = state.regions.exist().then(|| keyspace.n.div_ceil(state.regions.copies).into());
    KeyspaceResponse {
        id: id.0,
        keyspace: Some(KeyspaceDefinition { regions, ..definition_message(keyspace, validator.map(|(name, _)| name)) }),
        resolver_hash: keyspace.resolver_hash.0.iter().map(|byte| format!("{byte:02x}")).collect(),
        epoch: state.epoch.0,
        next: (keyspace.copies() != wanted).then(|| v1::Copies {
            n: wanted.n.into(),
            r: wanted.r.into(),
            w: wanted.w.into(),
        }),
        plan: None,
        waits: Vec::new(),
        tombstones_stay: String::new(),
        existed: false,
        kind: keyspace.kind().name().to_owned(),
        n_follows_cluster: state.follows_cluster(id),
    }
}
