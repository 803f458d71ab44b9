//! Settings, credential files, and places that hold no repository or another one.

use super::cluster::{Cluster, KEY};
use super::stores::{failure, files_in, folder_target, in_folder, scratch};
use crate::target::{Location, read_credential};
use crate::{Credentials, ErrorKind, Repository, Target};

const S3: &str = "url = 's3://bucket/a/b/'\naccess_key_file = 'a'\nsecret_key_file = 's'\nplain = true\n";

fn target(text: &str) -> Target {
    toml::from_str(text).unwrap()
}

#[test]
fn usual_targets_are_accepted() {
    assert_eq!(target(S3).location().unwrap(), Location::S3 { bucket: "bucket".into(), prefix: "a/b".into() });
    assert_eq!(target("url = 'file:///my%20backups'").folder().unwrap().to_str(), Some("/my backups"));
    assert_eq!(target("url = 'a:b/100%'").folder().unwrap().to_str(), Some("a:b/100%"));
    for endpoint in ["https://s3.example.org/", "http://127.0.0.1:9000", "http://[::1]:9000", "http://localhost/s3"] {
        target(&format!("{S3}endpoint = '{endpoint}'")).check().unwrap();
    }
    target(&format!("{S3}endpoint = 'http://minio.default:9000'\nallow_http = true")).check().unwrap();
    let endpoint = target(&format!("{S3}endpoint = 'HTTPS://S3.Example.org:443'")).endpoint_of("b").unwrap().unwrap();
    assert_eq!(endpoint.as_str(), "https://s3.example.org", "the header Host must be the signed one");
    let instance = target("url = 's3://bucket'\ncredentials = 'instance'\nkey_file = 'k'");
    assert_eq!((instance.credentials, instance.check()), (Credentials::Instance, Ok(())));
    assert!(toml::from_str::<Target>("url = 'a'\nsecret_key = 'b'").is_err());
}

#[test]
fn a_wrong_target_is_refused_with_the_setting_to_change_and_without_its_secrets() {
    let endpoint = |endpoint: &str| format!("{S3}endpoint = '{endpoint}'");
    for (text, piece) in [
        ("plain = true".into(), "is missing"),
        ("url = 'backups'".into(), "mks keygen"),
        ("url = 'backups'\nplain = true\nkey_file = 'k'".into(), "both"),
        ("url = 'backups'\nregion = 'eu'".into(), "`region`"),
        ("url = 'file://backups'".into(), "absolute"),
        ("url = 's3:/bucket'".into(), "two slashes"),
        ("url = 'gs://bucket'".into(), "unknown scheme"),
        ("url = 'https://me:hunter2@s3.example.org/bucket'".into(), "`endpoint`"),
        ("url = 's3://bucket'".into(), "the environment is not read"),
        ("url = 's3://bucket'\naccess_key_file = 'a'".into(), "`secret_key_file`"),
        (format!("{S3}credentials = 'instance'"), "one of the two"),
        (format!("{S3}region = \"eu\\n\""), "region"),
        (S3.replace("bucket", "me:hunter2@bucket"), "bucket name"),
        (S3.replace("a/b", "a/../b"), "prefix"),
        (S3.replace("a/b", "a//b"), "prefix"),
        (endpoint("http://s3.example.org"), "`allow_http`"),
        (endpoint("http://127.0.0.1.example.org"), "`allow_http`"),
        (endpoint("http://localhost:hunter2@example.org"), "invalid"),
        (endpoint("s3.example.org"), "https://HOST"),
        (endpoint("https://example.org:99999"), "invalid"),
        (endpoint("https://300.1.1.1"), "invalid"),
        (endpoint("https://example.org/?token=hunter2"), "invalid"),
    ] {
        let error = failure(target(&text).check(), ErrorKind::Invalid);
        assert!(error.contains(piece) && !error.contains("hunter2"), "{text}: {error}");
    }
}

#[test]
fn a_credential_file_is_read_as_editors_save_it() {
    let folder = scratch();
    let (path, setting) = (folder.path().join("key"), "secret_key_file");
    assert!(failure(read_credential(setting, &path), ErrorKind::Invalid).contains("can't read the secret_key_file"));
    for text in ["hunter2/+=", "hunter2/+=\n", "\u{feff}hunter2/+=\r\n", "  hunter2/+= \n\n"] {
        std::fs::write(&path, text).unwrap();
        assert_eq!(read_credential(setting, &path).unwrap(), "hunter2/+=");
    }
    let long = "hunter2".repeat(3_000);
    for bytes in [&b""[..], b"[default]\nkey = hunter2\n", b"\xFF\xFEh\0u\0", long.as_bytes()] {
        std::fs::write(&path, bytes).unwrap();
        assert!(!failure(read_credential(setting, &path), ErrorKind::Invalid).contains("hunter2"));
    }
}

#[tokio::test]
async fn only_the_key_of_a_repository_opens_it() {
    let (encrypted, plain, cluster) = (scratch(), scratch(), Cluster::new(1, 1));
    let repository = in_folder(encrypted.path(), Some(KEY)).await;
    cluster.back_up(&repository, "a").await.unwrap();
    cluster.back_up(&in_folder(plain.path(), None).await, "a").await.unwrap();
    for (folder, key, kind, piece) in [
        (&encrypted, Some([8; 32]), ErrorKind::WrongKey, repository.key_id().unwrap()),
        (&encrypted, None, ErrorKind::MissingKey, repository.key_id().unwrap()),
        (&plain, Some(KEY), ErrorKind::WrongKey, "not encrypted"),
    ] {
        let target = folder_target(folder.path(), key);
        assert!(failure(Repository::open(&target, key).await, kind).contains(piece));
        failure(Repository::open_for_create(&target, key).await, kind);
    }
    let undecided = Target { plain: false, ..folder_target(plain.path(), None) };
    cluster.assert_is_in(&Repository::open(&undecided, None).await.unwrap(), "a").await;
    failure(Repository::open_for_create(&undecided, None).await, ErrorKind::Invalid);
}

#[tokio::test]
async fn the_repository_of_another_cluster_takes_no_backup_but_can_be_read_and_deleted() {
    let (folder, cluster) = (scratch(), Cluster::new(1, 5));
    let repository = in_folder(folder.path(), Some(KEY)).await;
    cluster.back_up(&repository, "a").await.unwrap();
    let files = files_in(folder.path());
    cluster.state().catalog.cluster += 1;
    assert!(failure(cluster.back_up(&repository, "b").await, ErrorKind::Foreign).contains("Choose another folder"));
    assert_eq!(files_in(folder.path()), files);
    cluster.assert_is_in(&repository, "a").await;
    assert_eq!(repository.delete("a").await.unwrap().objects, 2);
}

#[tokio::test]
async fn a_repository_starts_only_in_an_empty_folder() {
    let folder = scratch();
    let target = |path: &str| folder_target(&folder.path().join(path), None);
    failure(Repository::open(&target("missing"), None).await, ErrorKind::NoRepository);
    std::fs::create_dir(folder.path().join("lost+found")).unwrap();
    std::fs::write(folder.path().join(".DS_Store"), "").unwrap();
    Repository::open_for_create(&target(""), None).await.unwrap();
    std::fs::write(folder.path().join("thesis\x1b.txt"), "").unwrap();
    assert!(failure(Repository::open_for_create(&target(""), None).await, ErrorKind::Foreign).contains("thesis"));
    assert!(failure(Repository::open(&target(".DS_Store"), None).await, ErrorKind::Invalid).contains("Name a folder"));
    assert_eq!(files_in(folder.path()).len(), 2);
}

#[test]
fn a_virtual_hosted_bucket_is_part_of_the_host_name() {
    let target = |endpoint: &str| Target {
        url: "s3://shop/a".into(),
        endpoint: Some(endpoint.into()),
        credentials: Credentials::Instance,
        virtual_hosted: true,
        plain: true,
        ..Target::default()
    };
    assert_eq!(
        target("https://S3.example.org:443/").endpoint_of("shop").unwrap().unwrap(),
        "https://shop.s3.example.org"
    );
    assert!(failure(target("https://127.0.0.1:9000").check(), ErrorKind::Invalid).contains("is an IP address"));
}
