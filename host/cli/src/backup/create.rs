//! `mks backup create`: reads a cluster over gRPC, and writes a backup of it.

use super::inspect::{lacking_json, summary_json};
use super::nodes::{Backup, QUIET_WAIT, ReachableNodes, is_transient, one_line, retry_transient};
use super::place::{HEADING, PLACE_HELP, TargetArgs};
use crate::rpc::author::with_author;
use crate::ui::failure::Failure;
use crate::ui::output::{Output, progress};
use crate::ui::units::{self, counted};
use bytes::Bytes;
use clap::Args;
use mks_backup::{
    BackupSource, Catalog, CreateOptions, Created, ErrorKind, Manifest, Progress, Repository, Segment, Segmented,
    SnapshotCall, SourceError,
};
use mks_client::{Client, Error, Retry};
use mks_format::pack;
use mks_logic::model::id::{Epoch, PartitionId};
use mks_logic::port::ResolverHash;
use mks_logic::protocol::pack::{Pack, Packed};
use mks_proto::v1::{
    CompletedBackup, DescribeRequest, ReadPluginRequest, ReportRequest, RingRange, RingRequest, SnapshotRequest,
};
use serde_json::json;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;
use tokio::sync::watch;
use tonic::{Code, Response};

/// How long to try to report a complete backup to the cluster.
const REPORT_PATIENCE: Duration = Duration::from_secs(30);

/// `mks backup create`
#[derive(Clone, Debug, Args)]
pub(crate) struct CreateArgs {
    /// Name of the backup [default: its date and time]
    name: Option<String>,
    /// Back up only this keyspace; may be repeated [default: all]
    #[arg(long, value_name = "NAME")]
    keyspace: Vec<String>,
    /// Leave this keyspace out; may be repeated
    #[arg(long, value_name = "NAME", conflicts_with = "keyspace")]
    except: Vec<String>,
    /// Do not wait for this region, and lack the writes that only it has; may be repeated
    #[arg(long, value_name = "NAME")]
    without_region: Vec<String>,
    /// Read only this share of the partitions: 2/3. The last segment to end finishes the backup
    #[arg(long, value_name = "I/N", requires = "name", conflicts_with = "without_region")]
    segment: Option<Segment>,
    /// Bytes to read from the cluster each second: 32MiB [default: no limit]
    #[arg(long, value_parser = units::rate, value_name = "SIZE")]
    rate: Option<u64>,
    /// Longest time to wait while owners or the repository are unavailable
    #[arg(long, value_parser = mks_client::duration, value_name = "TIME", default_value = "10m")]
    wait: Duration,
    #[arg(long = "to", value_name = "PLACE", help = PLACE_HELP, help_heading = HEADING)]
    place: String,
    #[command(flatten)]
    target: TargetArgs,
}

/// A cluster as the source of a backup.
struct ClusterSource {
    nodes: ReachableNodes,
    ring: Vec<RingRange>,
    /// Whether a node has refused a call for good.
    has_refused: AtomicBool,
}

impl ClusterSource {
    async fn connect(client: &Client) -> Result<Self, Failure> {
        let nodes = ReachableNodes::find(client).await?;
        // The ring only saves a hop, because each node forwards a call to an owner.
        let ring = client.admin(Retry::Read, |mut admin| async move { admin.ring(RingRequest::default()).await }).await;
        let ring = ring.map(|ring| ring.ranges).unwrap_or_default();
        Ok(Self { nodes, ring, has_refused: false.into() })
    }

    /// The client for a partition. It is always the same, so that only one owner must compare the partition.
    fn client_for(&self, partition: PartitionId) -> &Client {
        let range = self.ring.iter().find(|range| (range.first..=range.last).contains(&partition.0.into()));
        let owner = range.into_iter().flat_map(|range| &range.owners).find_map(|owner| self.nodes.by_id(*owner));
        owner.unwrap_or_else(|| self.nodes.by_turn(partition.0.into()))
    }

    fn classify(&self, error: &Error) -> SourceError {
        if is_transient(error) {
            return SourceError::Transient(one_line(error));
        }
        if error.code() == Some(Code::NotFound) {
            return SourceError::Dropped;
        }
        self.fatal(one_line(error))
    }

    fn fatal(&self, text: String) -> SourceError {
        self.has_refused.store(true, Relaxed);
        SourceError::Fatal(text)
    }
}

impl BackupSource for ClusterSource {
    async fn catalog(&self) -> Result<Catalog, SourceError> {
        let ask = |mut backup: Backup| async move { backup.describe(with_author(DescribeRequest {})).await };
        let described = self.nodes.any.backup(Retry::Read, ask).await.map_err(|error| self.classify(&error))?;
        Catalog::from_bytes(&described.catalog).map_err(|error| self.fatal(error.to_string()))
    }

    async fn snapshot(&self, id: u128, call: SnapshotCall) -> Result<Epoch, SourceError> {
        let ask = |mut backup: Backup| async move {
            let (anew, close) = (call == SnapshotCall::Begin, call == SnapshotCall::Close);
            backup.snapshot(SnapshotRequest { backup: id.to_be_bytes().to_vec().into(), anew, close }).await
        };
        let answer = self.nodes.any.backup(Retry::Read, ask).await.map_err(|error| self.classify(&error))?;
        Ok(Epoch(answer.snapshot))
    }

    async fn pack(&self, pack: Pack) -> Result<Packed, SourceError> {
        let client = self.client_for(pack.span.partition);
        let request = pack::request_message(pack);
        let ask = |mut backup: Backup| {
            let request = request.clone();
            async move { backup.pack(request).await }
        };
        let answer = client.backup(Retry::Read, ask).await.map_err(|error| self.classify(&error))?;
        pack::answer(answer).ok_or_else(|| self.fatal("the node named a bucket that does not exist".to_owned()))
    }

    async fn plugin(&self, hash: ResolverHash) -> Result<Bytes, SourceError> {
        let ask = |mut backup: Backup| async move {
            let request = ReadPluginRequest { hash: Bytes::copy_from_slice(&hash.0) };
            let mut pieces = backup.read_plugin(request).await?.into_inner();
            let mut component = Vec::new();
            while let Some(piece) = pieces.message().await? {
                component.extend_from_slice(&piece.data);
            }
            Ok(Response::new(Bytes::from(component)))
        };
        self.nodes.any.backup(Retry::Read, ask).await.map_err(|error| self.classify(&error))
    }
}

pub(super) async fn create(client: &Client, args: &CreateArgs, output: &Output) -> Result<(), Failure> {
    let repository = args.target.open_for_create(&args.place).await?;
    let cluster = ClusterSource::connect(client).await?;
    let created = run(&repository, &cluster, args, output).await.map_err(|error| match error.kind() {
        ErrorKind::Source if !cluster.has_refused.load(Relaxed) => Failure::Unfinished(error.to_string()),
        _ => error.into(),
    })?;
    let Created { manifest, lacking, is_resumed, progress, mut remarks } = match created {
        Segmented::Created(created) => *created,
        Segmented::Stored { partitions_left, progress } => return report_segment(partitions_left, &progress, output),
    };
    remarks.extend(omissions(&manifest, repository.key_id().is_some()));
    if args.keyspace.is_empty()
        && args.except.is_empty()
        && lacking.is_empty()
        && let Err(error) = report(&cluster.nodes.any, &manifest, args.wait.min(REPORT_PATIENCE)).await
    {
        remarks.push(format!("the backup is complete, but `mks status` may not show it: {}", one_line(&error)));
    }
    remarks.iter().for_each(|remark| output.remark(remark));
    let mut json = summary_json(&manifest.summary());
    json["resumed"] = is_resumed.into();
    json["has_users"] = manifest.users.is_some().into();
    json["records_read"] = progress.records_read.into();
    json["objects_sent"] = progress.objects_sent.into();
    json["remarks"] = remarks.into();
    json["lacking"] = lacking_json(&lacking);
    let state = match (lacking.is_empty(), is_resumed) {
        (false, _) => "is INCOMPLETE",
        (true, true) => "is resumed and complete",
        (true, false) => "is complete",
    };
    output.result(&json, |_| created_text(&manifest, state, &progress))?;
    if lacking.is_empty() {
        return Ok(());
    }
    let lacking = lacking.iter().map(ToString::to_string).collect::<Vec<_>>().join(", and ");
    let remedy = "The rest can be restored. Remove the cause, and create another backup";
    Err(Failure::Incomplete(format!("backup {} lacks {lacking}. {remedy}", manifest.name)))
}

fn report_segment(partitions_left: u32, progress: &Progress, output: &Output) -> Result<(), Failure> {
    let Progress { name, records_read, objects_sent, bytes_sent, .. } = progress;
    let json = json!({
        "name": name, "partitions_left": partitions_left, "records_read": records_read, "objects_sent": objects_sent,
        "bytes_sent": bytes_sent,
    });
    let state = match partitions_left {
        0 => "Another segment has finished the backup".to_owned(),
        left => {
            format!("The backup does not exist until other segments have read {}", counted(left.into(), "partition"))
        }
    };
    output.result(&json, |_| {
        format!("this segment of backup {name} is stored; sent {}. {state}", units::bytes(*bytes_sent))
    })
}

/// Creates the backup, shows its progress, and says why it waits.
async fn run(
    repository: &Repository,
    cluster: &ClusterSource,
    args: &CreateArgs,
    output: &Output,
) -> Result<Segmented, mks_backup::Error> {
    let bar = progress("partitions", Some(0));
    let (reasons, reason) = watch::channel(None);
    let shown = bar.clone();
    let on_progress = move |progress: &Progress| {
        shown.set_length(progress.partitions.into());
        shown.set_position(progress.partitions_done.into());
        shown.set_message(format!("{} sent, partitions", units::bytes(progress.bytes_sent)));
        reasons.send_replace(progress.waiting.clone());
    };
    let options = CreateOptions {
        name: args.name.clone(),
        keyspaces: args.keyspace.clone(),
        except: args.except.clone(),
        without_regions: args.without_region.clone(),
        id: None,
        bytes_per_second: args.rate.unwrap_or(0),
        patience: args.wait,
        schedule: None,
        progress: Some(Arc::new(on_progress)),
    };
    let mut creating = std::pin::pin!(async {
        match args.segment {
            Some(segment) => repository.create_segment(cluster, &options, segment).await,
            None => repository.create(cluster, &options).await.map(|created| Segmented::Created(created.into())),
        }
    });
    let mut said = None;
    let created = loop {
        if let Ok(created) = tokio::time::timeout(QUIET_WAIT, &mut creating).await {
            break created;
        }
        let waiting: Option<String> = reason.borrow().clone();
        if waiting != said
            && let Some(why) = &waiting
        {
            bar.suspend(|| output.remark(&format!("waiting: {why}")));
        }
        said = waiting;
    };
    bar.finish_and_clear();
    created
}

/// Says what the operator may expect in the backup, although it is not there.
fn omissions(manifest: &Manifest, is_encrypted: bool) -> impl Iterator<Item = String> {
    let why = if is_encrypted { "you lack the right `users`" } else { "it is not encrypted" };
    let users = manifest.users.is_none().then(|| format!("the backup has no users, because {why}"));
    let hints = (manifest.hints > 0).then(|| {
        format!("pending hints: {}. The backup may lack sloppy writes that exist only as hints", manifest.hints)
    });
    users.into_iter().chain(hints)
}

async fn report(client: &Client, manifest: &Manifest, patience: Duration) -> Result<(), Error> {
    let ask = |mut backup: Backup| {
        let completed = CompletedBackup { name: manifest.name.clone(), began_ms: manifest.began_ms };
        async move { backup.report(with_author(ReportRequest { backup: Some(completed), deletion: None })).await }
    };
    retry_transient(patience, async |_| client.backup(Retry::Read, ask).await).await.map(drop)
}

fn created_text(manifest: &Manifest, state: &str, progress: &Progress) -> String {
    let totals = manifest.totals();
    format!(
        "backup {} {state}: {} in {}, {}; sent {} in {}",
        manifest.name,
        units::keys(totals.living),
        counted(manifest.keyspaces.len() as u64, "keyspace"),
        units::bytes(totals.stored_bytes),
        units::bytes(progress.bytes_sent),
        counted(progress.objects_sent, "object"),
    )
}
