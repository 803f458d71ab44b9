//! A value adapter that compresses values with LZ4 before the engine stores them.
//!
//! The first stored byte selects the encoding: the raw value, or the value's length followed by one LZ4 block. Small
//! and poorly compressible values are stored raw.
//!
//! An engine's own block compression achieves better ratios. Use this adapter with engines that do not compress, or
//! before an encrypting adapter, whose output is incompressible.

use lz4_flex::block::{CompressTable, compress_into_with_table, decompress_into, get_maximum_output_size};
use mks_guest_sdk::adapter::{Config, OptionDoc, Refusal};
use mks_guest_sdk::value_adapter::{Row, Secrets, Started, Unreadable, ValueAdapter};

/// Tag byte: the raw value follows.
const PLAIN: u8 = 0;
/// Tag byte: the value's length follows as a little-endian `u32`, then one LZ4 block.
const LZ4: u8 = 1;
/// The size of the tag and length that precede an LZ4 block.
const HEAD_BYTES: usize = 5;
/// The contract's limit on the size of a row. A larger stored length indicates corruption.
const VALUE_BYTES_MAX: usize = 1 << 20;
/// Compression must save at least 1/`SAVING_DIVISOR` of a value's size to justify the cost of decompression.
const SAVING_DIVISOR: usize = 16;
/// The default of the `from` option: values shorter than this many bytes are stored raw.
const FROM_DEFAULT: u32 = 128;

/// The `compress` value adapter, which compresses each value with LZ4.
#[derive(Debug)]
pub struct Compress;

/// The compressor's hash table. The rows of a call share it, because it is as large as many values.
#[derive(Default)]
pub struct Table(Option<CompressTable>);

impl std::fmt::Debug for Table {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Table")
    }
}

impl ValueAdapter for Compress {
    const NAME: &'static str = "compress";
    const VERSION: &'static str = env!("CARGO_PKG_VERSION");
    const OPTIONS: &'static [OptionDoc] = &[OptionDoc {
        name: "from",
        help: "values below this size are left as they are, a size such as 1 KiB; 128 B by default",
    }];
    const SEES_KEYS: bool = false;
    type Scratch = Table;

    fn start(config: &Config, secrets: &Secrets) -> Result<Started, Refusal> {
        secrets.only(&[])?;
        let from = config.size("from", 0..=u64::from(u32::MAX))?.and_then(|from| u32::try_from(from).ok());
        let settings = from.unwrap_or(FROM_DEFAULT).to_le_bytes().to_vec();
        Ok(Started { settings, form: "lz4/1".into(), random_bytes: 0 })
    }

    fn pack(settings: &[u8], row: Row<'_>, table: &mut Table, out: &mut Vec<u8>) {
        let from = settings.try_into().map_or(FROM_DEFAULT, u32::from_le_bytes);
        let value = row.value;
        if value.len() < from as usize || value.len() > VALUE_BYTES_MAX || !pack_lz4(value, table, out) {
            out.push(PLAIN);
            out.extend_from_slice(value);
        }
    }

    fn unpack(_: &[u8], row: Row<'_>, _: &mut Table, out: &mut Vec<u8>) -> Result<(), Unreadable> {
        match row.value {
            [PLAIN, value @ ..] => out.extend_from_slice(value),
            [LZ4, a, b, c, d, block @ ..] => {
                let bytes = u32::from_le_bytes([*a, *b, *c, *d]) as usize;
                if bytes > VALUE_BYTES_MAX {
                    return Err(Unreadable::Damaged);
                }
                let start = out.len();
                out.resize(start + bytes, 0);
                if decompress_into(block, &mut out[start..]).ok() != Some(bytes) {
                    return Err(Unreadable::Damaged);
                }
            }
            _ => return Err(Unreadable::Damaged),
        }
        Ok(())
    }
}

/// Appends the value as an LZ4 block. Returns false and appends nothing if compression saves too little.
fn pack_lz4(value: &[u8], table: &mut Table, out: &mut Vec<u8>) -> bool {
    let start = out.len();
    out.push(LZ4);
    out.extend_from_slice(&(value.len() as u32).to_le_bytes());
    let head_end = out.len();
    out.resize(head_end + get_maximum_output_size(value.len()), 0);
    let table = table.0.get_or_insert_with(CompressTable::small);
    let packed = compress_into_with_table(value, &mut out[head_end..], table);
    match packed {
        Ok(bytes) if HEAD_BYTES + bytes + value.len() / SAVING_DIVISOR <= value.len() => {
            out.truncate(head_end + bytes);
            true
        }
        _ => {
            out.truncate(start);
            false
        }
    }
}

mks_guest_sdk::export_value_adapter!(Compress);

#[cfg(test)]
mod tests {
    use super::*;
    use mks_guest_sdk::value_adapter::Opened;
    use proptest::prelude::*;

    fn opened(from: &str) -> Opened<Compress> {
        Opened::start(&[("from", from)], &[]).expect("good options")
    }

    /// Generates partly compressible values: runs of one byte mixed with random bytes.
    fn value() -> impl Strategy<Value = Vec<u8>> {
        let run = (any::<u8>(), 1..200_usize).prop_map(|(byte, times)| vec![byte; times]);
        let piece = prop_oneof![run, proptest::collection::vec(any::<u8>(), 0..60)];
        proptest::collection::vec(piece, 0..20).prop_map(|pieces| pieces.concat())
    }

    proptest! {
        #[test]
        fn values_round_trip_and_grow_by_at_most_one_byte(value in value(), from in 0..2_000_u32) {
            let compress = opened(&from.to_string());
            let packed = compress.pack(b"", &value, b"");
            prop_assert!(packed.len() <= value.len() + 1);
            prop_assert_eq!(compress.unpack(b"", &packed), Ok(value));
        }

        #[test]
        fn values_are_readable_with_different_options(value in value()) {
            for from in ["0", "1 MiB"] {
                prop_assert_eq!(&opened("128").unpack(b"", &opened(from).pack(b"", &value, b"")), &Ok(value.clone()));
            }
        }

        #[test]
        fn unpack_does_not_panic_on_arbitrary_bytes(bytes in proptest::collection::vec(any::<u8>(), 0..300)) {
            let _ = opened("0").unpack(b"", &bytes);
            let _ = opened("0").unpack(b"", &[&[LZ4, bytes.len() as u8, 1, 0, 0], &bytes[..]].concat());
        }

        #[test]
        fn a_truncated_block_is_damaged(value in value(), cut in any::<prop::sample::Index>()) {
            let packed = opened("0").pack(b"", &value, b"");
            prop_assume!(packed[0] == LZ4);
            let cut = cut.index(packed.len());
            prop_assert_eq!(opened("0").unpack(b"", &packed[..cut]), Err(Unreadable::Damaged));
        }
    }

    #[test]
    fn repetitive_values_are_compressed_and_short_or_random_values_are_not() {
        let compress = opened("128");
        assert!(compress.pack(b"", &[7; 10_000], b"").len() < 100);
        assert_eq!(compress.pack(b"", &[7; 127], b"")[0], PLAIN);
        let mut state = 1_u32;
        let random: Vec<u8> = std::iter::repeat_with(|| {
            state = state.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
            (state >> 24) as u8
        })
        .take(4_096)
        .collect();
        let packed = compress.pack(b"", &random, b"");
        assert_eq!((packed[0], packed.len()), (PLAIN, random.len() + 1));
    }

    #[test]
    fn an_oversized_length_is_rejected_without_allocating() {
        let packed = [&[LZ4][..], &u32::MAX.to_le_bytes(), &[0; 40]].concat();
        assert_eq!(opened("0").unpack(b"", &packed), Err(Unreadable::Damaged));
    }

    #[test]
    fn the_format_name_does_not_depend_on_the_options() {
        assert_eq!(opened("1").started().form, opened("9 KiB").started().form);
        let refused = Opened::<Compress>::start(&[("from", "lots")], &[]).map(|_| ());
        assert!(matches!(refused, Err(Refusal::BadValue(bad)) if bad.name == "from"));
    }
}
