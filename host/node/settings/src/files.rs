//! Checks the files and directories that a configuration names, as a start would, but without creating anything.

use super::Config;
use super::adapter::Link;
use super::complaint::Complaint;
use super::secret::{KeyError, read_key};
use mks_epoch_log::StartError;
use mks_runtime::security::check_block_file;
use rustix::fs::{Access, access};
use std::fs;
use std::path::Path;

const KEY: &[&str] = &["cluster.key_file", "cluster.key"];
const DATA_DIR: &[&str] = &["node.data_dir"];

impl Config {
    /// Checks that the data directory exists or can be created.
    ///
    /// # Errors
    /// If its path contains a file, or a dangling link such as one to a disk that is not mounted.
    pub fn check_data_dir(&self) -> anyhow::Result<()> {
        let path = &self.node.data_dir;
        match data_dir_problem(path) {
            Some(why) => anyhow::bail!("can't use the data directory {}: {why}", path.display()),
            None => Ok(()),
        }
    }

    /// Lists the problems that would keep a starting node from using its files, data directory or addresses.
    pub(super) fn file_complaints(&self) -> Vec<Complaint> {
        let mut out = Vec::new();
        if let Some(why) = data_dir_problem(&self.node.data_dir).or_else(|| write_problem(&self.node.data_dir)) {
            out.push((DATA_DIR, format!("can't be used: {why}")));
        }
        match self.existing_key() {
            Ok(_) => {}
            Err(KeyError::Missing) => out.push((KEY, format!("is missing: {}", KeyError::Missing))),
            Err(error) => out.push((KEY, format!("can't be used: {error}"))),
        }
        if let Err(error) = self.second_key() {
            out.push((&["cluster.second_key_file"], format!("can't be used: {error}")));
        }
        if let Err(error) = self.tls.load(self.node.id) {
            out.push((&["tls", "tls.cert"], format!("can't be used: {error}")));
        }
        if let Err(error) = check_block_file(&self.security) {
            out.push((&["security.blocked_file"], format!("can't be used: {error:#}")));
        }
        if !self.bootstraps() && self.cluster.join.is_empty() && !self.may_have_store() {
            out.push((&["cluster.join", "cluster.bootstrap"], format!("is missing: {}", StartError::NoCluster)));
        }
        out.extend(self.address_complaints());
        out.extend(self.access_control_complaint());
        let storage = &self.storage;
        let places: [(&'static [&'static str], &[Link]); 3] = [
            (&["storage.adapter"], &storage.adapter.0),
            (&["storage.previous_adapters"], &storage.earlier),
            (&["storage.shadow"], storage.shadow.as_slice()),
        ];
        for (fields, links) in places {
            for secret in links.iter().flat_map(|link| link.secrets.values()) {
                if let Err(error) = read_key(secret) {
                    out.push((fields, format!("has a secret that can't be used: {error}")));
                }
            }
        }
        out
    }
}

/// Why `path` can't be a directory. `None` if it is one, or if nothing in the path prevents its creation.
fn data_dir_problem(path: &Path) -> Option<String> {
    for part in path.ancestors().filter(|part| !part.as_os_str().is_empty()) {
        if let Ok(found) = fs::metadata(part) {
            return (!found.is_dir()).then(|| format!("{} is not a directory", part.display()));
        }
        if let Ok(target) = fs::read_link(part) {
            let part = part.display();
            let target = target.display();
            return Some(format!(
                "{part} is a link to {target}, which does not exist; mount its disk, or create that directory"
            ));
        }
    }
    None
}

/// Why this user can't create files in the directory `path`, or can't create that directory.
fn write_problem(path: &Path) -> Option<String> {
    let nearest = path.ancestors().find(|part| part.exists()).unwrap_or(Path::new("."));
    let error = access(nearest, Access::WRITE_OK | Access::EXEC_OK).err()?;
    Some(format!("this user can't write to {} ({error}); create the directory for the node's user", nearest.display()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Flag, Sources};
    use std::os::unix::fs::{PermissionsExt as _, symlink};

    #[test]
    fn a_data_directory_on_a_missing_disk_is_explained() {
        let home = tempfile::tempdir().unwrap();
        let (link, disk) = (home.path().join("data"), home.path().join("disk"));
        symlink(&disk, &link).unwrap();
        for path in [link.clone(), link.join("node-1")] {
            let why = data_dir_problem(&path).unwrap();
            assert!(why.contains(&format!("a link to {}, which does not exist", disk.display())), "{why}");
            let node = crate::Node { data_dir: path, ..crate::Node::default() };
            assert!(Config { node, ..Config::default() }.check_data_dir().unwrap_err().to_string().contains(&why));
        }
        fs::create_dir(&disk).unwrap();
        assert_eq!(data_dir_problem(&link.join("node-1")), None);
        fs::write(disk.join("file"), "").unwrap();
        assert!(data_dir_problem(&link.join("file")).unwrap().ends_with("is not a directory"));
    }

    #[test]
    fn a_check_reads_the_keys_and_creates_no_files() {
        let home = tempfile::tempdir().unwrap();
        let key = home.path().join("cluster.key");
        let flag = |field: &str, value: String| Flag { name: format!("--{field}"), field: field.into(), value };
        let data = home.path().join("data");
        let mut sources = Sources {
            flags: vec![
                flag("node.id", "1".into()),
                flag("cluster.join", "127.0.0.1:7401".into()),
                flag("node.data_dir", data.display().to_string()),
                flag("cluster.key_file", key.display().to_string()),
            ],
            ..Sources::default()
        };
        let refused = |sources: &Sources| Config::check(sources).unwrap_err().to_string();
        assert!(
            refused(&sources).contains("--cluster.key_file: cluster.key_file can't be used: can't read the key file")
        );
        fs::write(&key, "ab".repeat(32)).unwrap();
        fs::set_permissions(&key, fs::Permissions::from_mode(0o644)).unwrap();
        assert!(refused(&sources).contains("chmod 600"));
        fs::set_permissions(&key, fs::Permissions::from_mode(0o600)).unwrap();
        Config::check(&sources).unwrap();
        fs::write(&key, "ab").unwrap();
        assert!(refused(&sources).contains("a key is 32 bytes"));

        sources.flags.pop();
        assert!(refused(&sources).contains("no cluster key"), "a node that joins needs one");
        sources.flags.push(flag("cluster.bootstrap", "true".into()));
        Config::check(&sources).unwrap();
        assert!(!data.exists(), "the key of a new cluster is made by its first start");
    }
}
