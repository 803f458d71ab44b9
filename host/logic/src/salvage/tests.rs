use super::*;
use crate::cluster::{LEVEL, Watermark};
use crate::model::holds::{Holds, Note};
use crate::model::id::{Epoch, Incarnation};
use crate::model::time::Hlc;
use crate::model::trail::Trail;
use crate::port::Visit;
use crate::replica::load_unsettled;
use crate::testing::{Disk, formed, key, version};

/// A store whose scans fail at the entries with these keys.
struct Damaged<'a>(&'a Disk, Vec<(Table, Vec<u8>)>);

impl Damaged<'_> {
    fn visit_all(&self, table: Table, entries: Vec<(Vec<u8>, Vec<u8>)>, visit: Visit<'_>) -> Result<(), StoreError> {
        for (key, value) in entries {
            if self.1.contains(&(table, key.clone())) {
                return Err(StoreError::Corrupt("a block fails its checksum".into()));
            }
            if visit(&key, &value).is_break() {
                break;
            }
        }
        Ok(())
    }
}

fn entries(disk: &Disk, table: Table, start: &[u8], end: Option<&[u8]>) -> Vec<(Vec<u8>, Vec<u8>)> {
    let mut entries = Vec::new();
    let mut keep = |key: &[u8], value: &[u8]| {
        entries.push((key.to_vec(), value.to_vec()));
        ControlFlow::Continue(())
    };
    disk.scan(table, start, end, &mut keep).unwrap();
    entries
}

impl Read for Damaged<'_> {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.0.get(table, key)
    }

    fn scan(&self, table: Table, start: &[u8], end: Option<&[u8]>, visit: Visit<'_>) -> Result<(), StoreError> {
        self.visit_all(table, entries(self.0, table, start, end), visit)
    }

    fn scan_back(&self, table: Table, start: &[u8], end: Option<&[u8]>, visit: Visit<'_>) -> Result<(), StoreError> {
        self.visit_all(table, entries(self.0, table, start, end).into_iter().rev().collect(), visit)
    }
}

fn put(disk: &Disk, table: Table, key: &[u8], value: Bytes) {
    disk.apply(alloc::vec![Change::Put { table, key: Bytes::copy_from_slice(key), value }], Durability::Sync).unwrap();
}

fn put_record(disk: &Disk, state: &State, name: &str, epoch: u64) {
    let record = Record::of(Version { epoch: Epoch(epoch), ..version(1, 1, Hlc(1), Some("value")) });
    put(disk, Table::Records, &key(name).engine_key(state.partition_bits), record.encode());
}

/// A store with 200 records and a vote, and the keys of those records in order.
fn filled() -> (Disk, Vec<Vec<u8>>) {
    let (disk, state) = (Disk::default(), formed(3, (3, 2, 2)));
    (0..200).for_each(|number| put_record(&disk, &state, &alloc::format!("key {number}"), 1));
    put(&disk, Table::Log, b"v", Bytes::from_static(b"vote"));
    let keys = record_keys(&disk);
    (disk, keys)
}

fn record_keys(disk: &Disk) -> Vec<Vec<u8>> {
    entries(disk, Table::Records, &[], None).into_iter().map(|(key, _)| key).collect()
}

fn copied(old: &dyn Read, condition: Condition) -> (Disk, Salvage) {
    let new = Disk::default();
    let salvage = Salvage::copy(old, condition, &new, &mut |_| Ok(())).unwrap();
    (new, salvage)
}

#[test]
fn the_records_between_two_damaged_places_are_kept() {
    let (disk, mut keys) = filled();
    let damaged = [150, 50].map(|at| (Table::Records, keys.remove(at)));
    let (new, salvage) = copied(&Damaged(&disk, damaged.to_vec()), Condition::Exact);
    assert_eq!(record_keys(&new), keys);
    assert!(new.get(Table::Log, b"v").unwrap().is_some());
    let RebuildScope::Partitions(lost) = salvage.scope else { panic!("{salvage:?}") };
    assert!(damaged.iter().all(|(_, key)| lost.contains(&PartitionId(key[1].into()))) && lost.len() <= 4, "{lost:?}");
}

#[test]
fn damage_in_the_epoch_log_leaves_only_the_records() {
    let (disk, keys) = filled();
    for (damaged, condition) in
        [(alloc::vec![(Table::Log, b"v".to_vec())], Condition::Exact), (Vec::new(), Condition::Outdated)]
    {
        let (new, salvage) = copied(&Damaged(&disk, damaged), condition);
        assert_eq!((salvage.scope, salvage.condition), (RebuildScope::Everything, condition));
        assert_eq!((record_keys(&new), new.get(Table::Log, b"v").unwrap()), (keys.clone(), None));
    }
}

#[test]
fn a_store_that_has_lost_its_indexes_still_lists_its_unsettled_keys() {
    let (disk, bits) = (Disk::default(), formed(3, (3, 2, 2)).partition_bits);
    let note = Note { number: Hlc(1), id: 1, snapshot: Epoch(0), others: Vec::new() };
    let mut trail = Trail::default();
    trail.replace_holds(Holds { notes: alloc::vec![note], ..Holds::default() });
    let pivot = Version { trail: Some(trail.into()), ..version(1, 1, Hlc(1), Some("value")) };
    put(&disk, Table::Records, &key("pivot").engine_key(bits), Record::of(pivot.clone()).encode());
    let (new, _) = copied(&disk, Condition::Outdated);
    assert_eq!(load_unsettled(&new, bits).unwrap(), [(key("pivot"), pivot)]);
}

#[test]
fn a_second_salvage_lacks_what_an_unfinished_first_one_lacked() {
    let (disk, _) = filled();
    let partial = RebuildScope::Partitions([PartitionId(3)].into());
    for (scope, condition) in [(partial, Condition::Exact), (RebuildScope::Everything, Condition::Outdated)] {
        let first = Salvage { scope, condition, is_requested: false };
        first.write(&disk).unwrap();
        assert_eq!(copied(&disk, Condition::Exact).1, first);
    }
}

#[test]
fn a_salvage_keeps_its_stored_bytes() {
    let scope = RebuildScope::Partitions([PartitionId(258)].into());
    let salvage = Salvage { scope, condition: Condition::Exact, is_requested: true };
    let stored = Bytes::from_static(&[1, 0, 1, 0, 1, 2]);
    assert_eq!((salvage.encode(), Salvage::decode(stored.clone())), (stored, Some(salvage)));
}

/// A cluster whose GC watermark is at epoch 5 in all partitions, and in which `rebuilt` have lost everything.
fn purged_with(rebuilt: &[u64]) -> State {
    let mut state = State { level: LEVEL, epoch: Epoch(9), ..formed(3, (3, 2, 2)) };
    let (watermark, partitions) = (Watermark { epoch: Epoch(5), clock: Hlc(100) }, Vec::from_iter(state.partitions()));
    let nodes = [1, 2, 3].map(NodeId);
    let incarnations: [Incarnation; 3] = nodes.map(|node| state.members[&node].incarnation);
    let drained =
        nodes.into_iter().zip(incarnations).map(|(node, incarnation)| Entry::Drained { node, incarnation, watermark });
    let changes = state.changes;
    let confirmed =
        nodes.map(|node| Entry::Confirm { node, closed: Epoch(5), changes, partitions: partitions.clone() });
    let begin = |node: &u64| outdated().begin_entry(NodeId(*node), state.members[&NodeId(*node)].boot_id, 1);
    let begun = Vec::from_iter(rebuilt.iter().map(begin));
    for entry in drained.chain(confirmed).chain(begun) {
        state.apply(&entry).unwrap();
    }
    state
}

fn outdated() -> Salvage {
    Salvage { scope: RebuildScope::Everything, condition: Condition::Outdated, is_requested: false }
}

#[test]
fn an_outdated_record_below_the_watermark_stays_only_without_a_complete_owner() {
    for (rebuilt, withheld, unchecked) in [(&[1, 2][..], 1, 0), (&[1, 2, 3], 0, 1)] {
        let (disk, state) = (Disk::default(), purged_with(rebuilt));
        put_record(&disk, &state, "maybe purged", 5);
        put_record(&disk, &state, "recent", 6);
        outdated().write(&disk).unwrap();
        assert_eq!(outdated().finish(&disk, &state, NodeId(1)), Ok(Sifted { withheld, unchecked }));
        assert_eq!(
            [disk.record(&key("maybe purged")).is_empty(), disk.record(&key("recent")).is_empty()],
            [withheld == 1, false]
        );
        assert_eq!(Salvage::read(&disk), Ok(None));
        let partition = key("maybe purged").place(state.partition_bits).partition;
        assert_eq!(super::withheld::read(&disk, partition, &[]).unwrap().0.len() as u64, withheld);
        let stored_key = [&[0x81][..], &key("maybe purged").engine_key(state.partition_bits)].concat();
        assert_eq!(super::withheld::discard(&disk, partition, &[]), Ok((withheld == 1).then(|| stored_key.into())));
        assert_eq!(super::withheld::read(&disk, partition, &[]), Ok((Vec::new(), None)));
    }
}
