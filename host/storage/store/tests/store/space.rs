//! Tests that engines reclaim the disk space of overwritten values.

use crate::{durable, small};
use bytes::Bytes;
use mks_logic::port::{Change, Durability, Table};
use mks_store::{Options, open};

const KEYS: u64 = 20_000;
/// Keys are long, so that they fill many SSTables even if the values are stored in separate blob files.
const KEY_BYTES: usize = 256;
const VALUE_BYTES: usize = 3 << 10;
/// Average number of writes per key.
const TIMES: u64 = 8;

/// A xorshift generator of pseudo-random numbers.
struct Rng(u64);

impl Rng {
    fn draw(&mut self) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        self.0
    }

    fn bytes(&mut self, length: usize) -> Bytes {
        (0..length / 8).flat_map(|_| self.draw().to_le_bytes()).collect()
    }
}

#[test]
#[ignore = "it takes minutes, as engines write everything several times"]
fn large_values_that_are_written_over_do_not_pile_up() {
    for engine in durable() {
        let home = tempfile::tempdir().unwrap();
        let apart = Options { value_separation_bytes: 1 << 10, ..small(engine, home.path()) };
        let store = open(&apart).unwrap();
        let mut rng = Rng(1);
        let mut put = |_| {
            let key = Rng(1 + rng.draw() % KEYS).bytes(KEY_BYTES);
            Change::Put { table: Table::Records, key, value: rng.bytes(VALUE_BYTES) }
        };
        for _ in 0..TIMES * KEYS / 50 {
            store.apply((0..50).map(&mut put).collect(), Durability::Os).unwrap();
        }
        let (live, taken) = (KEYS * (KEY_BYTES + VALUE_BYTES) as u64, store.stats().disk_bytes);
        println!("{engine}: {} MiB for {} MiB", taken >> 20, live >> 20);
        // Allow a space amplification of 2, plus 192 MiB for fjall's journals.
        assert!(taken < 2 * live + (192 << 20), "{engine}: {taken} bytes for {live}");
    }
}
