//! Divides the compaction of a table into key ranges, and predicts the disk space that each range needs.

use rocksdb::LiveFile;

/// Both bounds are inclusive, as in RocksDB. `None` is an open end.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct KeyRange {
    pub(super) first: Option<Vec<u8>>,
    pub(super) last: Option<Vec<u8>>,
}

impl KeyRange {
    fn covering(files: &[&LiveFile]) -> Self {
        Self {
            first: files.iter().filter_map(|file| file.start_key.as_ref()).min().cloned(),
            last: files.iter().filter_map(|file| file.end_key.as_ref()).max().cloned(),
        }
    }

    /// The lowest key after the range.
    pub(super) fn end(&self) -> Option<Vec<u8>> {
        self.last.as_ref().map(|last| [&last[..], &[0]].concat())
    }

    fn overlaps(&self, file: &LiveFile) -> bool {
        self.first <= file.end_key && (self.last.is_none() || file.start_key <= self.last)
    }
}

/// One merge of SST files. RocksDB deletes them only after it has written all the output.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Merge {
    pub(super) keys: KeyRange,
    pub(super) input_bytes: u64,
}

pub(super) fn bytes_of<'a>(files: impl IntoIterator<Item = &'a LiveFile>) -> u64 {
    files.into_iter().map(|file| file.size as u64).sum()
}

/// The input of RocksDB's own next merge of level 0, which takes the whole first level below it that has files.
pub(super) fn first_merge_bytes(files: &[LiveFile]) -> u64 {
    let base_level = files.iter().map(|file| file.level).filter(|level| *level > 0).min().unwrap_or(0);
    bytes_of(files.iter().filter(|file| file.level <= base_level))
}

/// Divides all keys into ranges, one for each file of the deepest level.
pub(super) fn ranges(files: &[LiveFile]) -> Vec<KeyRange> {
    let deepest = files.iter().map(|file| file.level).max();
    let mut last_keys: Vec<_> =
        files.iter().filter(|file| Some(file.level) == deepest).map(|file| file.end_key.clone()).collect();
    last_keys.sort_unstable();
    last_keys.pop();
    let mut ranges: Vec<KeyRange> = Vec::new();
    for last in last_keys.into_iter().chain([None]) {
        ranges.push(KeyRange { first: ranges.last().and_then(KeyRange::end), last });
    }
    ranges
}

/// Predicts the merges that move the keys of `range` down to the last level.
///
/// RocksDB must merge level 0 into level 1, and must cut the output of each merge where the files below it end.
pub(super) fn merges(files: &[LiveFile], range: &KeyRange) -> Vec<Merge> {
    let moving: Vec<_> = files.iter().filter(|file| range.overlaps(file)).collect();
    let mut merges = Vec::new();
    if moving.iter().any(|file| file.level == 0) {
        let input: Vec<_> = files.iter().filter(|file| file.level <= 1).collect();
        merges.push(Merge { keys: KeyRange::covering(&input), input_bytes: bytes_of(input) });
    }
    for file in moving.iter().copied().filter(|file| file.level > 0) {
        let keys = KeyRange::covering(&[file]);
        let above: Vec<_> = moving.iter().filter(|upper| upper.level < file.level && keys.overlaps(upper)).collect();
        let mut input = vec![file];
        if above.is_empty() {
            // No earlier merge cuts this file.
            input.extend(overlapped(files, file, file.level + 1));
        }
        // Keys are hashed, so an upper file spreads evenly over the data below it.
        let share = |upper: &LiveFile| {
            upper.size as u64 * file.size as u64 / bytes_of(overlapped(files, upper, file.level)).max(1)
        };
        let arriving_bytes: u64 = above.into_iter().map(|upper| share(upper)).sum();
        merges.push(Merge { keys: KeyRange::covering(&input), input_bytes: bytes_of(input) + arriving_bytes });
    }
    merges
}

/// The files of `level` whose keys overlap those of `upper`.
fn overlapped<'a>(files: &'a [LiveFile], upper: &LiveFile, level: i32) -> Vec<&'a LiveFile> {
    let keys = KeyRange::covering(&[upper]);
    files.iter().filter(|file| file.level == level && keys.overlaps(file)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file(level: i32, first: u8, last: u8, size: usize) -> LiveFile {
        LiveFile {
            column_family_name: "records".into(),
            name: String::new(),
            size,
            level,
            start_key: Some(vec![first]),
            end_key: Some(vec![last]),
            num_entries: 0,
            num_deletions: 0,
        }
    }

    /// The input of each merge in the second of three ranges.
    fn inputs_below(upper: &[LiveFile]) -> Vec<u64> {
        let files = [upper, &[file(6, 1, 9, 64), file(6, 10, 19, 64), file(6, 20, 29, 64)]].concat();
        merges(&files, &ranges(&files)[1]).iter().map(|merge| merge.input_bytes).collect()
    }

    #[test]
    fn the_ranges_cover_all_keys_once() {
        assert_eq!(ranges(&[]), [KeyRange::default()]);
        let expected =
            [KeyRange { first: None, last: Some(vec![9]) }, KeyRange { first: Some(vec![9, 0]), last: None }];
        assert_eq!(ranges(&[file(6, 12, 19, 64), file(0, 0, 30, 1), file(6, 1, 9, 64)]), expected);
    }

    #[test]
    fn a_merge_takes_one_file_and_its_share_of_the_levels_above() {
        assert_eq!(inputs_below(&[]), [64]);
        assert_eq!(inputs_below(&[file(0, 1, 29, 3), file(0, 1, 29, 6)]), [9, 67]);
        assert_eq!(inputs_below(&[file(0, 1, 29, 3), file(5, 1, 29, 18)]), [3, 21, 71]);
    }

    #[test]
    fn a_file_that_nothing_cuts_is_merged_with_all_files_below_it() {
        assert_eq!(inputs_below(&[file(5, 1, 29, 18)]), [210, 70]);
    }
}
