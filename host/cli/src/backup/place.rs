//! The options that say where a repository is, and how to get access to it.

use crate::ui::failure::Failure;
use crate::ui::terminal::excerpt;
use clap::{Args, ValueEnum};
use mks_backup::{Credentials, Repository, Target};
use mks_settings::{read_key, resolve_target_paths};
use serde::Deserialize;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

pub(crate) const HEADING: &str = "Repository";
pub(crate) const PLACE_HELP: &str = "A folder, s3://BUCKET/PREFIX, or with --config the name of a target";

#[derive(Clone, Copy, Debug, ValueEnum)]
enum CredentialSource {
    /// --access-key-file and --secret-key-file
    Files,
    /// The cloud's role of this pod, container or machine
    Instance,
}

/// The settings of a repository. The command that has them must have an argument with the id `place`.
#[derive(Clone, Debug, Default, Args)]
#[group(requires = "place")]
pub(crate) struct TargetArgs {
    /// Configuration file with a section [backup.targets.PLACE]; the options below override its settings
    #[arg(long, value_name = "FILE", help_heading = HEADING)]
    config: Option<PathBuf>,
    /// Key that encrypts the repository, from `mks keygen`
    #[arg(long, value_name = "FILE", help_heading = HEADING)]
    key_file: Option<PathBuf>,
    /// Use a repository without encryption; its backups have no users
    #[arg(long, conflicts_with = "key_file", help_heading = HEADING)]
    plain: bool,
    /// Address of the S3 server, such as `https://s3.example.org` [default: AWS]
    #[arg(long, value_name = "URL", help_heading = HEADING)]
    endpoint: Option<String>,
    /// Region of the bucket [default: us-east-1]
    #[arg(long, value_name = "NAME", help_heading = HEADING)]
    region: Option<String>,
    /// Put the bucket into the host name of each request, as some providers require
    #[arg(long, help_heading = HEADING)]
    virtual_hosted: bool,
    /// File with the access key for S3
    #[arg(long, value_name = "FILE", help_heading = HEADING)]
    access_key_file: Option<PathBuf>,
    /// File with the secret key for S3
    #[arg(long, value_name = "FILE", help_heading = HEADING)]
    secret_key_file: Option<PathBuf>,
    /// File with the token of a temporary credential for S3
    #[arg(long, value_name = "FILE", help_heading = HEADING)]
    session_token_file: Option<PathBuf>,
    /// Where the credential for S3 comes from [default: files]
    #[arg(long, value_enum, value_name = "SOURCE", help_heading = HEADING)]
    credentials: Option<CredentialSource>,
    /// CAs that sign the certificate of the S3 server [default: those of the system]
    #[arg(long, value_name = "FILE", help_heading = HEADING)]
    ca_file: Option<PathBuf>,
    /// Allow an endpoint without TLS on another machine
    #[arg(long, help_heading = HEADING)]
    allow_http: bool,
}

/// The repository of a command that reads or deletes backups.
#[derive(Clone, Debug, Args)]
pub(crate) struct FromArgs {
    #[arg(long = "from", value_name = "PLACE", help = PLACE_HELP, help_heading = HEADING)]
    place: String,
    #[command(flatten)]
    target: TargetArgs,
}

impl FromArgs {
    pub(super) async fn open(&self) -> Result<Repository, Failure> {
        self.target.open(&self.place).await
    }
}

impl TargetArgs {
    /// Opens the existing repository in `place`.
    pub(crate) async fn open(&self, place: &str) -> Result<Repository, Failure> {
        let target = self.target(place)?;
        Ok(Repository::open(&target, key_of(&target)?).await?)
    }

    /// Opens the repository in `place`, which may be empty.
    pub(super) async fn open_for_create(&self, place: &str) -> Result<Repository, Failure> {
        let target = self.target(place)?;
        if target.key_file.is_none() && !target.plain {
            let text = "a backup needs a key. Nothing was done; create one with `mks keygen backup.key` and add \
                        --key-file backup.key, or add --plain for backups without encryption";
            return Err(Failure::Usage(text.to_owned()));
        }
        Ok(Repository::open_for_create(&target, key_of(&target)?).await?)
    }

    fn target(&self, place: &str) -> Result<Target, Failure> {
        let mut base = match &self.config {
            Some(file) => configured(file, place)?,
            None => Target { url: place.to_owned(), ..Target::default() },
        };
        resolve_target_paths(&mut base)
            .map_err(|reason| Failure::Usage(format!("can't use the repository: {reason}")))?;
        let given = self.clone();
        Ok(Target {
            url: base.url,
            endpoint: given.endpoint.or(base.endpoint),
            region: given.region.or(base.region),
            virtual_hosted: given.virtual_hosted || base.virtual_hosted,
            access_key_file: given.access_key_file.or(base.access_key_file),
            secret_key_file: given.secret_key_file.or(base.secret_key_file),
            session_token_file: given.session_token_file.or(base.session_token_file),
            credentials: match given.credentials {
                Some(CredentialSource::Files) => Credentials::Files,
                Some(CredentialSource::Instance) => Credentials::Instance,
                None => base.credentials,
            },
            ca_file: given.ca_file.or(base.ca_file),
            allow_http: given.allow_http || base.allow_http,
            key_file: given.key_file.or(base.key_file),
            plain: given.plain || base.plain,
        })
    }
}

fn key_of(target: &Target) -> Result<Option<[u8; 32]>, Failure> {
    let key = target.key_file.as_deref().map(read_key).transpose();
    key.map_err(|error| Failure::Usage(format!("can't use the backup key: {error}")))
}

/// A node's configuration file. The other sections are ignored, so that the file works on a machine without a node.
#[derive(Default, Deserialize)]
#[serde(default)]
struct ConfigFile {
    backup: BackupSection,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct BackupSection {
    targets: BTreeMap<String, Target>,
}

/// Reads the target `name` from a node's configuration file.
fn configured(file: &Path, name: &str) -> Result<Target, Failure> {
    let shown = file.display();
    let text = std::fs::read_to_string(file).map_err(|error| Failure::Usage(format!("can't read {shown}: {error}")))?;
    // The full text of the error quotes the line, which may have the cluster key.
    let parsed = toml::from_str::<ConfigFile>(&text).map_err(|error| {
        let before = text.bytes().take(error.span().map_or(0, |span| span.start));
        let line = 1 + before.filter(|byte| *byte == b'\n').count();
        Failure::Usage(format!("{shown}:{line}: {}", error.message().trim().replace('\n', "; ")))
    });
    let mut targets = parsed?.backup.targets;
    targets.remove(name).ok_or_else(|| {
        let names: Vec<String> = targets.keys().map(excerpt).collect();
        let known = if names.is_empty() { "none".to_owned() } else { names.join(", ") };
        Failure::Usage(format!(
            "{shown} has no section [backup.targets.{}]; its targets: {known}. For a folder or a bucket, leave out \
             --config",
            excerpt(name)
        ))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn target(text: &str, name: &str, options: TargetArgs) -> Result<Target, Failure> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, text).unwrap();
        TargetArgs { config: Some(file.path().to_owned()), ..options }.target(name)
    }

    #[test]
    fn options_override_a_configured_target() {
        let text = "[node]\nid = 1\n[backup.targets.far]\nurl = 's3://b/p'\nregion = 'one'\nkey_file = 'a.key'";
        let found = target(text, "far", TargetArgs { region: Some("two".into()), ..TargetArgs::default() }).unwrap();
        let (url, region, key_file) = ("s3://b/p".into(), Some("two".into()), Some("a.key".into()));
        assert_eq!(found, Target { url, region, key_file, ..Target::default() });
        let error = target(text, "near", TargetArgs::default()).unwrap_err().to_string();
        assert!(error.contains("no section [backup.targets.near]; its targets: far."), "{error}");
    }

    #[test]
    fn an_error_in_the_configuration_does_not_quote_its_line() {
        let error = target("[cluster]\nkey = \"s3cret", "far", TargetArgs::default()).unwrap_err().to_string();
        assert!(error.contains(":2: ") && !error.contains("s3cret") && !error.contains('\n'), "{error}");
    }
}
