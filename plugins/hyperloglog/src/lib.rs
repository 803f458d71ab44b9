//! A HyperLogLog sketch, which estimates the number of distinct elements. Its 4,096 registers take at most 4 KiB and
//! give a standard error of 1.6 %.
//!
//! The operation is `add X`, and its reply indicates whether the estimate may have changed. The empty query returns the
//! estimate.
//!
//! See Flajolet et al., "HyperLogLog: the analysis of a near-optimal cardinality estimation algorithm", 2007. This
//! implementation uses a 64-bit hash instead of 32 bits, so large counts need no correction.

use mks_guest_sdk::Random;
use mks_guest_sdk::codec::{Malformed, Reader, Writer};
use mks_guest_sdk::data_type::{Change, Context, DataType, State};
use std::collections::BTreeMap;

/// The number of hash bits that select a register.
const INDEX_BITS: u32 = 12;
const REGISTERS: usize = 1 << INDEX_BITS;
/// The rank of a hash whose bits after the register index are all zero.
const RANK_MAX: u8 = (64 - INDEX_BITS + 1) as u8;
/// The maximum number of non-zero registers in the sparse encoding, which takes two or three bytes per register. The
/// dense encoding takes one byte for every register.
const SPARSE_MAX: usize = REGISTERS / 3;
const SPARSE: u8 = 0;
const DENSE: u8 = 1;

/// The non-zero registers by index. Each register holds the highest rank (leading zeros plus one) of the hashes mapped
/// to it.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Registers(BTreeMap<u16, u8>);

impl State for Registers {
    fn join(&mut self, other: Self) {
        for (index, rank) in other.0 {
            let held = self.0.entry(index).or_default();
            *held = rank.max(*held);
        }
    }

    fn write(&self, out: &mut Writer) {
        if self.0.len() <= SPARSE_MAX {
            out.byte(SPARSE);
            for (index, rank) in &self.0 {
                out.number(u64::from(*index)).byte(*rank);
            }
        } else {
            let all = (0..REGISTERS as u16).map(|index| self.0.get(&index).copied().unwrap_or_default());
            out.byte(DENSE).raw(&all.collect::<Vec<u8>>());
        }
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, Malformed> {
        let mut registers = BTreeMap::new();
        let mut add = |index: usize, rank: u8| match (u16::try_from(index), rank) {
            (Ok(index), 1..=RANK_MAX) if usize::from(index) < REGISTERS => {
                registers.insert(index, rank);
                Ok(())
            }
            _ => Err(Malformed("a register or a rank that is not there")),
        };
        match reader.byte()? {
            SPARSE => {
                while !reader.is_at_end() {
                    let index = usize::try_from(reader.number()?).unwrap_or(REGISTERS);
                    add(index, reader.byte()?)?;
                }
            }
            DENSE => {
                let ranks = reader.raw(REGISTERS)?.iter().enumerate().filter(|(_, rank)| **rank > 0);
                for (index, rank) in ranks {
                    add(index, *rank)?;
                }
            }
            _ => return Err(Malformed("neither some registers nor all of them")),
        }
        Ok(Self(registers))
    }
}

/// FNV-1a followed by the MurmurHash3 finalizer, which makes every output bit depend on every input byte.
fn hash(element: &[u8]) -> u64 {
    let fold = |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01B3);
    let mut hash = element.iter().fold(0xCBF2_9CE4_8422_2325, fold);
    for multiplier in [0xFF51_AFD7_ED55_8CCD, 0xC4CE_B9FE_1A85_EC53] {
        hash = (hash ^ (hash >> 33)).wrapping_mul(multiplier);
    }
    hash ^ (hash >> 33)
}

fn register(element: &[u8]) -> (u16, u8) {
    let hash = hash(element);
    let rank = (hash << INDEX_BITS).leading_zeros().min(64 - INDEX_BITS) + 1;
    ((hash >> (64 - INDEX_BITS)) as u16, rank as u8)
}

fn estimate(registers: &Registers) -> u64 {
    let count = REGISTERS as f64;
    let empty = REGISTERS - registers.0.len();
    let sum = registers.0.values().map(|rank| 0.5f64.powi(i32::from(*rank))).sum::<f64>() + empty as f64;
    let raw = 0.7213 / (1.0 + 1.079 / count) * count * count / sum;
    // For small counts, linear counting of the empty registers is more accurate.
    let few = raw <= 2.5 * count && empty > 0;
    if few { (count * (count / empty as f64).ln()).round() as u64 } else { raw.round() as u64 }
}

/// The `hyperloglog` data type, which estimates the number of distinct elements added.
#[derive(Debug)]
pub struct HyperLogLog;

impl DataType for HyperLogLog {
    const NAME: &'static str = "hyperloglog";
    const VERSION: &'static str = env!("CARGO_PKG_VERSION");
    type State = Registers;
    // The law check in the tests covers the encoding.
    const READS_BACK: bool = false;

    fn update(_: &Context, state: &Registers, op: &[u8]) -> Result<Change<Registers>, String> {
        // Elements may be arbitrary bytes, so the operation is not parsed as UTF-8.
        let element = op.strip_prefix(b"add ").filter(|element| !element.is_empty());
        let (index, rank) = register(element.ok_or("hyperloglog knows `add X`, with an X of at least one byte")?);
        let changes = state.0.get(&index).is_none_or(|held| *held < rank);
        let delta = if changes { Registers(BTreeMap::from([(index, rank)])) } else { Registers::default() };
        Ok(Change { delta, reply: Some(changes.to_string().into_bytes()) })
    }

    fn query(state: &Registers, question: &[u8]) -> Result<Vec<u8>, String> {
        if question.is_empty() {
            Ok(estimate(state).to_string().into_bytes())
        } else {
            Err("hyperloglog answers the empty question".into())
        }
    }

    fn sample(seed: u64) -> Option<Vec<u8>> {
        Some(format!("add {}", Random::new(seed).below(1_000)).into_bytes())
    }
}

mks_guest_sdk::export_data_type!(HyperLogLog);

#[cfg(test)]
mod tests {
    use super::{HyperLogLog, REGISTERS, Registers, estimate, register};
    use mks_guest_sdk::data_type::{State, decode, encode};
    use mks_guest_sdk::testing::{Replica, assert_data_type};

    fn of(elements: std::ops::Range<u32>) -> Registers {
        let mut registers = Registers::default();
        for element in elements {
            registers.join(Registers([register(element.to_string().as_bytes())].into()));
        }
        registers
    }

    #[test]
    fn estimates_are_within_five_percent() {
        for count in [0, 1, 10, 100, 1_000, 10_000, 100_000] {
            let estimate = estimate(&of(0..count)) as f64;
            let off = (estimate - f64::from(count)).abs();
            assert!(off <= f64::from(count) * 0.05, "{count}: {estimate}");
        }
    }

    #[test]
    fn elements_added_on_both_replicas_count_once() {
        let mut both = of(0..6_000);
        both.join(of(3_000..9_000));
        assert_eq!(both, of(0..9_000));
    }

    #[test]
    fn the_sparse_and_dense_encodings_round_trip() {
        for count in [0, 1, 100, 2_000, 50_000] {
            let registers = of(0..count);
            let bytes = encode(&registers);
            assert!(bytes.len() <= REGISTERS + 1);
            assert_eq!(decode::<Registers>(&bytes), Ok(registers));
        }
        assert!(decode::<Registers>(&[0, 5, 0]).is_err() && decode::<Registers>(&[0, 5, 99]).is_err());
        assert!(decode::<Registers>(&[[1].as_slice(), &[1; REGISTERS - 1]].concat()).is_err());
    }

    #[test]
    fn the_reply_reports_whether_a_register_changed() {
        let mut a = Replica::<HyperLogLog>::new(1);
        assert_eq!(a.apply("add x"), Ok(Some(b"true".to_vec())));
        assert_eq!(a.apply("add x"), Ok(Some(b"false".to_vec())));
        assert_eq!(a.query(""), Ok("1".into()));
        assert!(a.apply("add ").is_err() && a.apply("x").is_err() && a.query("?").is_err());
    }

    #[test]
    fn it_satisfies_the_laws() {
        assert_data_type::<HyperLogLog>();
    }
}
