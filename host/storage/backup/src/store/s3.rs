//! A repository below a prefix of an S3 bucket.

use super::credential::CredentialFiles;
use super::http::{FailedRequest, Failure, Http};
use super::{ListedFile, ListedPage, Store, too_large};
use crate::error::{Error, ErrorKind, Result, shown};
use crate::target::{Credentials, Target};
use bytes::Bytes;
use mks_tls::WebTls;
use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey as Setting, Checksum};
use object_store::list::{PaginatedListOptions, PaginatedListStore as _};
use object_store::path::Path;
use object_store::{ObjectStore as _, ObjectStoreExt as _, PutMode, RetryConfig};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use tokio::runtime::Runtime;
use tokio::task::JoinSet;

/// The variables by which AWS gives a pod or a container its role. Only [`Credentials::Instance`] reads them.
const ROLE_VARIABLES: [(&str, Setting); 6] = [
    ("AWS_REGION", Setting::Region),
    ("AWS_WEB_IDENTITY_TOKEN_FILE", Setting::WebIdentityTokenFile),
    ("AWS_ROLE_ARN", Setting::RoleArn),
    ("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI", Setting::ContainerCredentialsRelativeUri),
    ("AWS_CONTAINER_CREDENTIALS_FULL_URI", Setting::ContainerCredentialsFullUri),
    ("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", Setting::ContainerAuthorizationTokenFile),
];

/// The result of a request. The error `None` stands for an answer that the S3 client could not parse.
type RequestResult<T> = Result<T, Option<FailedRequest>>;

/// Returns the value of an environment variable.
type Environment<'a> = &'a dyn Fn(&str) -> Option<String>;

pub(super) struct S3 {
    /// Sends the SHA-256 checksum of each upload. A bucket with Object Lock requires that.
    client: AmazonS3,
    /// For uploads to a server that does not know such checksums.
    client_without_checksums: AmazonS3,
    refuses_checksums: AtomicBool,
    /// `None` if the machine has a role.
    credential: Option<Arc<CredentialFiles>>,
    bucket: String,
    /// Empty, or with a slash at its end.
    prefix: String,
    /// Signatures hash each upload, and TLS encrypts it. This runtime keeps both off the caller's thread.
    runtime: Option<Runtime>,
}

/// Leaves out the client, which holds the credential.
impl std::fmt::Debug for S3 {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "s3://{}/{}", self.bucket, self.prefix)
    }
}

impl Drop for S3 {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

impl S3 {
    pub(super) fn new(target: &Target, bucket: &str, prefix: &str) -> Result<Self> {
        Self::in_environment(target, bucket, prefix, &|name| std::env::var(name).ok())
    }

    fn in_environment(target: &Target, bucket: &str, prefix: &str, variable: Environment<'_>) -> Result<Self> {
        let endpoint = target.endpoint_of(bucket)?;
        let is_http = endpoint.as_ref().is_some_and(|endpoint| endpoint.starts_with("http://"));
        let tls = if is_http { Ok(WebTls::without_cas()) } else { WebTls::new(target.ca_file.as_deref()) };
        let tls = tls.map_err(|error| Error::invalid(shown(error), "Set `ca_file` to the CA of the S3 server"))?;
        let has_files = target.credentials != Credentials::Instance;
        let credential = has_files.then(|| CredentialFiles::read(target)).transpose()?.map(Arc::new);
        let mut builder = with_credentials(credential.clone(), variable)
            .with_bucket_name(bucket)
            .with_virtual_hosted_style_request(target.virtual_hosted)
            .with_http_connector(Http::new(tls))
            // The repository retries, and reports why it waits.
            .with_retry(RetryConfig { max_retries: 0, ..RetryConfig::default() })
            .with_disable_bulk_delete(true);
        if let Some(region) = &target.region {
            builder = builder.with_region(region);
        }
        if let Some(endpoint) = &endpoint {
            builder = builder.with_endpoint(endpoint);
        }
        let failed = |error: String| Error::invalid(format!("can't start the S3 client: {error}"), "Check the target");
        let client = builder.clone().with_checksum_algorithm(Checksum::SHA256).build();
        let client = client.map_err(|error| failed(shown(error)))?;
        let client_without_checksums = builder.with_credentials(client.credentials().clone()).build();
        let mut runtime = tokio::runtime::Builder::new_multi_thread();
        let runtime = runtime.worker_threads(1).thread_name("mks-s3").enable_io().enable_time().build();
        Ok(Self {
            client,
            client_without_checksums: client_without_checksums.map_err(|error| failed(shown(error)))?,
            refuses_checksums: false.into(),
            credential,
            bucket: bucket.to_owned(),
            prefix: if prefix.is_empty() { String::new() } else { format!("{prefix}/") },
            runtime: Some(runtime.map_err(|error| failed(shown(error)))?),
        })
    }

    /// Runs a request, and repeats it if the server refuses a credential that has been renewed in its files.
    async fn run<T, F>(&self, path: &str, request: impl Fn(AmazonS3, Path) -> F + Sync) -> RequestResult<T>
    where
        T: Send + 'static,
        F: Future<Output = object_store::Result<T>> + Send + 'static,
    {
        let used = self.credential.as_ref().map(|files| (files, files.current()));
        let answer = self.run_once(path, &request).await;
        let kind = refusal(&answer).map(|(status, code)| classify(status, code, None).0);
        let is_refused = matches!(kind, Some(ErrorKind::Credential | ErrorKind::Denied));
        if is_refused && used.is_some_and(|(files, used)| files.renew(&used)) {
            return self.run_once(path, &request).await;
        }
        answer
    }

    /// Runs a request on the runtime of this store. Dropping the future aborts the request.
    async fn run_once<T, F>(&self, path: &str, request: impl FnOnce(AmazonS3, Path) -> F) -> RequestResult<T>
    where
        T: Send + 'static,
        F: Future<Output = object_store::Result<T>> + Send + 'static,
    {
        let runtime = self.runtime.as_ref().ok_or(None)?;
        let path = Path::parse(format!("{}{path}", self.prefix));
        let mut task = JoinSet::new();
        task.spawn_on(request(self.client.clone(), path.map_err(|_| None)?), runtime.handle());
        task.join_next().await.and_then(Result::ok).ok_or(None)?.map_err(|error| failure_in(&error))
    }

    /// Uploads a file with its checksum, unless the server takes only uploads without one.
    async fn upload(&self, path: &str, content: &Bytes, mode: PutMode) -> RequestResult<()> {
        let put = async |client: &AmazonS3| {
            let request = |_, path| {
                let (client, payload, options) = (client.clone(), content.clone().into(), mode.clone().into());
                async move { client.put_opts(&path, payload, options).await }
            };
            self.run(path, request).await.map(drop)
        };
        if !self.refuses_checksums.load(Relaxed) {
            let answer = put(&self.client).await;
            if !matches!(refusal(&answer), Some((501, _) | (400, "InvalidArgument"))) {
                return answer;
            }
        }
        put(&self.client_without_checksums).await.inspect(|()| self.refuses_checksums.store(true, Relaxed))
    }

    fn explain(&self, verb: &str, path: &str, failed: Option<FailedRequest>) -> Error {
        let (server, failure) = failed.map(|failed| (failed.origin, failed.failure)).unzip();
        let server = shown(server.as_deref().unwrap_or("the server"));
        let action = format!("{verb} {self:?}{path}");
        let (kind, problem, remedy) = match failure {
            Some(Failure::Refused { status, code, region }) => {
                let (kind, problem, remedy) = classify(status.as_u16(), &code, region.as_deref());
                let answer = if code.is_empty() { status.to_string() } else { code };
                (kind, format!("{server} {problem} ({answer})"), remedy)
            }
            Some(Failure::Connection(why)) => {
                let remedy = "Check the endpoint, the network and the server";
                (ErrorKind::Unreachable, format!("{server} is unreachable ({})", shown(why)), remedy.into())
            }
            Some(Failure::Tls(why)) => {
                let remedy = "Check the host and the scheme of the endpoint, and set `ca_file` to the server's CA";
                (ErrorKind::Invalid, format!("TLS with {server} failed ({})", shown(why)), remedy.into())
            }
            Some(Failure::TooLarge) => return too_large(path),
            None => (ErrorKind::Store, format!("{server} does not answer like S3"), NOT_S3.into()),
        };
        Error::new(kind, format!("can't {action}: {problem}"), remedy)
    }
}

const NOT_S3: &str = "Check that the endpoint is the S3 port of the server, and read the server's log";

/// Without the files of a credential, the client asks the cloud for the role of its machine.
fn with_credentials(files: Option<Arc<CredentialFiles>>, variable: Environment<'_>) -> AmazonS3Builder {
    if let Some(files) = files {
        return AmazonS3Builder::new().with_credentials(files);
    }
    let set = ROLE_VARIABLES.into_iter().filter_map(|(name, setting)| Some((setting, variable(name)?)));
    set.fold(AmazonS3Builder::new(), |builder, (setting, value)| builder.with_config(setting, value))
}

fn failure_in(error: &(dyn std::error::Error + 'static)) -> Option<FailedRequest> {
    std::iter::successors(Some(error), |error| error.source()).find_map(|error| error.downcast_ref().cloned())
}

/// The status and the error code with which the server has refused a request.
fn refusal<T>(answer: &RequestResult<T>) -> Option<(u16, &str)> {
    match answer {
        Err(Some(FailedRequest { failure: Failure::Refused { status, code, .. }, .. })) => {
            Some((status.as_u16(), code))
        }
        _ => None,
    }
}

/// Whether the bucket exists, but the file does not.
fn is_absent<T>(answer: &RequestResult<T>) -> bool {
    matches!(refusal(answer), Some((_, "NoSuchKey")))
}

/// The kind of an error answer, what it says about the server, and the remedy.
fn classify(status: u16, code: &str, region: Option<&str>) -> (ErrorKind, &'static str, String) {
    let (kind, problem, remedy) = match (status, code) {
        (_, "NoSuchBucket") => (ErrorKind::NoBucket, "has no such bucket", "Create the bucket, or correct the url"),
        (_, "ExpiredToken" | "TokenRefreshRequired") => {
            (ErrorKind::Credential, "says that the credential has expired", "Save a new one in the credential files")
        }
        (_, "InvalidAccessKeyId" | "InvalidToken" | "InvalidTokenId" | "InvalidClientTokenId") | (401, _) => (
            ErrorKind::Credential,
            "does not know the credential, which is wrong or has expired",
            "Save a valid one in the credential files",
        ),
        (_, "SignatureDoesNotMatch") => {
            (ErrorKind::Credential, "rejects the secret key", "Save the secret of this access key in `secret_key_file`")
        }
        (_, "RequestTimeTooSkewed") => {
            (ErrorKind::Store, "has another time", "Correct the clock of this machine (NTP)")
        }
        (301 | 307, _) | (_, "AuthorizationHeaderMalformed" | "InvalidRegion") => {
            let remedy = format!("Set `region` to {}, and check the endpoint", region.unwrap_or("that of the bucket"));
            return (ErrorKind::Invalid, "has the bucket in another region", remedy);
        }
        (507, _) | (_, "QuotaExceeded" | "XMinioAdminBucketQuotaExceeded") => {
            (ErrorKind::Full, "has no space left", "Free space or raise the quota there, or delete old backups")
        }
        (_, "InvalidObjectState") => (
            ErrorKind::Archived,
            "has moved the file to an archive",
            "Bring the file back with the provider's tools, and end the lifecycle rule that archives these files",
        ),
        (_, "SecondLevelDomainForbidden" | "PathStyleDomainForbidden") => {
            (ErrorKind::Invalid, "wants the bucket in the host name", "Set `virtual_hosted`")
        }
        (403, _) => (
            ErrorKind::Denied,
            "denies access",
            "Check that the credential has not expired, and may get, put, list and delete objects below the prefix",
        ),
        (429 | 503, _) => (ErrorKind::Unreachable, "is overloaded or not ready", "Try later, or with a lower rate"),
        (408 | 409 | 500 | 502 | 504, _) | (_, "RequestTimeout" | "IncompleteBody" | "XAmzContentSHA256Mismatch") => {
            (ErrorKind::Unreachable, "failed", "Check the network, and read the server's log")
        }
        _ => (ErrorKind::Store, "refuses the request", NOT_S3),
    };
    (kind, problem, remedy.into())
}

#[async_trait::async_trait]
impl Store for S3 {
    async fn get(&self, path: &str, bytes_max: u64) -> Result<Option<Bytes>> {
        match self.run(path, |client, path| async move { client.get(&path).await?.bytes().await }).await {
            Ok(content) if content.len() as u64 > bytes_max => Err(too_large(path)),
            Ok(content) => Ok(Some(content)),
            answer if is_absent(&answer) => Ok(None),
            Err(failure) => Err(self.explain("read", path, failure)),
        }
    }

    async fn put(&self, path: &str, content: Bytes) -> Result<()> {
        self.upload(path, &content, PutMode::Overwrite).await.map_err(|failure| self.explain("write", path, failure))
    }

    async fn put_new(&self, path: &str, content: Bytes) -> Result<bool> {
        // Some servers ignore the condition of a put, and others refuse it.
        match self.get(path, super::FILE_BYTES_MAX).await {
            Ok(None) => {}
            Err(error) if !error.is_of_one_file() => return Err(error),
            _ => return Ok(false),
        }
        let answer = self.upload(path, &content, PutMode::Create).await;
        match refusal(&answer).map(|(status, _)| status) {
            Some(304 | 412) => Ok(false),
            Some(501) => self.put(path, content).await.map(|()| true),
            _ => answer.map(|()| true).map_err(|failure| self.explain("write", path, failure)),
        }
    }

    async fn remove(&self, path: &str) -> Result<()> {
        let answer = self.run(path, |client, path| async move { client.delete(&path).await }).await;
        if is_absent(&answer) { Ok(()) } else { answer.map_err(|failure| self.explain("remove", path, failure)) }
    }

    async fn list(&self, folder: &str, page_token: Option<String>) -> Result<ListedPage> {
        let list = |client: AmazonS3, folder: Path, page_token| async move {
            let prefix = format!("{folder}/");
            let options = PaginatedListOptions { page_token, ..PaginatedListOptions::default() };
            let page = client.list_paginated(Some(&prefix), options).await?;
            let files = page.result.objects.into_iter().map(|file| {
                let name = file.location.as_ref().get(prefix.len()..).unwrap_or_default().to_owned();
                ListedFile { name, bytes: file.size }
            });
            Ok((files.collect(), page.page_token))
        };
        let answer = self.run(folder, |client, folder| list(client, folder, page_token.clone())).await;
        answer.map_err(|failure| self.explain("list", folder, failure))
    }

    async fn list_root(&self) -> Result<Vec<String>> {
        let list = |client: AmazonS3, prefix: String| async move {
            let options = PaginatedListOptions { delimiter: Some("/".into()), ..PaginatedListOptions::default() };
            let page = client.list_paginated(Some(&prefix), options).await?.result;
            let paths = page.common_prefixes.into_iter().chain(page.objects.into_iter().map(|file| file.location));
            // Web consoles create a folder as an empty file that is named like the prefix.
            Ok(paths.filter_map(|path| Some(path.as_ref().strip_prefix(&prefix)?.to_owned())).collect())
        };
        let answer = self.run("", |client, _| list(client, self.prefix.clone())).await;
        answer.map_err(|failure| self.explain("list", "", failure))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::servers::{Treatment, proxy};
    use std::sync::mpsc::channel;

    const ROLE: &str = r#"{
        "AccessKeyId": "role-key", "SecretAccessKey": "secret", "Token": "session", "Expiration": "2099-01-01T00:00:00Z"
    }"#;

    #[tokio::test]
    async fn a_credential_that_is_renewed_in_its_files_replaces_a_refused_one() {
        let endpoint = proxy(String::new(), |head| {
            if head.contains("Credential=renewed/") {
                Treatment::Answer("")
            } else {
                Treatment::Refuse(400, "ExpiredToken")
            }
        });
        let key = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&key, "expired").unwrap();
        let target = Target {
            url: "s3://bucket".into(),
            endpoint,
            access_key_file: Some(key.path().into()),
            secret_key_file: Some(key.path().into()),
            ..Target::default()
        };
        let store = S3::in_environment(&target, "bucket", "", &|_| None).unwrap();
        assert_eq!(store.put("a", "content".into()).await.unwrap_err().kind(), ErrorKind::Credential);
        std::fs::write(&key, "renewed").unwrap();
        let (one, other) = tokio::join!(store.put("a", "content".into()), store.put("b", "content".into()));
        one.and(other).unwrap();
    }

    #[tokio::test]
    async fn instance_credentials_come_from_the_service_that_the_environment_names() {
        let (sender, heads) = channel();
        let endpoint = proxy(String::new(), move |head| {
            sender.send(head.to_owned()).unwrap();
            Treatment::Answer(if head.starts_with("GET /role ") { ROLE } else { "" })
        });
        let (service, token) =
            (format!("{}/role", endpoint.as_ref().unwrap()), tempfile::NamedTempFile::new().unwrap());
        std::fs::write(&token, "pod-token").unwrap();
        let variable = |name: &str| match name {
            "AWS_CONTAINER_CREDENTIALS_FULL_URI" => Some(service.clone()),
            "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE" => Some(token.path().display().to_string()),
            _ => None,
        };
        let credentials = Credentials::Instance;
        let target = Target { url: "s3://bucket".into(), endpoint, credentials, ..Target::default() };
        let store = S3::in_environment(&target, "bucket", "", &variable).unwrap();
        // Check this before the first request. A client that ignores the variables would ask the machine's real cloud.
        let provider = format!("{:?}", store.client.credentials());
        assert!(provider.contains(&format!("url: {service:?}")), "{provider}");

        for path in ["a", "b"] {
            store.put(path, "content".into()).await.unwrap();
        }
        let heads: Vec<_> = heads.try_iter().collect();
        let [role, first, second] = &heads[..] else { panic!("the credential is not fetched just once: {heads:?}") };
        assert!(role.starts_with("GET /role ") && role.contains("authorization: pod-token"), "{role}");
        for put in [first, second] {
            assert!(put.contains("Credential=role-key/") && put.contains("x-amz-security-token: session"), "{put}");
        }
    }
}
