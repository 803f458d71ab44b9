//! Where a repository is, and how to get access to it.

use crate::error::{Error, Result, shown};
use serde::Deserialize;
use std::io::Read as _;
use std::path::{Path, PathBuf};
use url::{Host, Url};

/// Session tokens have a few KiB.
const CREDENTIAL_BYTES_MAX: u64 = 16 << 10;
const URL_FORMS: &str = "Use a folder, file:///folder or s3://bucket/prefix";

/// Where the credential for S3 comes from.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Credentials {
    /// From the files that the target names.
    #[default]
    Files,
    /// From the cloud: the role of the pod, the container or the machine.
    Instance,
}

/// The place of a repository: the section `[backup.targets.NAME]` of a node, or the options of a command.
#[derive(Clone, PartialEq, Eq, Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Target {
    /// A folder, `file:///folder` or `s3://bucket/prefix`.
    pub url: String,
    /// The address of an S3 server, such as `https://s3.example.org`. The default is AWS.
    pub endpoint: Option<String>,
    /// The region of the bucket. The default is `us-east-1`.
    pub region: Option<String>,
    /// Puts the bucket into the host name of each request, instead of its path.
    pub virtual_hosted: bool,
    pub access_key_file: Option<PathBuf>,
    pub secret_key_file: Option<PathBuf>,
    /// The token of a temporary credential.
    pub session_token_file: Option<PathBuf>,
    pub credentials: Credentials,
    /// The CAs that sign the certificate of the S3 server. The default is those of the system.
    pub ca_file: Option<PathBuf>,
    /// Allows an `http://` endpoint on another machine.
    pub allow_http: bool,
    /// The key that encrypts the repository, from `mks keygen`.
    pub key_file: Option<PathBuf>,
    /// Turns encryption off.
    pub plain: bool,
}

/// A parsed [`Target::url`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Location {
    Folder(PathBuf),
    S3 { bucket: String, prefix: String },
}

impl Target {
    /// Checks that the settings suffice to create backups. Reads no file, and uses no network.
    ///
    /// # Errors
    /// [`ErrorKind::Invalid`](crate::ErrorKind::Invalid), with the setting to change.
    pub fn check(&self) -> Result<()> {
        self.location()?;
        self.check_encryption(self.key_file.is_some())
    }

    /// The folder of the repository, if the target is a valid folder.
    #[must_use]
    pub fn folder(&self) -> Option<PathBuf> {
        if let Ok(Location::Folder(folder)) = self.location() { Some(folder) } else { None }
    }

    pub(crate) fn check_encryption(&self, has_key: bool) -> Result<()> {
        match (has_key, self.plain) {
            (true, true) => Err(Error::invalid("the backup target has both a key file and `plain`", "Remove one")),
            (false, false) => Err(Error::invalid(
                "the backup target has no key file",
                "Create one with `mks keygen backup.key`, or set `plain` for backups without encryption",
            )),
            _ => Ok(()),
        }
    }

    /// Parses the URL, and checks the settings that belong to it.
    pub(crate) fn location(&self) -> Result<Location> {
        // The URL is not shown, as it could have a password.
        let invalid = |problem: &str| Error::invalid(format!("the url of the backup target {problem}"), URL_FORMS);
        let folder = match self.url.split_once("://") {
            Some(("s3", rest)) => return self.check_s3().and_then(|()| parse_s3(rest)),
            Some(("file", path)) if path.starts_with('/') => {
                let decoded = percent_encoding::percent_decode_str(path).decode_utf8();
                decoded.map_err(|_| invalid("is not UTF-8"))?.into_owned()
            }
            Some(("file", _)) => return Err(invalid("has no absolute path after file://")),
            Some(("http" | "https", _)) => return Err(invalid("is a web address, which belongs in `endpoint`")),
            Some(_) => return Err(invalid("has an unknown scheme")),
            None if self.url.is_empty() => return Err(invalid("is missing")),
            None if self.url.starts_with("s3:") => return Err(invalid("lacks the two slashes after s3:")),
            None => self.url.clone(),
        };
        let only_for_s3 = [
            ("endpoint", self.endpoint.is_some()),
            ("region", self.region.is_some()),
            ("virtual_hosted", self.virtual_hosted),
            ("access_key_file", self.access_key_file.is_some()),
            ("secret_key_file", self.secret_key_file.is_some()),
            ("session_token_file", self.session_token_file.is_some()),
            ("credentials", self.credentials == Credentials::Instance),
            ("ca_file", self.ca_file.is_some()),
            ("allow_http", self.allow_http),
        ];
        match only_for_s3.into_iter().find(|(_, is_set)| *is_set) {
            Some((setting, _)) => Err(Error::invalid(
                format!("the backup target is a folder, but has `{setting}`, which is for S3"),
                "Remove that setting, or use a url of the form s3://bucket/prefix",
            )),
            None => Ok(Location::Folder(folder.into())),
        }
    }

    fn check_s3(&self) -> Result<()> {
        let files = [&self.access_key_file, &self.secret_key_file, &self.session_token_file].map(Option::is_some);
        match (self.credentials, files) {
            (Credentials::Files, [true, true, _]) | (Credentials::Instance, [false, false, false]) => {}
            (Credentials::Files, _) => {
                return Err(Error::invalid(
                    "the backup target needs `access_key_file` and `secret_key_file`; the environment is not read",
                    "Set both, or set `credentials` to \"instance\" to use the role of this machine",
                ));
            }
            (Credentials::Instance, _) => {
                let problem = "the backup target has credential files, and `credentials` is \"instance\"";
                return Err(Error::invalid(problem, "Remove one of the two"));
            }
        }
        if let Some(region) = self.region.as_ref().filter(|region| !is_word(region, "-_")) {
            let problem = format!("the region \"{}\" of the backup target is invalid", shown(region));
            return Err(Error::invalid(problem, "Use a name such as eu-central-1"));
        }
        match self.endpoint()? {
            Some(url) if self.virtual_hosted && url.domain().is_none() => Err(Error::invalid(
                "the backup target has `virtual_hosted`, but its endpoint is an IP address",
                "Use the host name of the server, or remove that setting",
            )),
            _ => Ok(()),
        }
    }

    /// The endpoint for the S3 client. With `virtual_hosted`, its host name begins with the bucket.
    pub(crate) fn endpoint_of(&self, bucket: &str) -> Result<Option<String>> {
        let separator = if self.virtual_hosted { format!("://{bucket}.") } else { "://".to_owned() };
        Ok(self.endpoint()?.map(|url| url.as_str().trim_end_matches('/').replacen("://", &separator, 1)))
    }

    /// The checked endpoint, in the normal form that signatures use: in lower case, and without a default port.
    fn endpoint(&self) -> Result<Option<Url>> {
        let Some(endpoint) = &self.endpoint else { return Ok(None) };
        let Some(url) = Url::parse(endpoint).ok().filter(is_endpoint) else {
            let remedy = "Use https://HOST or https://HOST:PORT, without a user, a password or a query";
            return Err(Error::invalid("the endpoint of the backup target is invalid", remedy));
        };
        let is_loopback = match url.host() {
            Some(Host::Ipv4(ip)) => ip.is_loopback(),
            Some(Host::Ipv6(ip)) => ip.is_loopback(),
            host => host == Some(Host::Domain("localhost")),
        };
        if url.scheme() == "http" && !is_loopback && !self.allow_http {
            let problem = format!("the endpoint {url} has no TLS, and is not on this machine");
            return Err(Error::invalid(problem, "Use https://, or set `allow_http` if you trust the network"));
        }
        Ok(Some(url))
    }
}

/// Whether `text` is not empty, and has only ASCII letters, digits and the characters of `also`.
fn is_word(text: &str, also: &str) -> bool {
    !text.is_empty() && text.chars().all(|character| character.is_ascii_alphanumeric() || also.contains(character))
}

fn is_endpoint(url: &Url) -> bool {
    matches!(url.scheme(), "http" | "https")
        && (url.username(), url.password(), url.query(), url.fragment()) == ("", None, None, None)
        && url.domain().is_none_or(|domain| is_word(domain, ".-_"))
        && is_word(url.path(), "/-_")
}

fn parse_s3(rest: &str) -> Result<Location> {
    let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
    if !is_word(bucket, ".-_") || bucket.starts_with('.') {
        let remedy = "Use s3://bucket/prefix. The address of the server belongs in `endpoint`";
        return Err(Error::invalid("the url of the backup target has no valid bucket name", remedy));
    }
    let prefix = prefix.trim_end_matches('/');
    let is_segment = |segment: &str| is_word(segment, ".-_=+@") && !matches!(segment, "." | "..");
    if !prefix.is_empty() && !prefix.split('/').all(is_segment) {
        let problem = format!("the prefix \"{}\" of the backup target is invalid", shown(prefix));
        return Err(Error::invalid(problem, "Use letters, digits and . - _ = + @, with single slashes between them"));
    }
    Ok(Location::S3 { bucket: bucket.to_owned(), prefix: prefix.to_owned() })
}

/// Reads a file with one access key, secret key or token. Ignores a byte order mark, and white space around the value.
pub(crate) fn read_credential(setting: &str, path: &Path) -> Result<String> {
    let file = format!("the {setting} {}", shown(path.display()));
    let mut bytes = Vec::new();
    std::fs::File::open(path).and_then(|open| open.take(CREDENTIAL_BYTES_MAX + 1).read_to_end(&mut bytes)).map_err(
        |error| {
            let problem = format!("can't read {file}: {}", mks_tls::explain_unreadable(&error));
            Error::invalid(problem, "Check the path and the owner of the file")
        },
    )?;
    let text = String::from_utf8_lossy(&bytes);
    let value = text.trim_start_matches('\u{feff}').trim();
    if value.is_empty() || bytes.len() as u64 > CREDENTIAL_BYTES_MAX || !value.bytes().all(|b| b.is_ascii_graphic()) {
        let problem = format!("{file} does not hold one credential");
        return Err(Error::invalid(problem, "Save only the value in it, as one line of UTF-8 text"));
    }
    Ok(value.to_owned())
}
