//! Stubs for a fake node. The stub store only reports statistics. The stub peers return a fixed status report.

use bytes::Bytes;
use futures_util::future::{BoxFuture, FutureExt as _, ready};
use mks_format::warning::Code;
use mks_logic::model::id::NodeId;
use mks_logic::port::{
    self, Batch, DiskSpace, Durability, ResolverHash, ShadowState, ShadowStats, Store, StoreError, StoreStats, Table,
    Visit,
};
use mks_proto::v1::{LoadReport, LoadReportRequest, NodeReport, PluginLogReport, RepairProgress};
use mks_runtime::service::handle::{RepairStream, Reports};

pub(crate) const RESERVE_BYTES: u64 = 100;

/// A stub that returns the health reports of other nodes. Node 2 responds, and all others refuse the connection.
pub(crate) struct OtherNodes;

impl Reports for OtherNodes {
    fn report<'a>(&'a self, address: &'a str) -> BoxFuture<'a, Result<NodeReport, String>> {
        let warnings =
            vec![Code::DiskFull.warn_on(NodeId(2), "full", "df"), Code::Moving.warn("outdated", "mks moves")];
        let report = NodeReport { node: 2, ready: true, warnings, ..NodeReport::default() };
        ready(if address.starts_with("10.0.0.2:") { Ok(report) } else { Err("connection refused".into()) }).boxed()
    }

    fn plugin_log<'a>(&'a self, _: &'a str, _: ResolverHash) -> BoxFuture<'a, Result<PluginLogReport, String>> {
        ready(Err("connection refused".into())).boxed()
    }

    fn repair<'a>(&'a self, _: &'a str) -> BoxFuture<'a, Result<RepairStream, String>> {
        let done: RepairStream = Box::pin(futures_util::stream::iter([Ok(RepairProgress::default())]));
        ready(Ok(done)).boxed()
    }

    fn load<'a>(&'a self, _: &'a str, _: LoadReportRequest) -> BoxFuture<'a, Result<LoadReport, String>> {
        ready(Err("connection refused".into())).boxed()
    }
}

/// A store that holds no data and reports fixed statistics.
#[derive(Clone, Copy)]
pub(crate) struct StubStore {
    pub free_bytes: u64,
    /// Whether it is a fjall store of 90 GB.
    pub(crate) is_large: bool,
}

impl port::Read for StubStore {
    fn get(&self, _: Table, _: &[u8]) -> Result<Option<Bytes>, StoreError> {
        Ok(None)
    }

    fn scan(&self, _: Table, _: &[u8], _: Option<&[u8]>, _: Visit<'_>) -> Result<(), StoreError> {
        Ok(())
    }
}

impl Store for StubStore {
    fn apply(&self, _: Batch, _: Durability) -> Result<(), StoreError> {
        Ok(())
    }

    fn snapshot(&self) -> Box<dyn port::Read + Send + '_> {
        Box::new(*self)
    }

    fn stats(&self) -> StoreStats {
        let shadow = Some(ShadowStats {
            engine: "rocksdb",
            state: ShadowState::Failed,
            reason: "it is damaged".into(),
            ..ShadowStats::default()
        });
        StoreStats {
            engine: if self.is_large { "fjall" } else { "memory" },
            records_estimate: 12,
            disk_bytes: if self.is_large { 90_000_000_000 } else { 34 },
            free: port::FreeSpace::Enough,
            disk: Some(DiskSpace { free_bytes: self.free_bytes, reserve_bytes: RESERVE_BYTES }),
            // Memory is as scarce as disk space: full below the reserve, and low below twice the reserve.
            memory: [90, 75]
                .get((self.free_bytes / RESERVE_BYTES) as usize)
                .map(|&used_bytes| port::EngineMemory { used_bytes, limit_bytes: 100 }),
            damage: None,
            batches: 5,
            fsyncs: 6,
            stall_us: 7,
            shadow,
            ..StoreStats::default()
        }
    }
}
