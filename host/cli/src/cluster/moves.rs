//! `mks moves`: shows the progress of rebalancing. Also lets other commands wait until a rebalancing has completed.

pub(super) mod outcome;

use crate::ui::failure::Failure;
use crate::ui::output::{Output, progress, table};
use crate::ui::units;
use clap::Args;
use futures_util::future::join_all;
use mks_client::{Channel, Client, Retry, connect};
use mks_proto::v1::admin_client::AdminClient;
use mks_proto::v1::wish::Wish;
use mks_proto::v1::{
    ListRegionsRequest, ListRegionsResponse, MoveWay, MovesRequest, MovesResponse, PartitionMove, Standing,
};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::io::IsTerminal as _;
use std::time::{Duration, Instant};

/// Time between two queries. Rates are averages over this time.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How long one node may take to answer.
const ANSWER_WAIT: Duration = Duration::from_secs(3);
/// The maximum number of partitions in the table. Partitions in progress come first.
const SHOWN_MAX: usize = 40;
/// State of a partition that a previous owner still stores, in case the change is reverted. Nothing waits for it.
const KEPT: &str = "kept";
/// A change without progress for this time reports what it waits for.
const STALLED: Duration = Duration::from_secs(10);

type Admin = AdminClient<Channel>;

/// `mks moves`
#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct MovesArgs {
    /// Refresh every second until nothing moves
    #[arg(long)]
    watch: bool,
    /// Wait until all changes submitted so far have completed, with a progress bar
    #[arg(long, conflicts_with = "watch")]
    wait: bool,
}

pub(crate) async fn moves(client: &Client, args: &MovesArgs, output: &Output) -> Result<(), Failure> {
    if args.wait {
        let ask = |mut admin: Admin| async move { admin.moves(MovesRequest {}).await };
        let MovesResponse { epoch, asked, leaving, keyspaces, rebuilds, .. } = client.admin(Retry::Read, ask).await?;
        let rebuilt = rebuilds.iter().map(|rebuild| rebuild.node).collect();
        let until = AwaitedChanges { epoch, asked, leaving, keyspaces, rebuilt, ..AwaitedChanges::default() };
        wait(&with_staying_members(client, &until.leaving).await?, &until, output).await?;
        return output.result(&json!({ "asked": asked, "done": true }), |_| "done: all moves have ended".to_owned());
    }
    let mut before = snapshot(client).await?;
    // A rate needs two snapshots. If nothing moves, one is enough.
    if before.is_over() {
        return output.result(&before.json(None), |_| before.text(None));
    }
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let now = snapshot(client).await?;
        let clear = args.watch && !output.is_json() && std::io::stdout().is_terminal();
        output.result(&now.json(Some(&before)), |_| {
            let text = now.text(Some(&before));
            if clear { format!("\x1b[H\x1b[2J{text}") } else { text }
        })?;
        if !args.watch || now.is_over() {
            return Ok(());
        }
        before = now;
    }
}

/// The `Moves` responses of all nodes at about the same time.
#[derive(Debug)]
struct MovesSnapshot {
    at: Instant,
    /// The response of the node with the latest epoch.
    latest: MovesResponse,
    /// The moves of each node.
    moves: Vec<(u64, PartitionMove)>,
    /// Nodes that did not answer, and why.
    silent: Vec<(u64, String)>,
}

/// Queries all members that are not dead. Members that do not respond are listed in the snapshot.
///
/// # Errors
/// Fails if no node responds.
async fn snapshot(client: &Client) -> Result<MovesSnapshot, Failure> {
    let members = client.members().await?;
    let alive = members.iter().filter(|member| member.standing() != Standing::Dead);
    let answers = join_all(alive.map(async |member| (member.node, ask(client, &member.client_address).await))).await;
    let ask_any = |mut admin: Admin| async move { admin.moves(MovesRequest {}).await };
    let mut latest = client.admin(Retry::Read, ask_any).await?;
    let mut moves = Vec::new();
    let mut silent = Vec::new();
    for (node, answer) in answers {
        match answer {
            Ok(mut answer) => {
                moves.extend(std::mem::take(&mut answer.moves).into_iter().map(|one| (node, one)));
                if answer.epoch > latest.epoch {
                    latest = answer;
                }
            }
            Err(reason) => silent.push((node, reason)),
        }
    }
    Ok(MovesSnapshot { at: Instant::now(), latest, moves, silent })
}

async fn ask(client: &Client, address: &str) -> Result<MovesResponse, String> {
    let answer = async {
        let channel = connect(address, client.credentials()).await?;
        let answer = AdminClient::new(channel).moves(MovesRequest {}).await;
        answer.map(tonic::Response::into_inner).map_err(|status| status.message().to_owned())
    };
    let silence = || format!("{address} did not answer within {} s", ANSWER_WAIT.as_secs());
    tokio::time::timeout(ANSWER_WAIT, answer).await.unwrap_or_else(|_| Err(silence()))
}

impl MovesSnapshot {
    fn is_over(&self) -> bool {
        let MovesResponse { asked, settled, change, leaving, keyspaces, .. } = &self.latest;
        let done = settled >= asked && change.is_none() && leaving.is_empty() && keyspaces.is_empty();
        done && self.latest.rebuilds.is_empty() && self.moves.iter().all(|(_, one)| one.state == KEPT)
    }

    /// For each node, the number of partitions that it still stores but no longer owns.
    fn unowned_partitions(&self) -> BTreeMap<u64, usize> {
        let mut kept = BTreeMap::new();
        let nodes = self.moves.iter().filter(|(_, one)| one.state == KEPT).map(|(node, _)| *node);
        nodes.for_each(|node| *kept.entry(node).or_default() += 1);
        kept
    }

    /// Estimates the milliseconds until the last partition is cut over, at the average rate so far.
    fn eta_ms(&self) -> Option<u64> {
        let change = self.latest.change.as_ref()?;
        let done = u64::from(change.left_then.checked_sub(change.left).filter(|done| *done > 0)?);
        Some(change.known_ms.saturating_mul(u64::from(change.left)) / done)
    }

    /// The bytes per second of each move that is also in the snapshot `before`.
    fn rates(&self, before: Option<&Self>) -> BTreeMap<(u64, u32, i32), u64> {
        let Some(before) = before else { return BTreeMap::new() };
        let key = |node: u64, one: &PartitionMove| (node, one.partition, one.way);
        let known: BTreeMap<_, _> = before.moves.iter().map(|(node, one)| (key(*node, one), one.bytes)).collect();
        let ms = u64::try_from((self.at - before.at).as_millis()).unwrap_or(u64::MAX).max(1);
        let rate = |(node, one): &(u64, PartitionMove)| {
            let moved = one.bytes.saturating_sub(*known.get(&key(*node, one))?);
            Some((key(*node, one), moved.saturating_mul(1_000) / ms))
        };
        self.moves.iter().filter_map(rate).collect()
    }

    fn json(&self, before: Option<&Self>) -> Value {
        let rates = self.rates(before);
        let MovesResponse { epoch, asked, settled, change, leaving, waits, keyspaces, .. } = &self.latest;
        json!({
            "epoch": epoch, "asked": asked, "settled": settled, "leaving": leaving, "waits": waits,
            "keyspaces": keyspaces,
            "rebuilds": self.latest.rebuilds.iter().map(|one| json!({
                "node": one.node, "state": one.state, "partitions": one.partitions, "left": one.left,
            })).collect::<Vec<_>>(),
            "over": self.is_over(),
            "change": change.as_ref().map(|change| json!({
                "id": change.id, "began": change.began, "partitions": change.partitions, "left": change.left,
                "closing": change.closing, "eta_ms": self.eta_ms(),
            })),
            "bytes_per_second": rates.values().sum::<u64>(),
            "moves": self.moves.iter().map(|(node, one)| json!({
                "node": node, "partition": one.partition, "way": direction(one), "state": one.state,
                "peer": (one.peer != 0).then_some(one.peer), "compared": one.compared, "needed": one.needed,
                "records": one.records, "bytes": one.bytes,
                "bytes_per_second": rates.get(&(*node, one.partition, one.way)),
                "error": (!one.error.is_empty()).then_some(&one.error),
            })).collect::<Vec<_>>(),
            "silent": self.silent.iter().map(|(node, why)| json!({ "node": node, "why": why })).collect::<Vec<_>>(),
        })
    }

    fn text(&self, before: Option<&Self>) -> String {
        // Writing to a String can't fail.
        let mut text = String::new();
        let rates = self.rates(before);
        match &self.latest.change {
            Some(change) => {
                let eta = self.eta_ms().map_or_else(String::new, |ms| format!(", about {} left", units::span(ms)));
                let rate = units::bytes(rates.values().sum());
                let id = change.id;
                let done = change.partitions - change.left;
                let all = change.partitions;
                let _ = writeln!(text, "change {id}: {done} of {all} partitions have moved, {rate}/s{eta}");
            }
            None if self.is_over() => text += "nothing moves\n",
            None => text += "no partition changes owners at the moment\n",
        }
        for wait in &self.latest.waits {
            let _ = writeln!(text, "- {wait}");
        }
        for (node, why) in &self.silent {
            let _ = writeln!(text, "- node {node} can't be queried: {why}");
        }
        for (node, count) in self.unowned_partitions() {
            let _ = writeln!(
                text,
                "- node {node} still stores {count} partitions that it handed over, and deletes them later \
                 (limits.move_keep_ms)"
            );
        }
        let mut shown: Vec<_> = self.moves.iter().filter(|(_, one)| one.state != KEPT).collect();
        if shown.is_empty() {
            text.truncate(text.trim_end().len());
            return text;
        }
        shown.sort_by_key(|(node, one)| (one.state == "waiting" && one.error.is_empty(), *node, one.partition));
        let header =
            ["node", "partition", "way", "state", "compared with", "records", "bytes", "per second", "last error"];
        let mut rows = table(&header);
        for (node, one) in shown.iter().take(SHOWN_MAX) {
            let rate = rates.get(&(*node, one.partition, one.way));
            let peer = if one.peer == 0 { String::new() } else { format!(" with node {}", one.peer) };
            rows.add_row([
                node.to_string(),
                one.partition.to_string(),
                direction(one).to_owned(),
                format!("{}{peer}", one.state),
                format!("{} of {} owners", one.compared, one.needed),
                one.records.to_string(),
                units::bytes(one.bytes),
                rate.map_or_else(String::new, |rate| units::bytes(*rate)),
                one.error.clone(),
            ]);
        }
        let _ = write!(text, "{rows}");
        if shown.len() > SHOWN_MAX {
            let _ = write!(text, "\nand {} more; --json shows all", shown.len() - SHOWN_MAX);
        }
        text
    }
}

fn direction(one: &PartitionMove) -> &'static str {
    match one.way() {
        MoveWay::In => "in",
        MoveWay::Out => "out",
        MoveWay::Unspecified => "unknown",
    }
}

/// The changes that [`wait`] waits for.
#[derive(Clone, Debug, Default)]
pub(crate) struct AwaitedChanges {
    /// The epoch in which the change was submitted.
    pub(crate) epoch: u64,
    /// Number of membership requests that must have been applied.
    pub(super) asked: u64,
    /// The changes of members that must still hold at the end.
    pub(super) wishes: Vec<Wish>,
    /// Nodes that must have left.
    pub(super) leaving: Vec<u64>,
    /// Keyspaces that must have their new number of copies.
    pub(super) keyspaces: Vec<String>,
    /// Whether all keyspaces must have it, because N can follow a change of the members.
    pub(super) all_keyspaces: bool,
    /// Nodes whose rebuild must have ended.
    pub(super) rebuilt: Vec<u64>,
    /// A region that must be gone. Its removal takes several changes.
    pub(super) region: Option<String>,
}

/// A client that also asks the members that stay. The node that gets a request may be among the `leaving` ones.
pub(super) async fn with_staying_members(client: &Client, leaving: &[u64]) -> Result<Client, Failure> {
    let others = client.members().await?.into_iter().filter(|member| !leaving.contains(&member.node));
    let mut addresses = client.addresses().to_vec();
    addresses.extend(others.map(|member| member.client_address));
    let mut known = BTreeSet::new();
    addresses.retain(|address| known.insert(address.clone()));
    Ok(client.at(&addresses)?)
}

pub(super) async fn list_regions(client: &Client) -> Result<ListRegionsResponse, Failure> {
    let ask = |mut admin: Admin| async move { admin.list_regions(ListRegionsRequest {}).await };
    Ok(client.admin(Retry::Read, ask).await?)
}

/// Waits for a change that the cluster has accepted, and fails if a later change has cancelled a part of it.
pub(super) async fn wait_for_submitted(
    client: &Client,
    until: &AwaitedChanges,
    output: &Output,
) -> Result<(), Failure> {
    let differences = async {
        let client = &with_staying_members(client, &until.leaving).await?;
        let before = if until.all_keyspaces { outcome::list_keyspaces(client).await? } else { Vec::new() };
        wait(client, until, output).await?;
        let mut differences = outcome::unmet_wishes(&until.wishes, &client.members().await?);
        differences.extend(outcome::cancelled_rises(&before, &outcome::list_keyspaces(client).await?));
        Ok::<_, Failure>(differences)
    };
    let state = "Only --wait has failed: the change was accepted, and continues. See `mks moves`";
    let differences = differences.await.map_err(|cause| Failure::Interrupted(Box::new(cause), state.to_owned()))?;
    if differences.is_empty() { Ok(()) } else { Err(outcome::overtaken(&differences)) }
}

/// Waits until the changes have completed, with a progress bar.
///
/// # Errors
/// When no node answers. The changes continue.
async fn wait(client: &Client, until: &AwaitedChanges, output: &Output) -> Result<(), Failure> {
    let bar = progress("moving", Some(0));
    let mut last = (Instant::now(), None);
    let mut said: Vec<String> = Vec::new();
    loop {
        let ask = |mut admin: Admin| async move { admin.moves(MovesRequest {}).await };
        let now = client.admin(Retry::Read, ask).await?;
        if until.is_fulfilled(&now) && until.is_region_gone(client).await? {
            bar.finish_and_clear();
            return Ok(());
        }
        if let Some(change) = &now.change {
            bar.set_length(change.partitions.into());
            bar.set_position((change.partitions - change.left).into());
        } else if let Some(rebuild) = now.rebuilds.first() {
            bar.set_length(rebuild.partitions.into());
            bar.set_position((rebuild.partitions - rebuild.left).into());
        }
        let step = now.change.as_ref().map(|change| (change.id, change.left, change.closing));
        if last.1 != Some(step) {
            last = (Instant::now(), Some(step));
        } else if last.0.elapsed() >= STALLED && said != now.waits {
            bar.suspend(|| now.waits.iter().for_each(|wait| output.remark(wait)));
            said = now.waits;
        }
        tokio::time::sleep(POLL_INTERVAL / 4).await;
    }
}

impl AwaitedChanges {
    async fn is_region_gone(&self, client: &Client) -> Result<bool, Failure> {
        let Some(name) = &self.region else { return Ok(true) };
        Ok(list_regions(client).await?.regions.iter().all(|region| region.name != *name))
    }

    /// Whether the changes have completed. Also checks the epoch, because a lagging node may not have seen them yet.
    fn is_fulfilled(&self, now: &MovesResponse) -> bool {
        let left = !now.leaving.iter().any(|node| self.leaving.contains(node));
        let made = !now.keyspaces.iter().any(|name| self.all_keyspaces || self.keyspaces.contains(name));
        let is_rebuilt = !now.rebuilds.iter().any(|rebuild| self.rebuilt.contains(&rebuild.node));
        now.epoch >= self.epoch && now.settled >= self.asked && now.change.is_none() && left && made && is_rebuilt
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mks_proto::v1::TableChange;

    fn one(partition: u32, state: &str, bytes: u64, error: &str) -> (u64, PartitionMove) {
        let way = MoveWay::In.into();
        let (state, error) = (state.to_owned(), error.to_owned());
        (4, PartitionMove { partition, way, state, bytes, error, needed: 2, ..PartitionMove::default() })
    }

    fn seen(at: Instant, left: u32, moves: Vec<(u64, PartitionMove)>) -> MovesSnapshot {
        let change =
            TableChange { id: 3, partitions: 192, left, left_then: 192, known_ms: 10_000, ..Default::default() };
        let waits = vec!["change 3: still to be fetched by n4".to_owned()];
        let latest = MovesResponse { asked: 1, settled: 1, change: Some(change), waits, ..Default::default() };
        MovesSnapshot { at, latest, moves, silent: vec![(2, "connection refused".to_owned())] }
    }

    #[test]
    fn moves_show_the_rate_the_remaining_time_and_the_last_error() {
        let begin = Instant::now();
        let before = seen(begin, 192, vec![one(7, "comparing", 1 << 20, "")]);
        let moves = vec![one(7, "comparing", 5 << 20, "n2 can't be reached"), one(8, "waiting", 0, "")];
        let now = seen(begin + Duration::from_secs(2), 96, moves);
        let json = now.json(Some(&before));
        assert_eq!((&json["bytes_per_second"], &json["change"]["eta_ms"]), (&json!(2 << 20), &json!(10_000)));
        assert_eq!(json["moves"][1]["bytes_per_second"], Value::Null, "the move is not in the earlier snapshot");
        let text = now.text(Some(&before));
        for part in ["96 of 192", "2.0 MiB/s", "10.0 s left", "n2 can't be reached", "fetched by n4", "node 2 can't be"]
        {
            assert!(text.contains(part), "{part}: {text}");
        }
        assert!(!now.is_over());
    }

    #[test]
    fn waiting_partitions_beyond_the_table_limit_are_only_counted() {
        let mut moves: Vec<_> = (0..60).map(|partition| one(partition, "waiting", 0, "")).collect();
        moves.push(one(99, "flushing", 1, ""));
        let text = seen(Instant::now(), 61, moves).text(None);
        assert!(text.contains("flushing") && text.contains("and 21 more"), "{text}");
    }

    #[test]
    fn kept_partitions_are_counted_but_not_waited_for() {
        let mut now = seen(Instant::now(), 0, vec![one(7, "kept", 1, ""), one(8, "kept", 1, "")]);
        (now.latest.change, now.latest.waits) = (None, Vec::new());
        assert!(now.is_over());
        let text = now.text(None);
        assert!(
            text.starts_with("nothing moves\n")
                && text.contains("node 4 still stores 2 partitions")
                && text.ends_with("deletes them later (limits.move_keep_ms)"),
            "{text}"
        );
        now.moves.push(one(9, "dropping", 1, ""));
        assert!(!now.is_over() && now.text(None).contains("dropping"));
    }

    #[test]
    fn a_change_is_complete_when_rebalancing_ends_and_leavers_have_left() {
        let mut now = seen(Instant::now(), 0, Vec::new()).latest;
        let asked = |asked| AwaitedChanges { asked, ..AwaitedChanges::default() };
        assert!(!asked(1).is_fulfilled(&now), "a change is under way");
        now.change = None;
        assert!(asked(1).is_fulfilled(&now));
        assert!(!asked(2).is_fulfilled(&now), "this node has not seen the request");
        now.leaving = vec![5];
        let left = |node| AwaitedChanges { leaving: vec![node], ..asked(1) };
        assert!(!left(5).is_fulfilled(&now) && left(4).is_fulfilled(&now));
        (now.epoch, now.keyspaces) = (7, vec!["carts".to_owned()]);
        let made = |epoch, name: &str| AwaitedChanges { epoch, keyspaces: vec![name.to_owned()], ..asked(1) };
        assert!(!made(7, "carts").is_fulfilled(&now) && made(7, "other").is_fulfilled(&now));
        assert!(!AwaitedChanges { all_keyspaces: true, ..asked(1) }.is_fulfilled(&now), "N follows the ring");
        assert!(!made(8, "other").is_fulfilled(&now), "this node has not reached the epoch");
    }
}
