//! Defines all kinds of warnings in one table. The admin API, `mks status`, `mks doctor`, `/metrics` and the dashboard
//! use this table.

use mks_logic::model::id::NodeId;
use mks_proto::v1::Severity::{self, Critical, Note, Warning as Act};
pub use mks_proto::v1::Warning;

/// The source of a warning: one node's own observations, or the replicated cluster state.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Scope {
    /// Warnings of this scope come from one node's own observations. To find them all, query every node.
    Node,
    /// The warning is about the whole cluster. It is derived from replicated state, so querying any one node finds it.
    Cluster,
}

macro_rules! codes {
    ($($name:ident = $word:literal, $severity:ident, $scope:ident;)*) => {
        /// A kind of warning. `docs/operations/warnings.md` explains each.
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        pub enum Code {
            $($name,)*
        }

        impl Code {
            pub const ALL: &[Self] = &[$(Self::$name,)*];

            const fn row(self) -> (&'static str, Severity, Scope) {
                match self {
                    $(Self::$name => ($word, $severity, Scope::$scope),)*
                }
            }
        }
    };
}

codes! {
    StoreOpening = "STORE_OPENING", Act, Node;
    NoCluster = "NO_CLUSTER", Critical, Node;
    Forming = "FORMING", Critical, Cluster;
    AwaitsUpgrade = "AWAITS_UPGRADE", Critical, Cluster;
    DigestsLoading = "DIGESTS_LOADING", Act, Node;
    PluginsLoading = "PLUGINS_LOADING", Act, Node;
    NotAdmitted = "NOT_ADMITTED", Critical, Node;
    ClockUnchecked = "CLOCK_UNCHECKED", Critical, Node;
    ClockWrong = "CLOCK_WRONG", Critical, Node;
    Stopping = "STOPPING", Act, Node;
    DiskStalled = "DISK_STALLED", Critical, Node;
    QuorumMissing = "QUORUM_MISSING", Critical, Node;
    NoLeader = "NO_LEADER", Critical, Node;
    RegionCut = "REGION_CUT", Act, Node;
    NodeDown = "NODE_DOWN", Act, Node;
    NodeNotConnected = "NODE_NOT_CONNECTED", Act, Node;
    NodeSlow = "NODE_SLOW", Act, Node;
    NoReport = "NO_REPORT", Act, Node;
    PortFull = "PORT_FULL", Act, Node;
    Overloaded = "OVERLOADED", Act, Node;
    ClockOffset = "CLOCK_OFFSET", Act, Node;
    TimestampsAhead = "TIMESTAMPS_AHEAD", Note, Node;
    Insecure = "INSECURE", Act, Node;
    CertificateExpires = "CERTIFICATE_EXPIRES", Act, Node;
    CertificateInvalid = "CERTIFICATE_INVALID", Critical, Node;
    CaTooWide = "CA_TOO_WIDE", Act, Node;
    FileNotLoaded = "FILE_NOT_LOADED", Act, Node;
    PlainConnections = "PLAIN_CONNECTIONS", Act, Node;
    AuditLinesLost = "AUDIT_LINES_LOST", Act, Node;
    Hidden = "HIDDEN", Note, Node;
    PluginQuarantined = "PLUGIN_QUARANTINED", Critical, Cluster;
    PluginMissing = "PLUGIN_MISSING", Act, Node;
    PluginRounds = "PLUGIN_ROUNDS", Act, Node;
    PluginDrift = "PLUGIN_DRIFT", Act, Node;
    KeyDisputed = "KEY_DISPUTED", Act, Node;
    TransactionStuck = "TRANSACTION_STUCK", Act, Node;
    DiskCorrupt = "DISK_CORRUPT", Critical, Node;
    DataLost = "DATA_LOST", Critical, Cluster;
    Rebuilding = "REBUILDING", Act, Cluster;
    CopiesLowered = "COPIES_LOWERED", Act, Cluster;
    FewCopies = "FEW_COPIES", Act, Cluster;
    NotLinearizable = "NOT_LINEARIZABLE", Act, Cluster;
    RebuildWaits = "REBUILD_WAITS", Act, Node;
    DiskLow = "DISK_LOW", Act, Node;
    DiskFull = "DISK_FULL", Critical, Node;
    StoreLarge = "STORE_LARGE", Act, Node;
    KeyTooWide = "KEY_TOO_WIDE", Act, Node;
    ShadowEngine = "SHADOW_ENGINE", Act, Node;
    MemoryOverLimit = "MEMORY_OVER_LIMIT", Act, Node;
    DigestsLarge = "DIGESTS_LARGE", Act, Node;
    EngineMemoryLow = "ENGINE_MEMORY_LOW", Act, Node;
    EngineMemoryFull = "ENGINE_MEMORY_FULL", Critical, Node;
    NodeNotAccepted = "NODE_NOT_ACCEPTED", Act, Cluster;
    WeightTooSmall = "WEIGHT_TOO_SMALL", Act, Cluster;
    RegionMissing = "REGION_MISSING", Act, Cluster;
    RegionHoldsMajority = "REGION_HOLDS_MAJORITY", Act, Cluster;
    Moving = "MOVING", Note, Cluster;
    MoveFails = "MOVE_FAILS", Act, Node;
    TombstoneGcStuck = "TOMBSTONE_GC_STUCK", Act, Cluster;
    BackupFailed = "BACKUP_FAILED", Act, Cluster;
    BackupDamaged = "BACKUP_DAMAGED", Act, Cluster;
    BackupOfClone = "BACKUP_OF_CLONE", Act, Cluster;
    BackupOverdue = "BACKUP_OVERDUE", Act, Cluster;
    Restoring = "RESTORING", Act, Cluster;
}

impl Code {
    /// The name of the warning that users see. It never changes.
    #[must_use]
    pub const fn word(self) -> &'static str {
        self.row().0
    }

    #[must_use]
    pub const fn severity(self) -> Severity {
        self.row().1
    }

    /// Whether a warning concerns one node or the whole cluster. An unknown warning code from a newer release is
    /// treated as concerning one node.
    #[must_use]
    pub fn scope_of(warning: &Warning) -> Scope {
        Self::ALL.iter().find(|code| code.word() == warning.code).map_or(Scope::Node, |code| code.row().2)
    }

    /// Creates a warning with a suggested shell command that an operator can run on any host that reaches the cluster.
    #[must_use]
    pub fn warn(self, text: impl Into<String>, command: impl Into<String>) -> Warning {
        let code = self.word().to_owned();
        let severity = self.severity().into();
        Warning { code, severity, text: text.into(), command: command.into(), machine: 0, steps: Vec::new() }
    }

    /// Creates a warning with a suggested shell command that an operator must run on the host of the node `machine`.
    #[must_use]
    pub fn warn_on(self, machine: NodeId, text: impl Into<String>, command: impl Into<String>) -> Warning {
        Warning { machine: machine.0, ..self.warn(text, command) }
    }
}

/// The command that shows the log of a node that runs under systemd.
pub const SHOW_LOG: &str = "journalctl -u mks -n 50";

/// The name of a severity in metrics and in JSON.
#[must_use]
pub const fn severity_word(severity: Severity) -> &'static str {
    match severity {
        Note => "note",
        Act | Severity::Unspecified => "warning",
        Critical => "critical",
    }
}

/// Quotes one argument of a shell command. Operators paste these commands, so the shell must not interpret a name.
pub fn quoted(argument: &str) -> String {
    let is_plain = |character: char| character.is_ascii_alphanumeric() || "/._-@:".contains(character);
    if !argument.is_empty() && argument.chars().all(is_plain) {
        return argument.to_owned();
    }
    format!("'{}'", argument.replace('\'', r"'\''"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_manual_lists_exactly_these_codes_with_their_severities() {
        let page = include_str!("../../../../docs/operations/warnings.md");
        let rows = page.lines().filter_map(|line| line.strip_prefix("| `")?.split_once("` | "));
        let listed: Vec<_> = rows.map(|(word, rest)| (word, rest.split(' ').next().unwrap())).collect();
        let known: Vec<_> = Code::ALL.iter().map(|code| (code.word(), severity_word(code.severity()))).collect();
        assert_eq!(listed, known);
    }

    #[test]
    fn a_shell_reads_a_quoted_argument_unchanged() {
        for argument in ["/var/lib/mks", "", "my disk", "a'b; echo $(id) `id` \"\\"] {
            let command = format!("printf %s {}", quoted(argument));
            let output = std::process::Command::new("sh").args(["-c", &command]).output().unwrap();
            assert_eq!(output.stdout, argument.as_bytes());
        }
    }
}
