//! Tests real TLS handshakes on loopback, and the loading of edited or damaged PEM files.
#![allow(clippy::unwrap_used, reason = "a test that fails here shows the error")]

use mks_tls::{Authority, ClientTls, Identity, Issued, Name, NodeTls, Port, Stream, Validity, read_certificates};
use rcgen::KeyPair;
use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::time::Duration;
use tempfile::TempDir;
use tokio::net::TcpListener;

struct Ca {
    home: TempDir,
    authority: Authority,
    file: PathBuf,
}

fn a_day() -> Validity {
    Validity::lasting(Duration::from_secs(86_400))
}

fn save(home: &TempDir, name: &str, issued: &Issued) -> Identity {
    let [cert, key] = ["crt", "key"].map(|kind| home.path().join(name).with_extension(kind));
    fs::write(&cert, &issued.cert).unwrap();
    fs::write(&key, &issued.key).unwrap();
    fs::set_permissions(&key, Permissions::from_mode(0o600)).unwrap();
    Identity { cert, key }
}

impl Ca {
    fn new() -> Self {
        let home = tempfile::tempdir().unwrap();
        let files = save(&home, "ca", &Authority::create(a_day()).unwrap());
        Self { authority: Authority::open(&files).unwrap(), file: files.cert, home }
    }

    fn issue(&self, name: &Name, host: &str) -> Identity {
        save(&self.home, &name.to_string(), &self.authority.issue(name, &[host.into()], a_day()).unwrap())
    }

    fn node(&self, id: u64, host: &str) -> NodeTls {
        NodeTls::load(id, &self.issue(&Name::Node(id), host), &self.file).unwrap()
    }
}

/// Runs a handshake. Returns the client's identity as the server sees it, or the error of the side that failed.
async fn handshake(server: &NodeTls, port: Port, connect: impl AsyncFn(&str) -> io::Result<Stream>) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    match tokio::join!(async { server.accept(port, listener.accept().await.unwrap().0).await }, connect(&address)) {
        (_, Err(error)) | (Err((error, _)), _) => error.to_string(),
        (Ok(stream), Ok(_)) => stream.certificate().map_or("anonymous".into(), |certificate| certificate.holder()),
    }
}

#[tokio::test]
async fn nodes_check_the_ca_and_the_id_and_not_the_host() {
    let ca = Ca::new();
    let (first, second, foreign) = (ca.node(1, "moved.test"), ca.node(2, "moved.test"), Ca::new().node(2, "127.0.0.1"));
    let call = async |server, expected| {
        handshake(server, Port::Peer, async |to| first.connect(Stream::socket(to).await?, expected).await).await
    };
    assert_eq!([call(&second, Some(2)).await, call(&second, None).await], ["node 1"; 2]);
    assert_eq!(call(&second, Some(3)).await, "it has the certificate of node 2, not that of node 3");
    assert!(call(&foreign, Some(2)).await.contains("not signed by a trusted CA"));
}

#[tokio::test]
async fn clients_check_the_host_and_nodes_check_client_certificates() {
    let (ca, other, ada) = (Ca::new(), Ca::new(), Name::User("ada".into()));
    let (node, moved) = (ca.node(1, "127.0.0.1"), ca.node(2, "moved.test"));
    for (server, port, identity, expected) in [
        (&node, Port::Client, None, "anonymous"),
        (&node, Port::Client, Some(ca.issue(&ada, "a.test")), "user ada"),
        (&node, Port::Client, Some(other.issue(&ada, "a.test")), "not signed by a trusted CA"),
        (&moved, Port::Client, None, "not valid for the host 127.0.0.1"),
        (&node, Port::Peer, None, "no certificates"),
        (&node, Port::Http, None, "the HTTP port"),
    ] {
        let client = ClientTls::new(ca.file.clone(), identity).unwrap();
        let outcome = handshake(server, port, async |to| client.connect(to).await).await;
        assert!(outcome.contains(expected), "{outcome}");
    }
}

#[test]
fn a_ca_renews_only_its_own_certificates() {
    let ca = Ca::new();
    let cert = ca.issue(&Name::Node(1), "::1").cert;
    assert!(Ca::new().authority.renew(&cert, a_day()).is_err());
    let facts = || read_certificates(&cert).map(|all| (all[0].key, all[0].name.clone(), all[0].hosts.clone())).unwrap();
    let before = facts();
    fs::write(&cert, ca.authority.renew(&cert, a_day()).unwrap()).unwrap();
    assert_eq!(facts(), before);
}

#[test]
fn files_load_as_editors_save_them_and_damaged_ones_are_named() {
    let ca = Ca::new();
    let files = ca.issue(&Name::Node(1), "a.test");
    let good = fs::read_to_string(&files.cert).unwrap();
    let load = |text: &str| {
        fs::write(&files.cert, text).unwrap();
        NodeTls::load(1, &files, &ca.file).map(drop).map_err(|error| error.to_string())
    };
    assert_eq!(load(&format!("\u{feff}{}", good.replace('\n', " \r\n  "))), Ok(()));
    assert_eq!(load(&format!("subject=node 1\n{}", good.trim_end())), Ok(()));
    // The last digits of base64 may have unused bits.
    for at in 0..good.find("-----END").unwrap() - 5 {
        let other = if &good[at..=at] == "A" { "B" } else { "A" };
        for damaged in [good[..at].to_owned(), [&good[..at], other, &good[at + 1..]].concat()] {
            assert!(load(&damaged).unwrap_err().contains("node 1.crt"), "{damaged}");
        }
    }
}

/// Creates a certificate for a CA or a node. It is signed by `issuer`, or self-signed without one.
fn signed(name: &str, issuer: Option<&rcgen::Issuer<'_, KeyPair>>) -> (Issued, rcgen::Issuer<'static, KeyPair>) {
    let (mut params, key) = (rcgen::CertificateParams::default(), KeyPair::generate().unwrap());
    params.distinguished_name.push(rcgen::DnType::CommonName, name);
    if name.starts_with("mks:") {
        params.subject_alt_names.push(rcgen::SanType::URI(name.try_into().unwrap()));
    } else {
        params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    }
    let cert = issuer.map_or_else(|| params.self_signed(&key), |issuer| params.signed_by(&key, issuer)).unwrap();
    (Issued { cert: cert.pem(), key: key.serialize_pem() }, rcgen::Issuer::new(params, key))
}

#[tokio::test]
async fn a_root_above_the_ca_of_the_cluster_admits_other_clusters_and_is_named() {
    let (home, (root, by_root)) = (tempfile::tempdir().unwrap(), signed("root", None));
    let [(production, by_production), (staging, by_staging)] =
        ["production", "staging"].map(|name| signed(name, Some(&by_root)));
    let holder = |name: &str, by, ca: &Issued| {
        let (own, _) = signed(name, Some(by));
        save(&home, name, &Issued { cert: own.cert + &ca.cert, key: own.key })
    };
    let (node, stranger) =
        (holder("mks:node:1", &by_production, &production), holder("mks:node:2", &by_staging, &staging));
    let load = |id, identity, cas: &[&Issued]| {
        let file = home.path().join("trusted");
        fs::write(&file, cas.iter().map(|ca| ca.cert.as_str()).collect::<String>()).unwrap();
        NodeTls::load(id, identity, &file).unwrap()
    };
    let stranger = load(2, &stranger, &[&root]);
    for (cas, is_wide) in [(&[&root][..], true), (&[&production, &root], true), (&[&production], false)] {
        let node = load(1, &node, cas);
        let connect = async |to: &str| stranger.connect(Stream::socket(to).await?, None).await;
        let outcome = handshake(&node, Port::Peer, connect).await;
        assert_eq!((node.shared_ca.as_deref(), outcome == "node 2"), (is_wide.then_some("CN=root"), is_wide));
    }
    assert_eq!(Ca::new().node(1, "a.test").shared_ca, None);
}

#[test]
fn a_key_of_an_unsupported_kind_is_refused_with_the_kinds_that_work() {
    let ca = Ca::new();
    let files = ca.issue(&Name::Node(1), "a.test");
    // The start of a PKCS #8 key on the curve P-521.
    let key = "MBcCAQAwEAYHKoZIzj0CAQYFK4EEACMEAA==";
    fs::write(&files.key, format!("-----BEGIN PRIVATE KEY-----\n{key}\n-----END PRIVATE KEY-----\n")).unwrap();
    let error = NodeTls::load(1, &files, &ca.file).unwrap_err().to_string();
    assert!(error.contains("node 1.key has a kind of key") && error.contains("not P-521"), "{error}");
}
