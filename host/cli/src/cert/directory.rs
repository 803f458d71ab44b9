//! The directory of a private CA: `ca.crt`, `ca.key`, and a subdirectory for each node and user.

use crate::os::state_file;
use crate::rpc::credentials::{CA_FILE, CERT_FILE, KEY_FILE};
use anyhow::{Context as _, Result};
use mks_tls::{Authority, Identity, Name, Validity, read_certificates};
use std::fs::{self, DirBuilder, Permissions};
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

const CA_KEY_FILE: &str = "ca.key";
const CA_LIFETIME: Duration = Duration::from_secs(3_653 * 86_400);

pub(super) struct CaDirectory {
    path: PathBuf,
    authority: Authority,
}

/// The validity of a CA: ten years, or longer if the certificates that it signs last longer.
fn ca_validity(signed: Validity) -> Validity {
    Validity { until: signed.until.max(SystemTime::now() + CA_LIFETIME), ..signed }
}

/// Writes a world-readable file that holds no secret. Other files are readable only by their owner.
pub(super) fn write_public(path: &Path, text: &str) -> Result<()> {
    state_file::replace(path, text.as_bytes())?;
    Ok(fs::set_permissions(path, Permissions::from_mode(0o644))?)
}

fn create_private(path: &Path) -> Result<()> {
    DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(path)
        .with_context(|| format!("can't create {}", path.display()))
}

/// The subdirectories that have a certificate.
pub(super) fn holders_in(path: &Path) -> Result<Vec<PathBuf>> {
    let entries = fs::read_dir(path).with_context(|| format!("can't read {}", path.display()))?;
    let mut holders: Vec<_> = entries.flatten().map(|entry| entry.path()).collect();
    holders.retain(|holder| holder.join(CERT_FILE).is_file());
    holders.sort();
    Ok(holders)
}

impl CaDirectory {
    pub(super) fn create(path: &Path, signed: Validity) -> Result<Self> {
        let ca = Authority::create(ca_validity(signed))?;
        create_private(path)?;
        state_file::replace(&path.join(CA_KEY_FILE), ca.key.as_bytes())?;
        write_public(&path.join(CA_FILE), &ca.cert)?;
        Self::open(path)
    }

    pub(super) fn open(path: &Path) -> Result<Self> {
        let authority = Authority::open(&Identity { cert: path.join(CA_FILE), key: path.join(CA_KEY_FILE) });
        let authority = authority.context("name the directory that `mks cert init` has created")?;
        Ok(Self { path: path.to_owned(), authority })
    }

    pub(super) fn path_of(&self, name: &Name) -> PathBuf {
        match name {
            Name::Node(id) => self.path.join(format!("node-{id}")),
            Name::User(name) => self.path.join(name),
        }
    }

    /// Writes a new key, its certificate and the CA certificate into the subdirectory of a node or user.
    pub(super) fn issue(&self, name: &Name, hosts: &[String], validity: Validity) -> Result<()> {
        let issued = self.authority.issue(name, hosts, validity)?;
        let place = self.path_of(name);
        create_private(&place)?;
        state_file::replace(&place.join(KEY_FILE), issued.key.as_bytes())?;
        write_public(&place.join(CERT_FILE), &issued.cert)?;
        write_public(&place.join(CA_FILE), &fs::read_to_string(self.path.join(CA_FILE))?)
    }

    /// Renews the certificates in the subdirectories `holders`, or all certificates if that is empty. Returns the
    /// changed files.
    pub(super) fn renew(&self, holders: &[PathBuf], validity: Validity) -> Result<Vec<PathBuf>> {
        let all = holders_in(&self.path)?;
        let place = |holder: &PathBuf| self.path.join(holder.file_name().unwrap_or_default());
        let chosen = if holders.is_empty() { all.clone() } else { holders.iter().map(place).collect() };
        let mut files: Vec<_> = chosen.iter().map(|holder| holder.join(CERT_FILE)).collect();
        // Sign all certificates before writing any, so that a signing error changes nothing.
        let renewed: Vec<_> =
            files.iter().map(|file| self.authority.renew(file, validity)).collect::<Result<_, _>>()?;
        files.iter().zip(renewed).try_for_each(|(file, text)| write_public(file, &text))?;
        let ca = read_certificates(&self.path.join(CA_FILE))?.swap_remove(0);
        let at = |seconds| UNIX_EPOCH + Duration::from_secs(seconds);
        if at(ca.not_after_s) < validity.until || at(ca.not_before_s) > SystemTime::now() {
            let text = self.authority.renew_itself(ca_validity(validity))?;
            all.iter().chain([&self.path]).try_for_each(|holder| write_public(&holder.join(CA_FILE), &text))?;
            files.insert(0, self.path.join(CA_FILE));
        }
        Ok(files)
    }
}
