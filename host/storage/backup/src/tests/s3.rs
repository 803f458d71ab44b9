//! Repositories in a real S3 server.

use super::cluster::{Cluster, KEY, named, noise};
use super::servers::{SECRET_KEY, Server, Treatment, open, proxy};
use super::stores::{assert_is_tidy, failure};
use crate::create::chunker::ObjectSizes;
use crate::files::RetryPolicy;
use crate::{CreateOptions, ErrorKind, Progress, Repository, Target};
use mks_tls::{Authority, Identity, Name, Validity};
use std::collections::BTreeSet;
use std::os::unix::fs::PermissionsExt as _;
use std::sync::{Arc, Mutex};
use std::time::Duration;

#[tokio::test]
async fn listings_of_several_pages_are_read_to_their_end() {
    let Some(server) = Server::start().await else { return };
    let (repository, cluster) = (open(&server.target("team/a=1")).await.unwrap(), Cluster::new(2, 1_300));
    let neighbour = open(&server.target("team/a=1-b")).await.unwrap();
    Cluster::new(1, 3).back_up(&neighbour, "other").await.unwrap();
    let first = repository
        .create_with(&cluster, &named("a"), ObjectSizes { target: 64, ..ObjectSizes::DEFAULT })
        .await
        .unwrap();
    assert!(first.manifest.totals().objects > 1_050);
    assert_eq!(cluster.back_up(&repository, "b").await.unwrap().progress.records_read, 0);
    failure(cluster.back_up(&repository, "b").await, ErrorKind::Exists);
    assert!(!repository.files.store.put_new("backups/b", "other".into()).await.unwrap());
    assert_eq!(repository.delete("a").await.unwrap().objects, 0);
    assert!(repository.verify("b", false, |_, _| ()).await.unwrap().is_intact());
    assert_eq!(repository.delete("b").await.unwrap().objects, first.manifest.totals().objects);
    assert_is_tidy(&repository).await;
    assert!(neighbour.verify("other", true, |_, _| ()).await.unwrap().is_intact());
}

#[tokio::test]
async fn throttling_and_broken_connections_are_retried() {
    let Some(server) = Server::start().await else { return };
    let target = server.target("a");
    for (name, treatment) in
        [("slow", Treatment::Refuse(503, "SlowDown")), ("up", Treatment::CutRequest), ("down", Treatment::CutAnswer)]
    {
        // Each distinct request is disturbed at its first try.
        let seen = Arc::new(Mutex::new(BTreeSet::new()));
        let lines = seen.clone();
        let treat = move |head: &str| {
            let is_first = lines.lock().unwrap().insert(head.lines().next().unwrap().to_owned());
            if is_first { treatment } else { Treatment::Pass }
        };
        let direct = open(&target).await.unwrap();
        let through = Target { endpoint: proxy(server.address(), treat), ..target.clone() };
        let repository = Repository::on(crate::store::open(&through).await.unwrap(), "proxy", Some(&KEY));
        let cluster = Cluster::new(1, 20).with_carts();
        cluster.put("large", &noise(name, 200_000));
        cluster.back_up(&repository, name).await.unwrap();
        cluster.assert_is_in(&repository, name).await;
        cluster.assert_is_in(&direct, name).await;
        assert!(repository.delete(name).await.unwrap().objects >= 4);
        assert!(seen.lock().unwrap().len() > 25);
        assert_eq!(direct.list().await.unwrap(), crate::Listing::default());
    }
}

#[tokio::test]
async fn a_create_outlasts_a_restart_of_the_server_or_resumes_after_it() {
    let Some(server) = Server::start().await else { return };
    let (repository, server) = (open(&server.target("a")).await.unwrap(), Arc::new(Mutex::new(Some(server))));
    for (name, patience) in [("patient", Duration::from_secs(600)), ("hasty", Duration::ZERO)] {
        let cluster = Cluster::new(3, 0);
        (0..200).for_each(|key| cluster.put(&key.to_string(), &noise(&format!("{name}{key}"), 200)));
        let (sender, mut killed) = tokio::sync::mpsc::unbounded_channel();
        let running = server.clone();
        let progress = Arc::new(move |progress: &Progress| {
            let mut running = running.lock().unwrap();
            if progress.partitions_done == 2 {
                running.iter_mut().for_each(Server::kill);
            }
            if progress.waiting.is_some() {
                running.take().into_iter().for_each(|server| drop(sender.send(server)));
            }
        });
        let options = CreateOptions { patience, progress: Some(progress), ..named(name) };
        let restart = async |mut stopped: Server| {
            stopped.run().await;
            stopped
        };
        let restarted = if patience.is_zero() {
            let text = failure(cluster.back_up_with(&repository, &options).await, ErrorKind::Unreachable);
            assert!(text.contains("resumes"), "{text}");
            let stopped = server.lock().unwrap().take().unwrap();
            let restarted = restart(stopped).await;
            cluster.back_up(&repository, name).await.unwrap();
            restarted
        } else {
            let restart = async { restart(killed.recv().await.unwrap()).await };
            let create = async { cluster.back_up_with(&repository, &options).await.unwrap() };
            tokio::join!(create, restart).1
        };
        cluster.assert_is_in(&repository, name).await;
        *server.lock().unwrap() = Some(restarted);
    }
}

#[tokio::test]
async fn each_refusal_of_the_server_is_one_line_with_its_remedy() {
    let Some(server) = Server::start().await else { return };
    let (target, cluster) = (server.target("a"), Cluster::new(1, 5));
    cluster.back_up(&open(&target).await.unwrap(), "a").await.unwrap();
    let mut refused = vec![
        (Target { secret_key_file: server.file("hunter2"), ..target.clone() }, ErrorKind::Credential, "secret key"),
        (Target { access_key_file: server.file("unknown"), ..target.clone() }, ErrorKind::Credential, "does not know"),
        (server.target(""), ErrorKind::Foreign, "is not a backup repository"),
    ];
    if server.weed.is_some() {
        let (access_key_file, secret_key_file) = (server.file("expired"), server.file("hunter2"));
        refused.push((Target { access_key_file, secret_key_file, ..target.clone() }, ErrorKind::Denied, "expired"));
    }
    for (target, kind, piece) in refused {
        let text = failure(open(&target).await, kind);
        assert!(text.contains(piece) && !text.contains("hunter2"), "{text}");
    }
    let no_bucket = Target { url: "s3://missing/a".into(), ..target.clone() };
    assert!(failure(open(&no_bucket).await, ErrorKind::NoBucket).contains("Create the bucket"));
    failure(Repository::open(&server.target("b"), Some(KEY)).await, ErrorKind::NoRepository);

    let reader = open(&server.reader("a")).await.unwrap();
    cluster.assert_is_in(&reader, "a").await;
    assert!(failure(cluster.back_up(&reader, "b").await, ErrorKind::Denied).contains("can't write s3://backups/a/"));
    failure(reader.delete("a").await, ErrorKind::Denied);
    assert!(!format!("{:?}", open(&target).await.unwrap()).contains(SECRET_KEY));

    let rotated = server.folder.path().join("rotated");
    for (secret, is_valid) in [("old", false), (SECRET_KEY, true)] {
        std::fs::write(&rotated, secret).unwrap();
        assert_eq!(open(&Target { secret_key_file: Some(rotated.clone()), ..target.clone() }).await.is_ok(), is_valid);
    }
}

#[tokio::test]
async fn the_errors_of_aws_are_explained_without_their_text() {
    let folder = tempfile::tempdir().unwrap();
    let file = Some(folder.path().join("credential"));
    std::fs::write(folder.path().join("credential"), "hunter2").unwrap();
    for (treatment, kind, piece) in [
        (Treatment::Refuse(400, "ExpiredToken"), ErrorKind::Credential, "has expired (ExpiredToken). Save a new one"),
        (Treatment::Refuse(403, "RequestTimeTooSkewed"), ErrorKind::Store, "clock"),
        (Treatment::Refuse(301, "PermanentRedirect"), ErrorKind::Invalid, "Set `region` to eu-7"),
        (Treatment::Refuse(507, "XMinioStorageFull"), ErrorKind::Full, "no space left"),
        (Treatment::Refuse(503, "SlowDown"), ErrorKind::Unreachable, "overloaded"),
        (Treatment::Refuse(403, "InvalidObjectState"), ErrorKind::Archived, "has moved the file to an archive"),
        (Treatment::Refuse(403, "SecondLevelDomainForbidden"), ErrorKind::Invalid, "Set `virtual_hosted`"),
        (Treatment::Refuse(404, "\x1b[2J"), ErrorKind::Store, "S3 port"),
        (Treatment::CutRequest, ErrorKind::Unreachable, "is unreachable"),
    ] {
        let [access_key_file, secret_key_file, session_token_file] = [(); 3].map(|()| file.clone());
        let (url, endpoint) = ("s3://bucket".into(), proxy(String::new(), move |_| treatment));
        let target =
            Target { url, endpoint, access_key_file, secret_key_file, session_token_file, ..Target::default() };
        let repository = Repository::on(crate::store::open(&target).await.unwrap(), "proxy", None);
        let text = failure(repository.with_retries(RetryPolicy::of(Duration::ZERO)).list().await, kind);
        assert!(text.contains(piece) && !text.contains("hunter2"), "{text}");
    }
}

#[tokio::test]
async fn a_bucket_with_object_lock_takes_backups_and_deletes() {
    let Some(server) = Server::start().await.filter(|server| server.weed.is_none()) else { return };
    server.create_locked_bucket("locked");
    let target = Target { url: "s3://locked/a".into(), ..server.target("") };
    let (repository, cluster) = (open(&target).await.unwrap(), Cluster::new(1, 50));
    for name in ["a", "b"] {
        cluster.put("key-1", name.as_bytes());
        cluster.back_up(&repository, name).await.unwrap();
    }
    repository.delete("a").await.unwrap();
    cluster.assert_is_in(&repository, "b").await;
    assert_is_tidy(&repository).await;
}

#[tokio::test]
async fn uploads_have_checksums_unless_the_server_refuses_them() {
    let Some(server) = Server::start().await else { return };
    for (prefix, treatment, expected) in
        [("a", Treatment::Pass, [true; 3]), ("b", Treatment::Refuse(501, "NotImplemented"), [true, false, false])]
    {
        let (sender, uploads) = std::sync::mpsc::channel();
        let endpoint = proxy(server.address(), move |head| {
            let has_checksum = head.contains("\nx-amz-checksum-sha256: ");
            if head.starts_with("PUT ") {
                sender.send(has_checksum).unwrap();
            }
            if has_checksum { treatment } else { Treatment::Pass }
        });
        let repository = open(&Target { endpoint, ..server.target(prefix) }).await.unwrap();
        Cluster::new(1, 5).back_up(&repository, "a").await.unwrap();
        assert_eq!(uploads.try_iter().take(3).collect::<Vec<_>>(), expected);
    }
}

#[tokio::test]
async fn a_server_with_tls_is_trusted_only_by_its_ca() {
    let Some(mut server) = Server::find() else { return };
    let (certs, validity) = (server.folder.path().join("certs"), Validity::lasting(Duration::from_secs(86_400)));
    std::fs::create_dir(&certs).unwrap();
    let save = |name: &str, text: &str| {
        std::fs::write(certs.join(name), text).unwrap();
        std::fs::set_permissions(certs.join(name), std::fs::Permissions::from_mode(0o600)).unwrap();
        certs.join(name)
    };
    let [ca, other] = [(); 2].map(|()| Authority::create(validity).unwrap());
    let files = Identity { cert: save("ca.crt", &ca.cert), key: save("ca.key", &ca.key) };
    let issued = Authority::open(&files).unwrap().issue(&Name::Node(1), &[server.ip.to_string()], validity).unwrap();
    save("public.crt", &issued.cert);
    save("private.key", &issued.key);
    server.ca = Some(files.cert);
    server.run().await;
    let (repository, cluster) = (open(&server.target("a")).await.unwrap(), Cluster::new(1, 50));
    cluster.back_up(&repository, "a").await.unwrap();
    cluster.assert_is_in(&repository, "a").await;
    for ca_file in [Some(save("other.crt", &other.cert)), None] {
        let text = failure(open(&Target { ca_file, ..server.target("a") }).await, ErrorKind::Invalid);
        assert!(text.contains("`ca_file`"), "{text}");
    }
}

#[tokio::test]
#[ignore = "a temporary credential of MinIO lives for at least 15 minutes"]
async fn a_temporary_credential_that_has_expired_is_reported() {
    let Some(server) = Server::start().await.filter(|server| server.weed.is_none()) else { return };
    let reader = server.reader("a");
    while open(&reader).await.is_ok() {
        tokio::time::sleep(Duration::from_secs(5)).await;
    }
    assert!(failure(open(&reader).await, ErrorKind::Credential).contains("expired"));
}
