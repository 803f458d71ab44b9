//! Resolves all paths of a configuration, as [`mks_format::path`] reads them.

use super::Config;
use super::adapter::{Adapter, Link};
use super::complaint::Complaint;
use mks_backup::Target;
use mks_format::path::{resolve, resolve_unless_url};
use std::path::PathBuf;

impl Config {
    /// Replaces each path by its resolved form. Returns the paths that are refused.
    pub(super) fn resolve_paths(&mut self) -> Vec<Complaint> {
        let mut paths = PathErrors::default();
        // A missing data directory has a message of its own.
        paths.resolve(&["node.data_dir"], Some(&mut self.node.data_dir).filter(|path| !path.as_os_str().is_empty()));
        paths.resolve(&["cluster.key_file"], &mut self.cluster.key_file);
        paths.resolve(&["cluster.second_key_file"], &mut self.cluster.second_key_file);
        paths.resolve(&["tls.cert"], &mut self.tls.cert);
        paths.resolve(&["tls.key"], &mut self.tls.key);
        paths.resolve(&["tls.ca"], &mut self.tls.ca);
        paths.resolve(&["security.blocked_file"], &mut self.security.blocked_file);
        let mut audit_file = self.audit.to.take().map(PathBuf::from);
        paths.resolve(&["audit.to"], &mut audit_file);
        self.audit.to = audit_file.map(|file| file.to_string_lossy().into_owned());
        paths.resolve(&["storage.adapter"], self.storage.adapter.0.iter_mut().flat_map(paths_of));
        paths.resolve(&["storage.previous_adapters"], self.storage.earlier.iter_mut().flat_map(paths_of));
        paths.resolve(&["storage.shadow"], self.storage.shadow.iter_mut().flat_map(paths_of));
        for (name, target) in &mut self.backup.targets {
            if let Err(reason) = resolve_target_paths(target) {
                paths.0.push((&["backup.targets"], format!("has an invalid target {name:?}: {reason}")));
            }
        }
        paths.0
    }
}

/// Resolves the folder and the files of a backup target.
///
/// # Errors
/// If one of the paths is refused.
pub fn resolve_target_paths(target: &mut Target) -> Result<(), String> {
    let Target { url, access_key_file, secret_key_file, session_token_file, ca_file, key_file, .. } = target;
    *url = resolve_unless_url(url)?;
    for path in [access_key_file, secret_key_file, session_token_file, ca_file, key_file].into_iter().flatten() {
        *path = resolve(path)?;
    }
    Ok(())
}

fn paths_of(link: &mut Link) -> impl Iterator<Item = &mut PathBuf> {
    let component = if let Adapter::Component(path) = &mut link.adapter { Some(path) } else { None };
    component.into_iter().chain(link.secrets.values_mut())
}

#[derive(Default)]
struct PathErrors(Vec<Complaint>);

impl PathErrors {
    fn resolve<'a>(&mut self, setting: &'static [&'static str], paths: impl IntoIterator<Item = &'a mut PathBuf>) {
        for path in paths {
            match resolve(path) {
                Ok(resolved) => *path = resolved,
                Err(reason) => self.0.push((setting, format!("can't be used: {reason}"))),
            }
        }
    }
}
