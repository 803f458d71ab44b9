//! The file that lists the automatic rebuilds since the last requested one: on each line the Unix time in milliseconds,
//! and the damage. It guards no data, so an unreadable file counts as empty, and is replaced.

use mks_logic::salvage::order::Order;
use mks_os::clock::wall_ms;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::Path;

const FILE: &str = "rebuilds";

fn read(data_dir: &Path) -> String {
    fs::read_to_string(data_dir.join(FILE)).unwrap_or_default()
}

pub(super) fn times_ms(data_dir: &Path) -> Vec<u64> {
    read(data_dir).lines().filter_map(|line| line.split(' ').next()?.parse().ok()).collect()
}

/// Adds an automatic rebuild. A requested one clears the file, because a person has seen the disk.
pub(super) fn record(data_dir: &Path, order: &Order) -> io::Result<()> {
    let earlier = read(data_dir);
    let mut file = File::create(data_dir.join(FILE))?;
    if !order.is_requested {
        writeln!(file, "{earlier}{} {}", wall_ms(), order.reason.replace('\n', " "))?;
    }
    file.sync_all()
}
