//! A file that is rotated by size: `audit.jsonl`, then `audit.jsonl.1` and so on, the oldest last.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::PathBuf;

#[derive(Clone, Debug)]
pub(super) struct Settings {
    pub(super) path: PathBuf,
    pub(super) bytes_max: u64,
    pub(super) files_max: u32,
}

pub(super) struct Rotating {
    settings: Settings,
    /// The current audit log file, and its inode number to detect that another program has moved or deleted the file.
    open: Option<(File, u64)>,
}

impl Rotating {
    pub(super) const fn new(settings: Settings) -> Self {
        Self { settings, open: None }
    }

    /// Appends a whole line or nothing. If another program has moved or deleted the file, creates a new one.
    pub(super) fn append(&mut self, line: &[u8]) -> io::Result<()> {
        let Settings { path, bytes_max, .. } = &self.settings;
        let mut found = fs::metadata(path).ok();
        if found.take_if(|found| found.len() > 0 && found.len() + line.len() as u64 > *bytes_max).is_some() {
            self.rotate()?;
        }
        let open = match self.open.take() {
            Some(open) if found.as_ref().is_some_and(|found| found.ino() == open.1) => open,
            _ => {
                let file = OpenOptions::new().create(true).append(true).mode(0o600).open(path)?;
                let inode = file.metadata()?.ino();
                (file, inode)
            }
        };
        let (file, _) = self.open.insert(open);
        file.write_all(line).inspect_err(|_| drop(file.set_len(found.map_or(0, |found| found.len()))))
    }

    fn rotate(&self) -> io::Result<()> {
        let path = &self.settings.path;
        let numbered = |number: u32| path.with_added_extension(number.to_string());
        for number in (2..self.settings.files_max).rev().filter(|number| numbered(number - 1).exists()) {
            fs::rename(numbered(number - 1), numbered(number))?;
        }
        fs::rename(path, numbered(1))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rotation_removes_the_oldest_file_and_a_deleted_file_is_recreated() {
        let home = tempfile::tempdir().unwrap();
        let path = home.path().join("a.jsonl");
        let mut file = Rotating::new(Settings { path: path.clone(), bytes_max: 4, files_max: 3 });
        (1..=7).for_each(|number| file.append(format!("{number}\n").as_bytes()).unwrap());
        let read = |name| fs::read_to_string(home.path().join(name)).unwrap_or_default();
        assert_eq!(["a.jsonl.3", "a.jsonl.2", "a.jsonl.1", "a.jsonl"].map(read), ["", "3\n4\n", "5\n6\n", "7\n"]);
        fs::remove_file(path).unwrap();
        file.append(b"8\n").unwrap();
        assert_eq!(read("a.jsonl"), "8\n");
    }
}
