//! `mks ring`: shows the owners of each partition, and the scatter width of the replicas.

use crate::ui::failure::Failure;
use crate::ui::output::{Output, table};
use bytes::Bytes;
use clap::Args;
use mks_client::{Channel, Client, Retry};
use mks_proto::v1::admin_client::AdminClient;
use mks_proto::v1::{Key, RingRequest, RingResponse};
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};

type Admin = AdminClient<Channel>;
/// The region of each member that has one.
type RegionNames = BTreeMap<u64, String>;

/// `mks ring`
#[derive(Clone, Debug, Args)]
pub(crate) struct RingArgs {
    /// Show only the partition and the owners of this key
    key: Option<String>,
    /// Keyspace of the key
    #[arg(long, value_name = "NAME", default_value = "default", requires = "key")]
    keyspace: String,
}

pub(crate) async fn run(client: &Client, args: &RingArgs, output: &Output) -> Result<(), Failure> {
    let key = args.key.as_ref().map(|key| Key {
        keyspace: args.keyspace.clone(),
        partition_key: Bytes::copy_from_slice(key.as_bytes()),
        sort_key: Bytes::new(),
    });
    let ask = |mut admin: Admin| {
        let request = RingRequest { key: key.clone() };
        async move { admin.ring(request).await }
    };
    let ring = client.admin(Retry::Read, ask).await?;
    let ranges = ring.ranges.iter();
    let scatter = Scatter::of(&ring);
    let mut json = json!({
        "epoch": ring.epoch, "partitions": ring.partitions, "partition": ring.partition, "change": ring.change,
        "owner_sets": scatter.sets, "partners_min": scatter.least, "partners_max": scatter.most,
        "ranges": ranges.map(|r| json!({
            "first": r.first, "last": r.last, "owners": r.owners, "next": r.next, "cut_over": r.cut_over,
        })).collect::<Vec<_>>(),
    });
    let mut regions = RegionNames::new();
    if ring.region_copies > 0 {
        regions.extend(client.members().await?.into_iter().map(|member| (member.node, member.region)));
        regions.retain(|_, name| !name.is_empty());
        json["region_copies"] = ring.region_copies.into();
        json["regions"] = json!(regions);
    }
    output.result(&json, |_| ring_text(&ring, &regions, args.key.as_deref()))
}

/// Lists owners in their order. Those of one region follow its name.
fn owners_text(owners: &[u64], regions: &RegionNames) -> String {
    let group = |nodes: &[u64]| {
        let name = regions.get(&nodes[0]).map(|name| format!("{name}: ")).unwrap_or_default();
        name + &nodes.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
    };
    owners.chunk_by(|left, right| regions.get(left) == regions.get(right)).map(group).collect::<Vec<_>>().join("; ")
}

fn ring_text(ring: &RingResponse, regions: &RegionNames, key: Option<&str>) -> String {
    let owners = |owners: &[u64]| owners_text(owners, regions);
    if let (Some(key), Some(partition)) = (key, ring.partition) {
        let range = ring.ranges.first().cloned().unwrap_or_default();
        let of_key = owners(&range.owners);
        let epoch = ring.epoch;
        let partitions = ring.partitions;
        let next = match (range.next.is_empty(), range.cut_over) {
            (true, _) => String::new(),
            (false, false) => format!(", moving to {}", owners(&range.next)),
            (false, true) => format!(", moving to {}, which already answer reads", owners(&range.next)),
        };
        return format!("{key}: partition {partition} of {partitions}, owners {of_key}{next} (epoch {epoch})");
    }
    if ring.ranges.is_empty() {
        return "the cluster is forming: no partition has an owner yet".to_owned();
    }
    let mut rows = table(if ring.change.is_some() {
        &["partitions", "owners", "next owners", "reads go to"][..]
    } else {
        &["partitions", "owners"]
    });
    for range in &ring.ranges {
        let partitions = if range.first == range.last {
            range.first.to_string()
        } else {
            format!("{} to {}", range.first, range.last)
        };
        let mut row = vec![partitions, owners(&range.owners)];
        if ring.change.is_some() {
            let read = if range.cut_over { "the next owners" } else { "the owners" };
            row.extend([owners(&range.next), read.to_owned()]);
        }
        rows.add_row(row);
    }
    let change = ring.change.map_or_else(String::new, |id| format!(", change {id} is in progress"));
    let scope = if ring.region_copies > 0 { "within regions, " } else { "" };
    format!("epoch {}, {} partitions{change}\n{rows}\n{scope}{}", ring.epoch, ring.partitions, Scatter::of(ring).text())
}

/// The copysets and the scatter width of a ring, assuming [`Scatter::COPIES`] replicas of each key in each region.
/// Each copyset lies within one region.
#[derive(Debug, PartialEq, Eq)]
struct Scatter {
    /// The number of distinct replica sets (copysets). Losing all nodes of one set loses the copies of some
    /// partitions in their region.
    sets: usize,
    /// The minimum and maximum number of other nodes that a node shares data with.
    least: usize,
    most: usize,
}

impl Scatter {
    const COPIES: usize = 3;

    fn of(ring: &RingResponse) -> Self {
        let places = if ring.region_copies > 0 { ring.region_copies as usize } else { usize::MAX };
        let rows = ring.ranges.iter().flat_map(|range| range.owners.chunks(places));
        let sets: BTreeSet<BTreeSet<u64>> = rows.map(|row| row.iter().take(Self::COPIES).copied().collect()).collect();
        let mut shared: BTreeMap<u64, BTreeSet<u64>> = BTreeMap::new();
        for set in &sets {
            for node in set {
                shared.entry(*node).or_default().extend(set.iter().filter(|other| *other != node));
            }
        }
        let partners = || shared.values().map(BTreeSet::len);
        Self { sets: sets.len(), least: partners().min().unwrap_or(0), most: partners().max().unwrap_or(0) }
    }

    fn text(&self) -> String {
        let Self { sets, least, most } = self;
        let partners = if least == most { most.to_string() } else { format!("{least} to {most}") };
        format!(
            "the data is replicated on {sets} different sets of nodes; each node shares its data with {partners} \
             others"
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mks_proto::v1::RingRange;

    #[test]
    fn owners_are_grouped_by_region() {
        let regions = [(1, "eu"), (2, "eu"), (4, "us")].map(|(node, name)| (node, name.to_owned())).into();
        assert_eq!(owners_text(&[2, 1, 4], &regions), "eu: 2, 1; us: 4");
    }

    #[test]
    fn the_ring_is_shown_by_range_and_for_one_key() {
        let ring_text = |ring: &RingResponse, key| ring_text(ring, &RegionNames::new(), key);
        let range = RingRange { first: 3, last: 5, owners: vec![1, 2], ..RingRange::default() };
        let ring = RingResponse { epoch: 7, partitions: 256, ranges: vec![range], ..RingResponse::default() };
        assert!(ring_text(&ring, None).contains("3 to 5"));
        let mut of_key = RingResponse { partition: Some(4), ..ring };
        assert_eq!(ring_text(&of_key, Some("k")), "k: partition 4 of 256, owners 1, 2 (epoch 7)");
        (of_key.change, of_key.ranges[0].next) = (Some(3), vec![2, 4]);
        assert!(ring_text(&of_key, Some("k")).contains("owners 1, 2, moving to 2, 4 (epoch 7)"));
        let text = ring_text(&of_key, None);
        assert!(text.contains("change 3") && text.contains("2, 4") && text.contains("the owners"), "{text}");
        assert!(ring_text(&RingResponse::default(), None).contains("forming"));
    }

    #[test]
    fn the_ring_reports_copysets_and_scatter_width() {
        let range = |owners: &[u64]| RingRange { owners: owners.to_vec(), ..RingRange::default() };
        // Only the first three owners have copies; their order does not matter.
        let ranges = vec![range(&[1, 2, 3, 4]), range(&[3, 2, 1, 5]), range(&[1, 2, 4, 3])];
        let scatter = Scatter::of(&RingResponse { ranges, ..RingResponse::default() });
        assert_eq!(scatter, Scatter { sets: 2, least: 2, most: 3 });
        assert!(scatter.text().ends_with("2 different sets of nodes; each node shares its data with 2 to 3 others"));
    }

    #[test]
    fn the_copysets_of_all_regions_count() {
        let range = |owners: [u64; 4]| RingRange { owners: owners.to_vec(), ..RingRange::default() };
        let ranges = [[1, 2, 4, 5], [2, 1, 4, 6]].map(range).to_vec();
        let scatter = Scatter::of(&RingResponse { ranges, region_copies: 2, ..RingResponse::default() });
        assert_eq!(scatter, Scatter { sets: 3, least: 1, most: 2 });
    }
}
