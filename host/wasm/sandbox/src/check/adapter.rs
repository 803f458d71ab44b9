//! Property tests and benchmarks for plugins that transform stored values, for example by compression or encryption.
//! The tests use values of all sizes, and simulate disk corruption.

use super::{Broken, CallStat, Law, Options, Passed, PluginStats, median};
use crate::storage::value_adapter::ValueAdapter;
use mks_laws::Random;
use mks_logic::port::{Adapt, AdaptError, Rows, Unpacked};
use std::time::Duration;

/// The size of the largest value that a storage adapter must handle, in bytes.
const LONG_BYTES: usize = 1 << 20;
/// One in this many test cases includes a value of the maximum size.
const LONG_EACH: u64 = 64;
/// Random test values have at most 2^`SIZE_BITS_MAX` bytes, apart from an occasional value of the maximum size.
const SIZE_BITS_MAX: u64 = 16;
/// The tests check that a plugin's secrets, such as encryption keys, do not appear in the values that it encodes. They
/// skip secrets shorter than this, which could appear by chance.
const SECRET_BYTES_MIN: usize = 8;
/// The number of values in a benchmark batch.
const BATCH: usize = 64;
const BATCH_VALUE_BYTES: usize = 1_024;

/// Tests that a storage adapter decodes every value that it has encoded. An adapter with secrets must also detect all
/// tampering. Others need not, because records have their own checksums.
///
/// `secrets` are the secrets, such as encryption keys, that the adapter was opened with. `samples`, if given, supplies
/// half of the test values.
///
/// # Errors
/// The first counterexample that was found.
pub fn adapter(
    adapter: &dyn Adapt,
    secrets: &[(String, Vec<u8>)],
    samples: &[Vec<u8>],
    options: &Options,
) -> Result<Passed, Box<Broken>> {
    let mut passed = Passed::default();
    while passed.cases < options.cases && !options.is_late() {
        let seed = options.seed.wrapping_add(passed.cases.into());
        let mut random = Random::new(seed);
        let given = values(&mut random, samples);
        if let Err((law, reason)) = try_values(adapter, secrets, &given, &mut random) {
            let lines = given.iter().enumerate().map(|(i, value)| format!("value {i} of {} bytes", value.len()));
            let history = lines.collect::<Vec<_>>().join("\n");
            return Err(Box::new(Broken { law, seed, cases: 1, reason, history, dropped: 0 }));
        }
        passed.cases += 1;
        passed.writes += given.len() as u64;
    }
    Ok(passed)
}

/// Encodes values with a storage adapter and decodes them again. At most one encoded value is corrupted in between.
fn try_values(
    adapter: &dyn Adapt,
    secrets: &[(String, Vec<u8>)],
    given: &Rows,
    random: &mut Random,
) -> Result<(), (Law, String)> {
    let no_answer = |error: AdaptError| (Law::Answer, error.to_string());
    let mut packed = given.clone();
    adapter.pack(&mut packed).map_err(no_answer)?;
    let shows = |secret: &[u8]| {
        secret.len() >= SECRET_BYTES_MIN && packed.values.windows(secret.len()).any(|bytes| bytes == secret)
    };
    if let Some((name, _)) = secrets.iter().find(|(_, secret)| shows(secret)) {
        return Err((Law::Seal, format!("the secret `{name}` appears unencrypted in the bytes to be stored")));
    }
    let names: Vec<&[u8]> = given.names().collect();
    let values: Vec<&[u8]> = given.iter().collect();
    let kept: Vec<&[u8]> = packed.iter().collect();
    // Pick one encoded value to corrupt. An index past the end means none.
    let corrupt_at = random.below(kept.len() as u64 + 1) as usize;
    let damaged = damaged(&kept, corrupt_at, random);
    let mut page = Rows::default();
    // Decode the values in reverse order. This detects a faulty adapter that can decode a value only at the batch
    // position where it was encoded.
    let order = || (0..kept.len()).rev();
    order().for_each(|i| page.push(&[names[i]], if i == corrupt_at { &damaged } else { kept[i] }));
    let outcomes = adapter.unpack(&mut page).map_err(no_answer)?;
    for ((i, outcome), found) in order().zip(outcomes).zip(page.iter()) {
        let is_intact = outcome == Unpacked::Intact;
        let is_given = is_intact && found == values[i];
        if !is_intact && !found.is_empty() {
            return Err((Law::Answer, format!("value {i} is {outcome:?}, but comes with {} bytes", found.len())));
        }
        if i != corrupt_at && !is_given {
            return Err((Law::Value, format!("value {i} comes back as {outcome:?}, with {} bytes", found.len())));
        }
        if i == corrupt_at && is_intact && !is_given && !secrets.is_empty() {
            return Err((Law::Seal, format!("value {i} was changed on the disk, and `unpack` did not notice")));
        }
    }
    Ok(())
}

/// Generates values with sizes at and below powers of two, where implementations tend to switch code paths.
fn values(random: &mut Random, samples: &[Vec<u8>]) -> Rows {
    let mut rows = Rows::default();
    for i in 0..2 + random.below(4) {
        let most = 1 << random.below(SIZE_BITS_MAX + 1);
        let bytes = if random.one_in(2) { most } else { random.below(most) } as usize;
        let bytes = if i == 0 && random.one_in(LONG_EACH) { LONG_BYTES } else { bytes };
        let sample = if random.one_in(2) { random.pick(samples).cloned() } else { None };
        rows.push(&[b"records", &i.to_be_bytes()], &sample.unwrap_or_else(|| value(random, bytes)));
    }
    rows
}

/// Generates random bytes, one repeated byte, or text.
fn value(random: &mut Random, bytes: usize) -> Vec<u8> {
    match random.below(3) {
        0 => (0..bytes.div_ceil(8)).flat_map(|_| random.bits().to_le_bytes()).take(bytes).collect(),
        1 => vec![random.bits() as u8; bytes],
        _ => b"name, address, price: 12.50; ".iter().copied().cycle().take(bytes).collect(),
    }
}

/// Corrupts a row as a faulty disk or an attacker might: substitutes another row, flips a bit, or truncates the row.
fn damaged(kept: &[&[u8]], at: usize, random: &mut Random) -> Vec<u8> {
    let Some(row) = kept.get(at) else { return Vec::new() };
    let mut bytes = row.to_vec();
    let place = random.below(bytes.len() as u64) as usize;
    match (random.below(3), bytes.get_mut(place)) {
        (0, _) => kept[(at + 1) % kept.len()].to_vec(),
        (1, Some(byte)) => {
            *byte ^= 1_u8 << random.below(8);
            bytes
        }
        _ => row[..place].to_vec(),
    }
}

/// Benchmarks a storage adapter. The parameter `each` is roughly how long to measure one kind of call. `samples` are
/// the values to encode and decode. If it is empty, random values are used.
///
/// # Errors
/// Fails if a plugin call fails.
pub fn measure_adapter(adapter: &ValueAdapter, samples: &[Vec<u8>], each: Duration) -> Result<PluginStats, String> {
    let text = |error: AdaptError| error.to_string();
    let mut random = Random::new(1);
    let mut given = Rows::default();
    for i in 0..BATCH {
        let sample = samples.get(i % samples.len().max(1)).cloned();
        let value = sample.unwrap_or_else(|| value(&mut random, BATCH_VALUE_BYTES));
        given.push(&[b"records", &i.to_be_bytes()], &value);
    }
    let mut packed = given.clone();
    adapter.pack(&mut packed).map_err(text)?;
    let pack = median(each, || adapter.pack(&mut given.clone()).map_err(text))? / BATCH as u64;
    let unpack = median(each, || adapter.unpack(&mut packed.clone()).map_err(text))? / BATCH as u64;
    let names = match samples {
        [] => ["each of 64 values of 1 KiB, in", "each of 64 values of 1 KiB, out"],
        _ => ["each of 64 values, in", "each of 64 values, out"],
    };
    let calls = names.into_iter().zip([pack, unpack]).map(|(call, median_ns)| CallStat { call, median_ns }).collect();
    Ok(PluginStats { calls, memory_bytes: adapter.memory_bytes(&given).map_err(text)? })
}
