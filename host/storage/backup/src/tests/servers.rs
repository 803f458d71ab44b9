//! A real S3 server on loopback, and a proxy that disturbs requests.
//!
//! The server is `minio` from the PATH, or SeaweedFS if `MKS_TEST_WEED` names its program.

use super::cluster::KEY;
use super::stores::skipped;
use crate::system::random_bytes;
use crate::{ErrorKind, Repository, Target};
use bytes::Bytes;
use object_store::aws::{AwsAuthorizer, AwsCredential};
use object_store::client::HttpRequestBody;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::path::PathBuf;
use std::process::{Child, Command};
use std::sync::Arc;
use std::time::{Duration, Instant};

pub(super) const ACCESS_KEY: &str = "backup-test";
pub(super) const SECRET_KEY: &str = "hunter2/secret+key";
/// Each server has its own loopback address, so its four ports are free, also at a restart. The ports still differ, as
/// SeaweedFS names Unix sockets after them.
const FIRST_PORT: u16 = 19_320;
const START_TIMEOUT: Duration = Duration::from_secs(180);
const WEED_USERS: &str = r#"{"identities": [
  {"name": "admin", "credentials": [{"accessKey": "backup-test", "secretKey": "hunter2/secret+key"}],
   "actions": ["Admin", "Read", "List", "Write"]},
  {"name": "reader", "credentials": [{"accessKey": "reader", "secretKey": "hunter2"}], "actions": ["Read", "List"]}],
  "serviceAccounts": [{"id": "sa-old", "parentUser": "admin", "expiration": 1,
   "credential": {"accessKey": "expired", "secretKey": "hunter2"}}]}"#;

pub(super) struct Server {
    pub(super) folder: tempfile::TempDir,
    pub(super) ip: Ipv4Addr,
    port: u16,
    pub(super) weed: Option<PathBuf>,
    /// The CA of the server's certificate, if it has one in `certs/`.
    pub(super) ca: Option<PathBuf>,
    process: Option<Child>,
}

impl Drop for Server {
    fn drop(&mut self) {
        self.kill();
    }
}

impl Server {
    /// A server that is not started yet. `None` if the machine has no program for it.
    pub(super) fn find() -> Option<Self> {
        let weed = std::env::var_os("MKS_TEST_WEED").map(PathBuf::from);
        let path = std::env::var_os("PATH").unwrap_or_default();
        if weed.is_none() && !std::env::split_paths(&path).any(|folder| folder.join("minio").is_file()) {
            skipped("there is no minio on the PATH; ./dev test installs it if the machine has micromamba");
            return None;
        }
        let [a, b, c] = random_bytes().map(|byte| byte % 250 + 2);
        Some(Self {
            folder: tempfile::tempdir().unwrap(),
            ip: Ipv4Addr::new(127, a, b, c),
            port: FIRST_PORT + 4 * (u16::from_le_bytes([b, c]) % 800),
            weed,
            ca: None,
            process: None,
        })
    }

    pub(super) async fn start() -> Option<Self> {
        let mut server = Self::find()?;
        server.run().await;
        Some(server)
    }

    pub(super) fn address(&self) -> String {
        format!("{}:{}", self.ip, self.port)
    }

    fn command(&self) -> Command {
        let mut command = Command::new(self.weed.as_deref().unwrap_or("minio".as_ref()));
        command.current_dir(self.folder.path()).env_clear().env("HOME", self.folder.path()).arg("server");
        command.env("PATH", std::env::var_os("PATH").unwrap_or_default());
        std::fs::create_dir_all(self.folder.path().join("data")).unwrap();
        if self.weed.is_none() {
            command.args(["data", "--quiet", "--certs-dir", "certs", "--address", &self.address()]);
            command.envs([("MINIO_ROOT_USER", ACCESS_KEY), ("MINIO_ROOT_PASSWORD", SECRET_KEY)]);
            command.envs(["MINIO_UPDATE", "MINIO_BROWSER", "MINIO_CALLHOME_ENABLE"].map(|name| (name, "off")));
            return command;
        }
        std::fs::write(self.folder.path().join("users.json"), WEED_USERS).unwrap();
        command.args(["-ip", "-ip.bind", "-s3.ip.bind", "-metricsIp"].map(|flag| format!("{flag}={}", self.ip)));
        let ports = ["s3", "master", "volume", "filer"].into_iter().zip(self.port..);
        command.args(ports.map(|(service, port)| format!("-{service}.port={port}")));
        command.args(["-dir=data", "-s3", "-s3.config=users.json", "-s3.port.iceberg=0", "-master.telemetry=false"]);
        command.args(["-master.volumeSizeLimitMB=64", "-volume.max=50", "-volume.minFreeSpace=0"]);
        command.args(["-filer.localSocket=filer.sock", "-s3.localSocket=s3.sock"]);
        if self.ca.is_some() {
            command.args(["-s3.cert.file=certs/public.crt", "-s3.key.file=certs/private.key"]);
        }
        command
    }

    /// Starts the server, and waits until it stores a file in the bucket `backups`.
    pub(super) async fn run(&mut self) {
        let (path, began) = (self.folder.path().join("log"), Instant::now());
        let log = std::fs::File::create(&path).unwrap();
        self.process = Some(self.command().stdout(log.try_clone().unwrap()).stderr(log).spawn().unwrap());
        let store = crate::store::open(&self.target("")).await.unwrap();
        let stranger =
            crate::store::open(&Target { access_key_file: self.file("unknown"), ..self.target("") }).await.unwrap();
        let is_ready = async || {
            store.put("ready", Bytes::from_static(b"ready")).await?;
            // MinIO serves its root user before it has loaded the other users.
            stranger.list_root().await.err().filter(|error| error.kind() == ErrorKind::Unreachable).map_or(Ok(()), Err)
        };
        while let Err(error) = is_ready().await {
            if error.kind() == ErrorKind::NoBucket {
                // A put without a path creates the bucket. Its answer has no ETag, which the client reports.
                let _ = store.put("", Bytes::new()).await;
            }
            let has_ended = self.process.as_mut().unwrap().try_wait().unwrap().is_some();
            assert!(
                !has_ended && began.elapsed() < START_TIMEOUT,
                "{error}\n{}",
                std::fs::read_to_string(&path).unwrap()
            );
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    pub(super) fn kill(&mut self) {
        if let Some(mut process) = self.process.take() {
            let _ = process.kill();
            let _ = process.wait();
        }
    }

    /// Saves a credential as an editor on Windows would.
    pub(super) fn file(&self, content: &str) -> Option<PathBuf> {
        let path = self.folder.path().join(blake3::hash(content.as_bytes()).to_hex().as_str());
        std::fs::write(&path, format!("\u{feff}{content}\r\n")).unwrap();
        Some(path)
    }

    pub(super) fn target(&self, prefix: &str) -> Target {
        Target {
            url: format!("s3://backups/{prefix}"),
            endpoint: Some(format!("http{}://{}", if self.ca.is_some() { "s" } else { "" }, self.address())),
            access_key_file: self.file(ACCESS_KEY),
            secret_key_file: self.file(SECRET_KEY),
            ca_file: self.ca.clone(),
            ..Target::default()
        }
    }

    /// A target whose credential may only read. In MinIO it is temporary, and expires after 15 minutes.
    pub(super) fn reader(&self, prefix: &str) -> Target {
        if self.weed.is_some() {
            return Target {
                access_key_file: self.file("reader"),
                secret_key_file: self.file("hunter2"),
                ..self.target(prefix)
            };
        }
        let allow = r#""Effect":"Allow","Action":["s3:GetObject","s3:ListBucket"],"Resource":["arn:aws:s3:::*"]"#;
        let policy = format!(r#"{{"Version":"2012-10-17","Statement":[{{{allow}}}]}}"#);
        let policy = percent_encoding::utf8_percent_encode(&policy, percent_encoding::NON_ALPHANUMERIC);
        let form = format!("Action=AssumeRole&Version=2011-06-15&DurationSeconds=900&Policy={policy}");
        let answer = self.send_signed("sts", "POST /", &[("content-type", "application/x-www-form-urlencoded")], &form);
        let file =
            |name| self.file(answer.split_once(&format!("<{name}>")).expect(&answer).1.split('<').next().unwrap());
        let [access_key_file, secret_key_file, session_token_file] =
            ["AccessKeyId", "SecretAccessKey", "SessionToken"].map(file);
        Target { access_key_file, secret_key_file, session_token_file, ..self.target(prefix) }
    }

    /// Creates a bucket in which no user can remove a version of a file for a day.
    pub(super) fn create_locked_bucket(&self, name: &str) {
        let created =
            self.send_signed("s3", &format!("PUT /{name}"), &[("x-amz-bucket-object-lock-enabled", "true")], "");
        let rule = "<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled><Rule><DefaultRetention>\
                    <Mode>COMPLIANCE</Mode><Days>1</Days></DefaultRetention></Rule></ObjectLockConfiguration>";
        let configured = self.send_signed("s3", &format!("PUT /{name}?object-lock="), &[], rule);
        assert!(
            [&created, &configured].iter().all(|answer| answer.starts_with("HTTP/1.1 200")),
            "{created}{configured}"
        );
    }

    /// Sends a request of the root user, such as `POST /`. Returns the whole answer.
    fn send_signed(&self, service: &str, line: &str, headers: &[(&str, &str)], body: &str) -> String {
        let (method, path) = line.split_once(' ').unwrap();
        let request = hyper::Request::builder().method(method).uri(format!("http://{}{path}", self.address()));
        let request = headers.iter().fold(request, |request, (name, value)| request.header(*name, *value));
        let mut request = request.body(HttpRequestBody::from(body.to_owned())).unwrap();
        let root = AwsCredential { key_id: ACCESS_KEY.into(), secret_key: SECRET_KEY.into(), token: None };
        AwsAuthorizer::new(&root, service, "us-east-1").try_authorize(&mut request, None).unwrap();
        let headers = request.headers().iter().map(|(name, value)| format!("{name}: {}\r\n", value.to_str().unwrap()));
        let head = format!("{line} HTTP/1.1\r\nhost: {}\r\ncontent-length: {}\r\n", self.address(), body.len());
        let head = head + &headers.collect::<String>();
        String::from_utf8(exchange(&self.address(), &head, body.as_bytes()).unwrap()).unwrap()
    }
}

pub(super) async fn open(target: &Target) -> crate::error::Result<Repository> {
    Repository::open_for_create(target, Some(KEY)).await
}

/// Sends one request, whose `head` lacks the empty line, and returns the whole answer.
fn exchange(address: &str, head: &str, body: &[u8]) -> std::io::Result<Vec<u8>> {
    let (mut server, mut answer) = (TcpStream::connect(address)?, Vec::new());
    server.write_all(&[head.as_bytes(), b"connection: close\r\n\r\n", body].concat())?;
    server.read_to_end(&mut answer).map(|_| answer)
}

/// What the proxy does with a request.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Treatment {
    Pass,
    /// Answers with the status 200 and this body.
    Answer(&'static str),
    /// Answers with this status and this error code, and repeats the request in the text, as AWS does.
    Refuse(u16, &'static str),
    /// Passes on half of the request's body, and closes both connections.
    CutRequest,
    /// Passes on the request, and closes the connection in the middle of the answer's body.
    CutAnswer,
}

/// Starts a proxy on loopback, and returns its endpoint. `treat` gets the head of each request.
pub(crate) fn proxy(server: String, treat: impl Fn(&str) -> Treatment + Send + Sync + 'static) -> Option<String> {
    let (listener, treat) = (TcpListener::bind("127.0.0.1:0").unwrap(), Arc::new(treat));
    let endpoint = format!("http://{}", listener.local_addr().unwrap());
    std::thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let (server, treat) = (server.clone(), treat.clone());
            std::thread::spawn(move || relay(&client, &server, &*treat));
        }
    });
    Some(endpoint)
}

fn relay(mut client: &TcpStream, server: &str, treat: &dyn Fn(&str) -> Treatment) -> std::io::Result<()> {
    let (mut reader, mut head) = (BufReader::new(client), String::new());
    while reader.read_line(&mut head)? > 2 {}
    let Some(head) = head.strip_suffix("\r\n") else { return Ok(()) };
    let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
    let mut body = vec![0; length.unwrap_or(0)];
    reader.read_exact(&mut body)?;
    match treat(head) {
        Treatment::Pass => client.write_all(&exchange(server, head, &body)?),
        Treatment::Answer(body) => {
            let head = "HTTP/1.1 200 OK\r\nconnection: close\r\netag: \"1\"";
            write!(client, "{head}\r\ncontent-length: {}\r\n\r\n{body}", body.len())
        }
        Treatment::Refuse(status, code) => {
            let xml = format!("<?xml version=\"1.0\"?>\n<Error><Code>{code}</Code><Region>eu-7</Region>{head}</Error>");
            write!(client, "HTTP/1.1 {status} No\r\nconnection: close\r\ncontent-length: {}\r\n\r\n{xml}", xml.len())
        }
        Treatment::CutRequest if body.len() < 2 => Ok(()),
        Treatment::CutRequest => {
            TcpStream::connect(server)?.write_all(&[head.as_bytes(), b"\r\n", &body[..body.len() / 2]].concat())
        }
        Treatment::CutAnswer => {
            let answer = exchange(server, head, &body)?;
            let body_begins = answer.windows(4).position(|bytes| bytes == b"\r\n\r\n").unwrap_or(0) + 2;
            client.write_all(&answer[..(body_begins.midpoint(answer.len())).min(answer.len())])
        }
    }
}
