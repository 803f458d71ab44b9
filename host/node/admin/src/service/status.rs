//! Builds the response to `Admin.Status`.

use super::{AdminService, scrub, store};
use mks_logic::cluster::State;
use mks_logic::model::id::NodeId;
use mks_proto::v1::{LogStatus, NodeReport, SealStatus, StatusResponse};
use mks_runtime::service::status;

impl AdminService {
    pub(super) async fn status(&self) -> StatusResponse {
        let handle = &self.handle;
        let NodeReport { node, version, uptime_ms, resident_bytes, operations, warnings, .. } =
            status::report(handle).await;
        let state = self.state();
        let view = handle.view.load_full();
        let not_ready = status::not_ready(handle);
        StatusResponse {
            node,
            incarnation: view.incarnation.0,
            cluster: format!("{:032x}", state.cluster),
            epoch: state.epoch.0,
            version,
            ready: not_ready.is_none(),
            not_ready: not_ready.map(|warning| warning.text).unwrap_or_default(),
            uptime_ms,
            store: handle.lifecycle.opened.get().map(|opened| store::status(handle.store_stats(), &opened.adapter)),
            log: Some(self.log_status()),
            operations,
            warnings: warnings.iter().map(|warning| warning.text.clone()).collect(),
            resident_bytes,
            scrub: Some(scrub::status(&view.scrub)),
            seals: Some(self.gc_status(&state)),
            backups: Some(status::backups(&state)),
            warning_details: warnings,
        }
    }

    fn log_status(&self) -> LogStatus {
        let log = self.handle.epoch_log.status();
        let ids = |nodes: &[NodeId]| nodes.iter().map(|node| node.0).collect();
        LogStatus {
            leader: log.leader.map_or(0, |leader| leader.0),
            term: log.term,
            applied: log.applied,
            voters: ids(&log.voters),
            learners: ids(&log.learners),
        }
    }

    fn gc_status(&self, state: &State) -> SealStatus {
        let progress = self.handle.view.load().gc;
        SealStatus {
            closed: state.closed().epoch.0,
            sealed: state.partitions().map(|partition| state.watermark(partition).epoch.0).collect(),
            waits: status::gc_waits(&self.handle, state),
            purging: progress.map_or(0, |progress| progress.purging),
            purged: progress.map_or(0, |progress| progress.purged),
        }
    }
}
