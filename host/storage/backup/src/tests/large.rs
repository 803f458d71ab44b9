//! Tests of what large backups need: sections of buckets, pages of manifests, and segments.

use super::cluster::{Cluster, ORDERS, SMALL, named, noise};
use super::stores::{assert_is_tidy, failure, in_memory};
use crate::create::chunker::ObjectSizes;
use crate::error::Result;
use crate::{CreateOptions, ErrorKind, Repository, Segment, Segmented};
use mks_logic::protocol::pack::{Pack, PackWant};

/// Even a small backup then has several pages and claims.
const PAGED: ObjectSizes = ObjectSizes { target: 512, named_max: 8, ..SMALL };

fn draw(seed: &str, below: usize) -> usize {
    noise(seed, 4).into_iter().fold(0, |number, byte| number << 8 | usize::from(byte)) % below
}

async fn segment(repository: &Repository, cluster: &Cluster, segment: &str) -> Result<Segmented> {
    repository.create_segment_with(cluster, &named("all"), segment.parse().unwrap(), PAGED).await
}

#[tokio::test]
async fn a_backup_of_a_huge_bucket_stores_little_more_than_its_changes() {
    let (repository, cluster) = (in_memory(), Cluster::new(1, 0));
    let sizes = ObjectSizes { target: 128 << 10, max: 512 << 10, ..SMALL };
    (0..4_000).for_each(|sort| cluster.log(sort, Some(&noise(&sort.to_string(), 500))));
    let whole = repository.create_with(&cluster, &named("first"), sizes).await.unwrap().progress.bytes_sent;
    for name in ["second", "third"] {
        (0..4).for_each(|change| cluster.log(draw(&format!("{name}{change}"), 4_000), Some(&noise(name, 500))));
        let sent = repository.create_with(&cluster, &named(name), sizes).await.unwrap().progress.bytes_sent;
        assert!(sent < whole / 100, "{sent} of {whole} bytes");
        cluster.assert_is_in(&repository, name).await;
    }
    assert_eq!(repository.create_with(&cluster, &named("same"), sizes).await.unwrap().progress.records_read, 0);
}

#[tokio::test]
async fn sections_follow_a_bucket_that_grows_changes_and_shrinks() {
    let (repository, cluster) = (in_memory(), Cluster::new(1, 30));
    for round in 0..40 {
        let draw = |what: &str, below| draw(&format!("{what}{round}"), below);
        let first = if round == 0 { 0 } else { draw("first", 1_200) };
        let sorts =
            (first..first + if round == 0 { 600 } else { draw("count", 400) }).step_by(1 + draw("step", 3).pow(5));
        if round % 3 == 2 {
            let purged = Vec::from_iter(sorts.map(|sort| format!("{sort:05}")));
            cluster.state().records.retain(|key, _| !purged.iter().any(|sort| key.ends_with(sort.as_bytes())));
        } else {
            sorts.for_each(|sort| cluster.log(sort, (sort % 7 > 0).then_some(&[round as u8; 100])));
        }
        let name = format!("b{round}");
        let manifest = cluster.back_up(&repository, &name).await.unwrap().manifest;
        cluster.assert_is_in(&repository, &name).await;
        assert_eq!(manifest.totals().records, cluster.state().records.len() as u64);
        if round > 0 {
            repository.delete(&format!("b{}", round - 1)).await.unwrap();
        }
        assert_is_tidy(&repository).await;
    }
    let manifest = repository.manifest("b39").await.unwrap();
    assert!(manifest.pieces_of_key(&manifest.keyspaces[0], b"log").iter().any(|piece| !piece.patches.is_empty()));
}

#[tokio::test]
async fn a_damaged_page_costs_only_its_backup() {
    let (repository, cluster) = (in_memory(), Cluster::new(5, 300));
    let first = repository.create_with(&cluster, &named("first"), PAGED).await.unwrap().manifest;
    let second = repository.create_with(&cluster, &named("second"), PAGED).await.unwrap().manifest;
    assert!(first.page_objects().len() > 2 && repository.manifest("first").await.unwrap() == first);
    assert_eq!(repository.list().await.unwrap().backups, [first.summary(), second.summary()]);

    repository.files.remove(&second.page_objects()[1].id.path()).await.unwrap();
    failure(repository.manifest("second").await, ErrorKind::Damaged);
    cluster.assert_is_in(&repository, "first").await;
    repository.create_with(&cluster, &named("third"), PAGED).await.unwrap();
    assert!(repository.delete("first").await.unwrap().remarks[0].contains("second"));
    repository.delete("second").await.unwrap();
    assert_is_tidy(&repository).await;
    cluster.assert_is_in(&repository, "third").await;
}

#[tokio::test]
async fn segments_read_each_record_once_and_the_last_one_finishes_the_backup() {
    let (repository, cluster) = (in_memory(), Cluster::new(4, 300).with_carts());
    let stored = segment(&repository, &cluster, "3/3").await.unwrap();
    assert!(matches!(stored, Segmented::Stored { partitions_left: 11, .. }), "{stored:?}");
    cluster.fail_from(Some(7));
    failure(segment(&repository, &cluster, "2/3").await, ErrorKind::Source);
    cluster.fail_from(None);
    let other = CreateOptions { keyspaces: vec!["orders".into()], ..named("all") };
    failure(repository.create_segment(&cluster, &other, "1/3".parse().unwrap()).await, ErrorKind::Invalid);
    segment(&repository, &cluster, "1/3").await.unwrap();

    cluster.state().asked.clear();
    assert!(matches!(segment(&repository, &cluster, "2/3").await.unwrap(), Segmented::Created(_)));
    let is_due = |pack: &Pack| pack.want == PackWant::Digests || (6..11).contains(&pack.span.partition.0);
    assert!(cluster.state().asked.iter().all(is_due));
    cluster.assert_is_in(&repository, "all").await;
    assert_is_tidy(&repository).await;
}

#[tokio::test]
async fn a_job_that_runs_again_keeps_nothing_old_of_its_abandoned_run() {
    let (before, after) = (Cluster::new(4, 300), Cluster::new(4, 400));
    for again in [&["1/3", "2/3", "3/3"][..], &["2/3", "3/3"], &["3/3"]] {
        let repository = in_memory();
        for (cluster, shares) in [(&before, &["1/3", "2/3"][..]), (&after, again)] {
            for share in shares {
                segment(&repository, cluster, share).await.unwrap();
            }
        }
        after.assert_is_in(&repository, "all").await;
    }
}

#[tokio::test]
async fn segments_that_run_at_once_make_one_backup() {
    for count in [1, 3, 8] {
        let (repository, cluster) = (in_memory(), Cluster::new(3, 100));
        let names = Vec::from_iter((1..=count).map(|number| format!("{number}/{count}")));
        let ends = futures_util::future::join_all(names.iter().map(|name| segment(&repository, &cluster, name))).await;
        assert!(ends.into_iter().map(Result::unwrap).filter(|end| matches!(end, Segmented::Created(_))).count() >= 1);
        cluster.assert_is_in(&repository, "all").await;
    }
}

#[tokio::test]
async fn a_segment_trusts_no_checkpoint_of_a_call_without_segments() {
    let (repository, cluster) = (in_memory(), Cluster::new(3, 100));
    cluster.fail_from(Some(7));
    cluster.back_up(&repository, "all").await.unwrap_err();
    cluster.fail_from(None);
    (0..100).for_each(|number| cluster.state().write(ORDERS, (&format!("key-{number}"), ""), None, 0));
    for name in ["2/2", "1/2"] {
        segment(&repository, &cluster, name).await.unwrap();
    }
    cluster.assert_is_in(&repository, "all").await;
}

#[test]
fn segments_cover_everything_once() {
    let shares = ["1/3", " 2 / 3", "3/3"].map(|text| text.parse::<Segment>().unwrap().share_of(8));
    assert_eq!(shares, [0..3, 3..6, 6..8]);
    assert!(["0/3", "4/3", "1/0", "2", "a/b"].iter().all(|text| text.parse::<Segment>().is_err()));
}
