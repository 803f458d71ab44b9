//! Ranges, scans, export and import through the client and the command line, while nodes fail.

use mks_client::{Client, key, put_request};
use mks_proto::v1::{
    BatchItem, BatchRequest, GetManyRequest, GetResult, Key, RangeRequest, ReadOptions, ScanRequest, WriteOptions,
    get_result,
};
use mks_tests_cluster::{Cluster, DEADLINE, mks_at, mks_binary, mks_json};
use std::collections::BTreeMap;

/// Enough keys for a scan of several messages, each of at most 1 MiB.
const KEYS: usize = 4_000;

fn client(cluster: &Cluster) -> Client {
    Client::new(cluster.addresses().split(',')).unwrap().with_deadline(DEADLINE)
}

async fn fill(client: &Client, count: usize, value: &str) {
    for part in (0..count).collect::<Vec<_>>().chunks(500) {
        let item = |number: &usize| BatchItem {
            key: Some(key("default", format!("key {number}"))),
            value: Some(value.to_owned().into()),
            ..BatchItem::default()
        };
        let items = part.iter().map(item).collect();
        let answer = client.batch(BatchRequest { items, options: None }).await.unwrap();
        assert_eq!(answer.results.len(), part.len());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_scan_reads_each_key_once_while_its_node_is_killed_and_comes_back() {
    let mut cluster = Cluster::with_default_partitions(3, "");
    let client = client(&cluster);
    fill(&client, KEYS, &"x".repeat(1_000)).await;
    let mut scan = client.scan(ScanRequest::default());
    let (mut seen, mut parts) = (BTreeMap::new(), 0);
    while let Some(part) = scan.next().await.unwrap() {
        for item in part.items {
            *seen.entry(item.partition_key).or_insert(0) += 1;
        }
        parts += 1;
        // Kill each node in turn, so that the node that serves the scan is killed too.
        if parts <= 3 {
            cluster.node_mut(parts).kill();
            cluster.node_mut(parts).start();
            cluster.wait_ready();
        }
    }
    assert!(parts > 3, "{parts} parts are too few to be interrupted");
    assert_eq!(seen.len(), KEYS);
    assert!(seen.values().all(|&times| times == 1), "some keys came twice");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_range_is_complete_with_one_owner_down_and_its_token_works_at_any_node() {
    let mut cluster = Cluster::of(3);
    let note = |sort: usize| Key { sort_key: format!("{sort:03}").into(), ..key("default", "notes") };
    for number in 0..60 {
        let writer = cluster.node(1 + number as u64 % 3).client();
        writer.put(put_request(note(number), format!("note {number}"))).await.unwrap();
    }
    let mut request =
        RangeRequest { key: Some(key("default", "notes")), limit: Some(7), reverse: true, ..RangeRequest::default() };
    let mut found = Vec::new();
    for page in 0.. {
        let down = 1 + page % 3;
        cluster.node_mut(down).kill();
        let answer = cluster.node(1 + (page + 1) % 3).client().range(request.clone()).await.unwrap();
        found.extend(answer.items.into_iter().map(|item| item.record.unwrap().version.unwrap().value));
        cluster.node_mut(down).start();
        cluster.wait_ready();
        request.next = answer.next;
        if request.next.is_empty() {
            break;
        }
    }
    let wanted: Vec<_> = (0..60).rev().map(|number| format!("note {number}")).collect();
    assert_eq!(found, wanted);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_export_imports_into_another_cluster_and_exports_the_same_lines() {
    let directory = tempfile::tempdir().unwrap();
    let path = |name: &str| directory.path().join(name).to_string_lossy().into_owned();
    let sorted = |name: &str| {
        let text = std::fs::read_to_string(path(name)).unwrap();
        let mut lines: Vec<_> = text.lines().map(str::to_owned).collect();
        lines.sort();
        lines
    };
    let cluster = Cluster::of(3);
    let client = client(&cluster);
    fill(&client, 500, "a,\"b\";\r\nc").await;
    let odd: [(&[u8], &[u8], &[u8]); 4] = [
        (b"empty", b"", b""),
        (b"\xff\x00key", b"\x00", b"\xfe\xff"),
        ("Größe ".as_bytes(), b"2026-05-01", " leading".as_bytes()),
        (b"=1+1", b"\r\n", b"\xef\xbb\xbfmark"),
    ];
    for (partition_key, sort_key, value) in odd {
        let key = Key { keyspace: String::new(), partition_key: partition_key.into(), sort_key: sort_key.into() };
        let expires_ms = Some(4_000_000_000_000 + value.len() as u64);
        let options = Some(WriteOptions { expires_ms, ..WriteOptions::default() });
        client.put(mks_proto::v1::PutRequest { options, ..put_request(key, value.to_vec()) }).await.unwrap();
    }
    for name in ["first.jsonl", "first.csv"] {
        assert_eq!(mks_json(&cluster.addresses(), &["export", &path(name)])["keys"], 504);
    }
    drop((client, cluster));

    let cluster = Cluster::with(&["memory"]);
    for (keyspace, name) in [("lines", "first.jsonl"), ("cells", "first.csv")] {
        let created = mks_at(&cluster.addresses(), &["keyspace", "create", keyspace]);
        assert_eq!(created.status, 0, "{created:?}");
        let imported = mks_at(&cluster.addresses(), &["import", "--keyspace", keyspace, &path(name)]);
        assert_eq!(imported.status, 0, "{imported:?}");
        let again = path(&format!("{keyspace}.jsonl"));
        assert_eq!(mks_json(&cluster.addresses(), &["export", "--keyspace", keyspace, &again])["keys"], 504);
        assert_eq!(sorted(&format!("{keyspace}.jsonl")), sorted("first.jsonl"), "through {name}");
    }
}

#[test]
fn an_import_keeps_the_last_line_of_a_key_and_reports_skipped_lines() {
    let cluster = Cluster::of(4);
    let [file, bad] = ["data.csv", "bad.csv"].map(|name| cluster.path(name).to_string_lossy().into_owned());
    let repeated: Vec<String> = (0..600).map(|number| format!("{number};key {}\n", number % 20)).collect();
    std::fs::write(&file, format!("value;key\nlong;{}\nno key;\n{}", "k".repeat(5_000), repeated.concat())).unwrap();
    let imported = mks_at(&cluster.addresses(), &["import", &file, "--skip-bad", &bad]);
    assert!(imported.status == 1 && imported.text().starts_with("600 written, 580 of them overwrote"), "{imported:?}");
    assert!(imported.stderr.contains("line 2: ") && imported.stderr.contains("line 3: "), "{imported:?}");
    assert_eq!(std::fs::read_to_string(bad).unwrap(), "value;key\nno key;\n");
    for number in 0..20 {
        assert_eq!(mks_at(&cluster.addresses(), &["get", &format!("key {number}")]).text(), (580 + number).to_string());
    }
}

#[test]
fn an_export_is_what_its_name_says_or_is_not_written() {
    let cluster = Cluster::with(&["memory"]);
    let folder = cluster.path("exports");
    std::fs::create_dir(&folder).unwrap();
    let mks = |line: &str| {
        let mut command = std::process::Command::new(mks_binary());
        command.current_dir(&folder).args(line.split(' ')).args(["--addr", &cluster.addresses()]);
        command.output().unwrap().status.code().unwrap()
    };
    assert_eq!(["keyspace create names", "put a 1"].map(mks), [0, 0]);
    assert_eq!(["export names", "export a.xlsx", "export a.csv --format jsonl"].map(mks), [2, 2, 2]);
    assert_eq!(std::fs::read_dir(&folder).unwrap().count(), 0);
    assert_eq!(["export ./names", "export a.tsv.gz", "export empty.gz --keyspace names"].map(mks), [0, 0, 0]);
    std::fs::remove_file(folder.join("names")).unwrap();
    assert_eq!(mks("export names --keyspace default"), 0);
    for (name, keys, kind) in [("a.tsv.gz", 1, r"'\t'"), ("empty.gz", 0, "empty")] {
        let read = mks_json(&cluster.addresses(), &["import", "--dry-run", &folder.join(name).to_string_lossy()]);
        let format = read["format"].as_str().unwrap();
        assert!(read["would_write"] == keys && format.contains(kind) && format.contains("gzip"), "{read}");
    }
}

#[test]
fn a_scan_without_a_quorum_fails_like_a_get() {
    let mut cluster = Cluster::of(2);
    cluster.node_mut(2).kill();
    for command in [&["get", "k"][..], &["list"], &["export", "-"]] {
        let output = mks_at(&cluster.addresses(), &[command, &["--r", "2", "--deadline", "300ms"]].concat());
        assert_eq!(output.status, 4, "{output:?}");
        assert!(!output.stderr.contains("Start a node"), "{output:?}");
    }
}

#[tokio::test]
async fn the_segments_of_an_export_wait_if_a_node_allows_only_one_scan() {
    let cluster = Cluster::configured(1, "[limits]\nscans_max = 1");
    fill(&client(&cluster), 300, "v").await;
    let output = mks_at(&cluster.addresses(), &["export", "-"]);
    assert_eq!((output.status, output.text().lines().filter(|line| line.contains("\"key\"")).count()), (0, 300));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn many_keys_are_read_in_one_call_and_listed_by_their_prefix() {
    let mut cluster = Cluster::of(4);
    let client = client(&cluster);
    // The values do not fit into one response.
    fill(&client, 40, &"x".repeat(100_000)).await;
    cluster.node_mut(4).kill();
    let keys = (0..50).map(|number| key("default", format!("key {number}"))).collect();
    let results = client.session(None).get_many(GetManyRequest { keys, options: None }).await.unwrap();
    let is_present = |got: GetResult| match got.result {
        Some(get_result::Result::Found(found)) => found.version.is_some(),
        other => panic!("{other:?}"),
    };
    assert!(results.into_iter().map(is_present).eq((0..50).map(|number| number < 40)));
    let addresses = cluster.addresses();
    assert_eq!(mks_json(&addresses, &["list", "--prefix", "key 1", "--count"])["count"], 11);
    let empty = mks_at(&addresses, &["range", "key 1", "--start", "b", "--end", "a"]);
    assert!(empty.status == 0 && empty.stderr.contains("--start is above --end"), "{empty:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_head_of_a_queue_takes_one_page_and_a_write_among_its_deleted_keys_is_seen() {
    /// More tombstones than owners would send for one page.
    const DELETED: usize = 12_000;
    let cluster = Cluster::of(3);
    let client = client(&cluster);
    let job = |number: usize| Key { sort_key: format!("{number:05}").into(), ..key("default", "jobs") };
    let item = |number: usize| BatchItem {
        key: Some(job(number)),
        value: (number == DELETED).then(|| "job".into()),
        ..BatchItem::default()
    };
    for part in Vec::from_iter(0..=DELETED).chunks(500) {
        client.batch(BatchRequest { items: part.iter().copied().map(item).collect(), options: None }).await.unwrap();
    }
    let head = async || {
        let options = Some(ReadOptions { r: Some(3), ..ReadOptions::default() });
        let key = Some(key("default", "jobs"));
        let page = client.range(RangeRequest { key, limit: Some(1), options, ..RangeRequest::default() }).await;
        page.unwrap().items.pop().map(|item| item.sort_key)
    };
    assert_eq!(head().await, Some(job(DELETED).sort_key));
    client.put(put_request(job(70), "again")).await.unwrap();
    assert_eq!(head().await, Some(job(70).sort_key));
}

#[test]
fn the_import_of_a_first_page_is_incomplete() {
    let cluster = Cluster::of(1);
    let header = r#"{"cluster_id":1,"member_id":2,"revision":3,"raft_term":2}"#;
    let entry = r#"{"key":"YQ==","create_revision":2,"mod_revision":3,"version":2,"value":"MQ=="}"#;
    let page = format!(r#"{{"header":{header},"kvs":[{entry}],"more":true,"count":2}}"#);
    std::fs::write(cluster.path("page.json"), page).unwrap();
    let imported = mks_at(&cluster.addresses(), &["import", &cluster.path("page.json").to_string_lossy()]);
    assert!(imported.status == 11 && imported.text().contains("1 written"), "{imported:?}");
}
