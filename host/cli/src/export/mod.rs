//! `mks export`: writes a keyspace as JSON or as a table, in a form that `mks import` reads back.
//!
//! Several segments are scanned concurrently. A checkpoint in `FILE.resume` records the scan token of each segment and
//! the matching length of the file. `--resume` truncates the file to that length and continues the scans.
//!
//! With `--from`, the keys come from a backup, and no cluster is needed.

mod format;
mod sink;

pub(crate) use format::{Format, may_hold_lines};

use crate::backup::{BackupItems, HEADING, TargetArgs};
use crate::data::args::ReadArgs;
use crate::data::filter_args::FilterArgs;
use crate::format::export_csv::Content;
use crate::format::states::keyspaces;
use crate::os::state_file;
use crate::rpc::admin::read_admin;
use crate::rpc::retry::retry_while_busy;
use crate::ui::failure::Failure;
use crate::ui::output::{Output, Stdout, progress};
use crate::ui::units;
use anyhow::{Context as _, anyhow, ensure};
use clap::Args;
use futures_util::stream::{self, FuturesUnordered, StreamExt as _};
use mks_backup::{LATEST, Manifest, Repository};
use mks_builtin::BUILTINS;
use mks_client::{Channel, Client, Scan};
use mks_format::filter::chooses_fields;
use mks_proto::context_text;
use mks_proto::v1::admin_client::AdminClient;
use mks_proto::v1::{Filter, Item, RingRequest, ScanRequest, Show};
use serde::{Deserialize, Serialize};
use serde_json::json;
use sink::Sink;
use std::ffi::OsString;
use std::fs::{File, OpenOptions};
use std::io::{BufWriter, Seek as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// The interval between checkpoints.
const SAVE_EVERY: Duration = Duration::from_secs(2);
/// How many objects of a backup are read at the same time.
const OBJECTS_AHEAD: usize = 4;

/// `mks export`
#[derive(Clone, Debug, Args)]
// Here, --region is the region of a backup's bucket.
#[command(mut_arg("read_region", |argument| argument.long("read-region")))]
pub(super) struct ExportArgs {
    /// File to write: .jsonl, .json, .csv or .tsv, each also with .gz; `-` is stdout
    #[arg(default_value = "-")]
    file: PathBuf,
    /// Keyspace
    #[arg(long, value_name = "NAME", default_value = "default")]
    keyspace: String,
    /// Whether the user has named the keyspace.
    #[arg(skip)]
    pub(super) has_keyspace: bool,
    /// Format of the file; the default follows from its name
    #[arg(long, value_enum)]
    format: Option<Format>,
    /// Parts of the keyspace that are read at the same time
    #[arg(long, default_value_t = 4, value_name = "COUNT")]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=64))]
    segments: u32,
    /// Of a data type, export the stored states, which can be imported
    #[arg(long)]
    states: bool,
    /// Of a data type, export the readable values. Only a data type that takes puts can import them
    #[arg(long, conflicts_with = "states")]
    values: bool,
    /// Continue an export that was interrupted, with the segments that it had
    #[arg(long)]
    resume: bool,
    #[command(flatten)]
    filter: FilterArgs,
    #[command(flatten)]
    read: ReadArgs,
    /// Read a backup instead of the cluster: a folder, s3://BUCKET/PREFIX, or with --config the name of a target
    #[arg(long = "from", value_name = "PLACE", help_heading = HEADING)]
    #[arg(conflicts_with_all = ["resume", "segments", "r", "node_confirms", "read_region", "deadline"])]
    #[arg(conflicts_with_all = ["where", "fields", "filter", "argument"])]
    place: Option<String>,
    /// Name of the backup
    #[arg(long, value_name = "NAME", default_value = LATEST, requires = "place", help_heading = HEADING)]
    backup: String,
    /// Export only this partition key of the backup, with all its sort keys; may be repeated
    #[arg(long, requires = "place", allow_hyphen_values = true, help_heading = HEADING)]
    key: Vec<OsString>,
    #[command(flatten)]
    target: TargetArgs,
}

/// The content of `FILE.resume`.
#[derive(Debug, Serialize, Deserialize)]
struct Checkpoint {
    keyspace: String,
    format: Format,
    #[serde(default)]
    is_gzip: bool,
    /// The data type whose states are exported. `None`: the export has values.
    #[serde(default)]
    data_type: Option<String>,
    /// The hash of the filter and its argument.
    #[serde(default)]
    filter: Option<String>,
    /// Whether the filter chooses some fields of each value.
    #[serde(default)]
    is_partial: bool,
    /// The length of the exported file at the checkpoint.
    bytes: u64,
    keys: u64,
    /// The scan token of each segment. `None`: the segment is complete.
    segments: Vec<Option<String>>,
}

impl Checkpoint {
    fn content(&self) -> Content<'_> {
        let values = if self.is_partial { Content::PartialValues } else { Content::Values };
        self.data_type.as_deref().map_or(values, Content::States)
    }
}

fn checkpoint_path(file: &Path) -> PathBuf {
    let mut name = file.as_os_str().to_owned();
    name.push(".resume");
    name.into()
}

/// The output of an export, and its progress.
struct ExportWriter {
    out: Sink,
    file: Option<File>,
    saved: Checkpoint,
}

impl ExportWriter {
    fn open(args: &ExportArgs, data_type: Option<String>) -> Result<Self, Failure> {
        let segments = vec![Some(String::new()); args.segments as usize];
        let format = Format::of(&args.file, args.format).map_err(Failure::Usage)?;
        let is_gzip = format::is_gzip(&args.file);
        let filter = args.filter.filter()?;
        let is_partial = filter.as_ref().is_some_and(chooses_fields);
        let filter = filter.map(|Filter { plugin, argument }| {
            blake3::hash(&[plugin.as_bytes(), b" ", &argument].concat()).to_string()
        });
        let new = Checkpoint {
            keyspace: args.keyspace.clone(),
            format,
            is_gzip,
            data_type,
            filter,
            is_partial,
            bytes: 0,
            keys: 0,
            segments,
        };
        if args.file.as_os_str() == "-" {
            if args.resume {
                return Err(Failure::Usage("--resume needs the file of the interrupted export".to_owned()));
            }
            return Ok(Self { out: Sink::new(BufWriter::new(Stdout::new()), false), file: None, saved: new });
        }
        let path = checkpoint_path(&args.file);
        let shown = args.file.display();
        let saved = if args.resume {
            let text = std::fs::read(&path).with_context(|| {
                format!(
                    "can't read {}, which records the progress of the export. Export again without --resume",
                    path.display()
                )
            })?;
            let saved: Checkpoint =
                serde_json::from_slice(&text).with_context(|| format!("{} is damaged", path.display()))?;
            let same = saved.keyspace == args.keyspace
                && Format::of(&args.file, args.format.or(Some(saved.format))) == Ok(saved.format)
                && saved.is_gzip == is_gzip
                && saved.filter == new.filter
                && (!args.states || saved.data_type.is_some() == new.data_type.is_some());
            let other = "the interrupted export had another keyspace, format, filter or --states. Continue it with the \
                         same options, or remove its file and export again";
            (same).then_some(saved).ok_or_else(|| Failure::Usage(other.to_owned()))?
        } else {
            new
        };
        let mut options = OpenOptions::new();
        let options = options.write(true).create_new(!args.resume).mode(0o600);
        let mut file = options.open(&args.file).with_context(|| match args.file.exists() {
            true if args.place.is_some() => format!("{shown} exists and was not changed. Choose another name"),
            true => format!("{shown} exists and was not changed. Choose another name, or continue with --resume"),
            false => format!("can't write {shown}"),
        })?;
        if file.metadata().map_err(anyhow::Error::from)?.len() < saved.bytes {
            return Err(anyhow!("{shown} is shorter than the export left it. Remove it, and export again").into());
        }
        file.set_len(saved.bytes).and_then(|()| file.seek(std::io::SeekFrom::End(0))).map_err(anyhow::Error::from)?;
        let handle = file.try_clone().map_err(anyhow::Error::from)?;
        Ok(Self { out: Sink::new(BufWriter::with_capacity(1 << 20, file), is_gzip), file: Some(handle), saved })
    }

    /// Flushes and fsyncs the output.
    fn sync(&mut self) -> anyhow::Result<()> {
        self.out.flush()?;
        let Some(file) = &self.file else { return Ok(()) };
        file.sync_data()?;
        self.saved.bytes = file.metadata()?.len();
        Ok(())
    }

    /// Syncs the output, and then writes a checkpoint.
    fn save(&mut self, args: &ExportArgs) -> anyhow::Result<()> {
        self.sync()?;
        if self.file.is_none() {
            return Ok(());
        }
        state_file::replace(&checkpoint_path(&args.file), &serde_json::to_vec(&self.saved)?)
    }

    fn write(&mut self, items: &[Item]) -> anyhow::Result<()> {
        for item in items {
            self.out.write(&self.saved.format.item(item, self.saved.content(), self.saved.keys == 0)?)?;
            self.saved.keys += 1;
        }
        Ok(())
    }
}

pub(super) async fn export(client: &Client, args: &ExportArgs, output: &Output) -> Result<(), Failure> {
    Format::of(&args.file, args.format).map_err(Failure::Usage)?;
    if let Some(place) = &args.place {
        return export_backup(place, args, output).await;
    }
    args.filter.check_shows_values(args.states, "--states")?;
    let (keyspaces, partitions) = tokio::join!(keyspaces(client, args.read.deadline), partitions(client, args));
    check_file_is_no_keyspace(args, keyspaces.iter().flatten().map(|keyspace| keyspace.name.as_str()))?;
    let data_type = keyspaces.map(|all| all.into_iter().find(|keyspace| keyspace.name == args.keyspace)?.data_type);
    // A segment has at least one partition.
    let args = &ExportArgs { segments: partitions.map_or(args.segments, |all| all.min(args.segments)), ..args.clone() };
    let known_type = data_type.as_ref().ok().cloned().flatten();
    check_form_is_chosen(args, known_type.as_deref())?;
    let mut target = ExportWriter::open(args, if args.states { data_type? } else { None })?;
    begin(&mut target, args, known_type.as_deref(), output)?;
    // Write no checkpoint after a failure, because the file may end in the middle of a scan response.
    if let Err(failure) = copy(client, args, &mut target).await {
        if target.file.is_some() && target.saved.keys == 0 {
            remove_files(args);
        } else if target.file.is_some() {
            output.remark(&format!(
                "{} keys are in {}. Continue with: mks export {} --keyspace {} --resume{}",
                target.saved.keys,
                args.file.display(),
                args.file.display(),
                args.keyspace,
                if target.saved.filter.is_some() { ", and the same filter" } else { "" }
            ));
        }
        return Err(failure);
    }
    finish(&mut target, args, output)
}

/// Refuses `mks export NAME` for the name of a keyspace. It would write the keyspace `default` to a file of that name.
fn check_file_is_no_keyspace<'a>(args: &ExportArgs, mut names: impl Iterator<Item = &'a str>) -> Result<(), Failure> {
    if args.has_keyspace || args.resume || args.file.as_os_str() == "-" {
        return Ok(());
    }
    let Some(name) = names.find(|name| args.file.as_os_str() == *name && *name != args.keyspace) else { return Ok(()) };
    Err(Failure::Usage(format!(
        "{name} is a keyspace, but this argument names the file. Nothing was written. To export that keyspace, use \
         `mks export {name}.jsonl --keyspace {name}`. For a file of that name, write ./{name}"
    )))
}

/// Refuses to guess between states and values, where only the states can bring a keyspace back.
fn check_form_is_chosen(args: &ExportArgs, data_type: Option<&str>) -> Result<(), Failure> {
    let is_chosen = args.states || args.values || args.resume;
    let Some(data_type) = data_type.filter(|data_type| !is_chosen && !has_documents(data_type)) else { return Ok(()) };
    Err(Failure::Usage(format!(
        "keyspace {:?} has the data type {data_type}. Nothing was written; add --states for a file that can be \
         imported, or --values for one that people can read",
        args.keyspace
    )))
}

/// Whether a built-in data type takes puts.
fn has_documents(data_type: &str) -> bool {
    BUILTINS.data_types.iter().any(|builtin| builtin.name == data_type && mks_sandbox::exports_documents(builtin.bytes))
}

/// Writes the first checkpoint and the header.
fn begin(target: &mut ExportWriter, args: &ExportArgs, data_type: Option<&str>, output: &Output) -> anyhow::Result<()> {
    if target.saved.is_partial {
        output.remark("this export has only some fields of each value, so it can't be used to restore the values");
    }
    if args.states && data_type.is_none() {
        output.remark("--states changes nothing, because the keyspace has no data type");
    }
    target.save(args)?;
    if target.saved.bytes == 0 {
        target.out.write(&target.saved.format.header(target.saved.content()))?;
    }
    Ok(())
}

/// Completes the output, removes its checkpoint, and prints a summary.
fn finish(target: &mut ExportWriter, args: &ExportArgs, output: &Output) -> Result<(), Failure> {
    // No checkpoint may include the footer, because a resumed export would write it again.
    target.out.write(target.saved.format.footer()).map_err(anyhow::Error::from)?;
    target.sync()?;
    if target.file.is_none() {
        return Ok(());
    }
    let path = checkpoint_path(&args.file);
    std::fs::remove_file(&path).with_context(|| format!("can't remove {}", path.display()))?;
    let summary = json!({ "keys": target.saved.keys, "bytes": target.saved.bytes, "file": args.file });
    output.result(&summary, |_| format!("{} exported to {}", units::keys(target.saved.keys), args.file.display()))
}

fn remove_files(args: &ExportArgs) {
    drop([&args.file, &checkpoint_path(&args.file)].map(std::fs::remove_file));
}

/// The number of partitions of the cluster. `None` if no node says it; the scan then reports why.
async fn partitions(client: &Client, args: &ExportArgs) -> Option<u32> {
    let ask = |mut admin: AdminClient<Channel>| async move { admin.ring(RingRequest::default()).await };
    let ring = read_admin(client, args.read.deadline, ask).await;
    Some(ring.ok()?.partitions).filter(|partitions| *partitions > 0)
}

async fn export_backup(place: &str, args: &ExportArgs, output: &Output) -> Result<(), Failure> {
    let repository = args.target.open(place).await?;
    let manifest = repository.manifest(&args.backup).await?;
    repository.while_reading(&manifest, export_manifest(&repository, &manifest, args, output)).await?
}

async fn export_manifest(
    repository: &Repository,
    manifest: &Manifest,
    args: &ExportArgs,
    output: &Output,
) -> Result<(), Failure> {
    check_file_is_no_keyspace(args, manifest.keyspaces.iter().map(|stored| stored.definition.name.as_str()))?;
    let keys = args.key.iter().map(|key| key.clone().into_encoded_bytes().into()).collect();
    let items = BackupItems::new(repository, manifest, &args.keyspace, keys, args.states)?;
    check_form_is_chosen(args, items.data_type().as_deref())?;
    let mut target = ExportWriter::open(args, if args.states { items.data_type() } else { None })?;
    begin(&mut target, args, items.data_type().as_deref(), output)?;
    let copied = copy_backup(&items, &mut target, output).await.and_then(|damaged| {
        let is_absent = !args.key.is_empty() && target.saved.keys == 0 && damaged == 0;
        if is_absent { Err(Failure::NotFound) } else { Ok(damaged) }
    });
    if copied.is_err() && target.file.is_some() {
        remove_files(args);
    }
    let damaged = copied?;
    finish(&mut target, args, output)?;
    if damaged > 0 {
        let objects = units::counted(damaged, "damaged object");
        return Err(anyhow!("the export lacks the keys of {objects}. Look for them in another backup").into());
    }
    Ok(())
}

/// Writes the items of a backup to `target`. Goes on after damaged objects, and returns their number.
async fn copy_backup(items: &BackupItems<'_>, target: &mut ExportWriter, output: &Output) -> Result<u64, Failure> {
    let pieces = items.pieces();
    let mut damaged = 0;
    let bar = progress("objects", Some(pieces.len() as u64));
    let mut reads = stream::iter(&pieces).map(|piece| items.read(piece)).buffered(OBJECTS_AHEAD);
    while let Some(read) = reads.next().await {
        match read {
            Ok(items) => target.write(&items)?,
            Err(Failure::Repository(error)) if error.is_of_one_file() => {
                bar.suspend(|| output.remark(&error.to_string()));
                damaged += 1;
            }
            Err(failure) => return Err(failure),
        }
        bar.inc(1);
    }
    bar.finish_and_clear();
    Ok(damaged)
}

/// Scans all incomplete segments, and writes their items to `target`.
async fn copy(client: &Client, args: &ExportArgs, target: &mut ExportWriter) -> Result<(), Failure> {
    let filter = args.filter.filter()?;
    let count = target.saved.segments.len() as u32;
    let bar = progress("partitions", Some(0));
    let show = if target.saved.data_type.is_some() { Show::States } else { Show::Values }.into();
    let mut left = vec![None; count as usize];
    let mut parts = FuturesUnordered::new();
    for (segment, token) in target.saved.segments.iter().enumerate() {
        let Some(token) = token else { continue };
        let next = context_text::from_text(token.as_bytes()).map_err(|_| anyhow!("a saved token is damaged"))?;
        let keyspace = args.keyspace.clone();
        let options = Some(args.read.options());
        let request = ScanRequest {
            keyspace,
            show,
            segment: segment as u32,
            segments: count,
            next,
            options,
            filter: filter.clone(),
            ..ScanRequest::default()
        };
        parts.push(next_page(segment, client.scan(request), args.read.deadline));
    }
    let mut saved_at = Instant::now();
    while let Some(SegmentPage { segment, scan, answer }) = parts.next().await {
        let Some(answer) = answer? else {
            target.saved.segments[segment] = None;
            continue;
        };
        target.write(&answer.items)?;
        left[segment] = Some(answer.partitions_left);
        let done = answer.next.is_empty();
        target.saved.segments[segment] = (!done).then(|| context_text::to_text(&answer.next));
        // A segment that has not responded yet counts with all its partitions left.
        let total = u64::from(answer.partitions) * u64::from(count);
        let open: u64 = left.iter().map(|left| u64::from(left.unwrap_or(answer.partitions))).sum();
        bar.set_length(total);
        bar.set_position(total.saturating_sub(open));
        if !done {
            parts.push(next_page(segment, scan, args.read.deadline));
        }
        if saved_at.elapsed() >= SAVE_EVERY {
            target.save(args)?;
            saved_at = Instant::now();
        }
    }
    bar.finish_and_clear();
    ensure_all_read(&target.saved)?;
    Ok(())
}

fn ensure_all_read(saved: &Checkpoint) -> anyhow::Result<()> {
    ensure!(saved.segments.iter().all(Option::is_none), "the export ended early; continue with --resume");
    Ok(())
}

/// The next answer of the scan of one segment.
struct SegmentPage {
    segment: usize,
    scan: Scan,
    answer: Result<Option<mks_proto::v1::ScanResponse>, mks_client::Error>,
}

async fn next_page(segment: usize, mut scan: Scan, deadline: Option<Duration>) -> SegmentPage {
    let answer = retry_while_busy(deadline, async || scan.next().await).await;
    SegmentPage { segment, scan, answer }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;
    use flate2::read::MultiGzDecoder;

    fn parsed(file: &Path, flags: &[&str]) -> ExportArgs {
        #[derive(Parser)]
        struct Flags {
            #[command(flatten)]
            args: ExportArgs,
        }
        Flags::parse_from([&["export", file.to_str().unwrap()], flags].concat()).args
    }

    #[test]
    fn a_compressed_array_is_resumed_from_any_checkpoint() {
        let output = Output::new(false);
        let items = ["a", "b"].map(|key| Item { partition_key: key.into(), ..Item::default() });
        for saved in 0..=items.len() {
            let folder = tempfile::tempdir().unwrap();
            let file = folder.path().join("keys.json.gz");
            let args = parsed(&file, &[]);
            let mut target = ExportWriter::open(&args, None).unwrap();
            begin(&mut target, &args, None, &output).unwrap();
            for item in items[..saved].chunks(1) {
                target.write(item).unwrap();
                target.save(&args).unwrap();
            }
            target.write(&items[saved..]).unwrap();
            drop(target);

            assert!(ExportWriter::open(&parsed(&file, &["--resume", "--states"]), Some("max".into())).is_err());
            let args = parsed(&file, &["--resume"]);
            let mut target = ExportWriter::open(&args, None).unwrap();
            begin(&mut target, &args, None, &output).unwrap();
            target.write(&items[saved..]).unwrap();
            finish(&mut target, &args, &output).unwrap();
            let text = std::io::read_to_string(MultiGzDecoder::new(File::open(&file).unwrap())).unwrap();
            assert_eq!(text, "[\n{\"key\":\"a\"},\n{\"key\":\"b\"}\n]\n");
        }
    }
}
