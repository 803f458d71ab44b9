//! Counters of the sandbox. They feed metrics, and show that conflicts are really resolved by plugins.

use mks_logic::port::ResolverHash;
use std::time::Duration;

/// Counts the plugin calls and compilations since the sandbox was opened.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SandboxCounters {
    /// The counters of each resolver. The built-in resolvers come first.
    pub resolvers: Vec<ResolverCounters>,
    /// The counters that resolvers and data types have in common.
    pub plugins: Vec<PluginCounters>,
    /// The number of times that each storage adapter was opened successfully, by adapter name.
    pub adapter_calls: Vec<(String, u64)>,
    /// The number of plugin components that were compiled to native code.
    pub compiled: u64,
    /// Components whose native code was found in the cache.
    pub cache_hits: u64,
}

/// A resolver or data type, with the counters of its calls.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PluginCounters {
    /// `name@version`, or only the name of a built-in plugin.
    pub name: String,
    pub hash: ResolverHash,
    pub calls: CallCounters,
}

/// Counts the calls of a plugin since it was loaded, including those as a shadow.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct CallCounters {
    pub calls: u64,
    /// Calls whose input a data type refused, or that would have exceeded a size limit.
    pub refusals: u64,
    /// Calls that trapped, timed out, ran out of memory or gave an invalid answer.
    pub failures: u64,
    /// The CPU time of all calls, including the creation of their instances.
    pub cpu: Duration,
}

/// The counters of one resolver, without its calls as a shadow.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ResolverCounters {
    /// The name that the resolver reports.
    pub name: String,
    /// The content hash, which identifies the resolver. Two resolvers may have the same name.
    pub hash: ResolverHash,
    /// The number of calls to the resolver. Each call covers one batch of conflicts.
    pub calls: u64,
    /// Conflicts for which the resolver returned a verdict.
    pub conflicts: u64,
    /// The number of resolver calls that trapped, timed out or returned invalid output. A failed call keeps all
    /// siblings.
    pub failures: u64,
    /// The number of plugin instances created. A built-in resolver reuses an instance until a call fails. An uploaded
    /// resolver gets a new instance for every batch of conflicts.
    pub instances: u64,
}
