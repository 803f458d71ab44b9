//! Value adapters, which transform values before the storage engine stores them, for example to compress or encrypt.
//!
//! ```
//! use mks_guest_sdk::adapter::{Config, OptionDoc, Refusal};
//! use mks_guest_sdk::value_adapter::{Opened, Row, Secrets, Started, Unreadable, ValueAdapter};
//!
//! /// Inverts every bit, so that stored values are not readable at a glance.
//! struct Negative;
//!
//! impl ValueAdapter for Negative {
//!     const NAME: &'static str = "negative";
//!     const VERSION: &'static str = env!("CARGO_PKG_VERSION");
//!     const OPTIONS: &'static [OptionDoc] = &[];
//!     const SEES_KEYS: bool = false;
//!     type Scratch = ();
//!
//!     fn start(_: &Config, _: &Secrets) -> Result<Started, Refusal> {
//!         Ok(Started { settings: Vec::new(), form: "negative/1".into(), random_bytes: 0 })
//!     }
//!
//!     fn pack(_: &[u8], row: Row<'_>, (): &mut (), out: &mut Vec<u8>) {
//!         out.extend(row.value.iter().map(|byte| !byte));
//!     }
//!
//!     fn unpack(_: &[u8], row: Row<'_>, (): &mut (), out: &mut Vec<u8>) -> Result<(), Unreadable> {
//!         out.extend(row.value.iter().map(|byte| !byte));
//!         Ok(())
//!     }
//! }
//!
//! mks_guest_sdk::export_value_adapter!(Negative);
//!
//! let negative = Opened::<Negative>::start(&[], &[])?;
//! let packed = negative.pack(b"key", b"value", &[]);
//! assert_eq!(negative.unpack(b"key", &packed), Ok(b"value".to_vec()));
//! # Ok::<(), Refusal>(())
//! ```
//!
//! The stored bytes must depend only on the arguments, because the host may use a new or a reused plugin instance. An
//! adapter must also read values that its earlier versions stored. [`Started::form`] names the stored format, and a
//! version that changes the format must report a new name.

use crate::adapter::{Compression, Config, OptionDoc, Plan, Refusal, Sees, Tuning, check_names, description, owned};
use crate::bindings::seeing::exports::my_key_store::storage_adapter::values as wit;
use crate::bindings::storage_adapter::exports::my_key_store::storage_adapter::adapter;
use core::fmt;
use core::marker::PhantomData;

/// The settings and the storage format that a value adapter reports when it starts ([`ValueAdapter::start`]).
#[derive(Clone, PartialEq, Eq)]
pub struct Started {
    /// The plugin's own settings for encoding and decoding stored values, such as an encryption key. The node passes
    /// these opaque bytes to every `pack` and `unpack` call, and never writes them to disk.
    pub settings: Vec<u8>,
    /// The name of the stored format: 1 to 128 printable ASCII characters. Adapters with the same format name must be
    /// able to read each other's values.
    pub form: String,
    /// The number of random bytes that [`ValueAdapter::pack`] needs for each value, for example as a nonce. At most 64.
    pub random_bytes: u32,
}

impl fmt::Debug for Started {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Omit `settings`, which may contain an encryption key.
        f.debug_struct("Started").field("form", &self.form).finish_non_exhaustive()
    }
}

/// The secrets from the files that the node's config lists. Each secret has 32 bytes.
pub struct Secrets(Vec<(String, Vec<u8>)>);

impl fmt::Debug for Secrets {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.0.iter().map(|(name, _)| name)).finish()
    }
}

impl Secrets {
    /// Returns the secret with this name, if it is configured.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<&[u8]> {
        self.0.iter().find(|(known, _)| known == name).map(|(_, secret)| &secret[..])
    }

    /// Rejects any secret that is not listed in `names`. Otherwise a misspelled secret would look like a missing
    /// secret.
    ///
    /// # Errors
    /// [`Refusal::Other`] with the name of the unexpected secret.
    pub fn only(&self, names: &[&str]) -> Result<(), Refusal> {
        match self.0.iter().find(|(name, _)| !names.contains(&name.as_str())) {
            Some((name, _)) if names.is_empty() => Err(Refusal::Other(format!("it takes no secret, and got `{name}`"))),
            Some((name, _)) => Err(Refusal::Other(format!("it has no secret `{name}`; it knows {}", names.join(", ")))),
            None => Ok(()),
        }
    }
}

/// One value that the adapter must encode (`pack`) or decode (`unpack`).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Row<'a> {
    /// The table and key of the value to encode or decode, which are unique within the store. The node leaves this
    /// empty unless the plugin sets [`ValueAdapter::SEES_KEYS`].
    pub name: &'a [u8],
    /// The original value in [`ValueAdapter::pack`], or the stored bytes in [`ValueAdapter::unpack`].
    pub value: &'a [u8],
    /// Fresh random bytes for encoding this value, for example as an encryption nonce. The plugin sets their number in
    /// [`Started::random_bytes`]. Empty when decoding.
    pub random: &'a [u8],
}

/// The reason why an adapter cannot decode a stored value.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Unreadable {
    /// The stored bytes are corrupt, or were encoded for a different table or key.
    Damaged,
    /// The value was stored with another encryption key or in another format ([`Started::form`]). The node treats it as
    /// corrupt, but counts it separately.
    Foreign,
}

/// A plugin that transforms the values that a storage engine stores.
pub trait ValueAdapter {
    /// The plugin's name: 1 to 64 characters from a-z, 0-9 and `-`.
    const NAME: &'static str;
    /// A human-readable version, typically `env!("CARGO_PKG_VERSION")`.
    const VERSION: &'static str;
    /// All configuration options that this plugin accepts. The SDK rejects any other option before it calls
    /// [`Self::start`].
    const OPTIONS: &'static [OptionDoc];
    /// Whether this plugin needs to know the table and key of each value that it encodes or decodes. If true, the node
    /// passes them in [`Row::name`].
    const SEES_KEYS: bool;
    /// Working memory, such as lookup tables and buffers, that is reused for all values in one batch from the host. Use
    /// `()` if none is needed.
    type Scratch: Default;

    /// Validates the operator's options and secrets when the node starts.
    ///
    /// # Errors
    /// If the options or secrets are invalid. The node reports the reason and does not start.
    fn start(config: &Config, secrets: &Secrets) -> Result<Started, Refusal>;

    /// Encodes a value for storage, and appends the result to `out`. Encoding may add at most 1,024 bytes.
    fn pack(settings: &[u8], row: Row<'_>, scratch: &mut Self::Scratch, out: &mut Vec<u8>);

    /// Decodes stored bytes and appends the original value to `out`. It must handle arbitrary input.
    ///
    /// # Errors
    /// If the bytes cannot be decoded. The SDK then discards anything that this call appended to `out`.
    fn unpack(settings: &[u8], row: Row<'_>, scratch: &mut Self::Scratch, out: &mut Vec<u8>) -> Result<(), Unreadable>;
}

/// A test harness that runs a value adapter (a plugin that transforms stored values) as native code. It holds the
/// result of the plugin's `start` function.
pub struct Opened<A> {
    started: Started,
    adapter: PhantomData<A>,
}

impl<A: ValueAdapter> fmt::Debug for Opened<A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct(A::NAME).field("started", &self.started).finish()
    }
}

impl<A: ValueAdapter> Opened<A> {
    /// Starts an adapter with the given options and secrets, as a node does.
    ///
    /// # Errors
    /// [`Refusal::UnknownOption`], or any error of [`ValueAdapter::start`].
    pub fn start(options: &[(&str, &str)], secrets: &[(&str, &[u8])]) -> Result<Self, Refusal> {
        let options = owned(options);
        check_names(&options, A::OPTIONS)?;
        let secrets = secrets.iter().map(|(name, secret)| ((*name).to_owned(), secret.to_vec())).collect();
        let started = A::start(&Config::new(options, 0), &Secrets(secrets))?;
        Ok(Self { started, adapter: PhantomData })
    }

    /// Returns the settings and the storage format that the plugin under test returned from its `start` function.
    #[must_use]
    pub fn started(&self) -> &Started {
        &self.started
    }

    /// Encodes one value as the adapter would for storage.
    #[must_use]
    pub fn pack(&self, name: &[u8], value: &[u8], random: &[u8]) -> Vec<u8> {
        let mut out = Vec::new();
        A::pack(&self.started.settings, Row { name, value, random }, &mut A::Scratch::default(), &mut out);
        out
    }

    /// Decodes the stored bytes of one value. `name` identifies the value within the store.
    ///
    /// # Errors
    /// If the adapter cannot decode the bytes, or detects that they were encoded for another `name`.
    pub fn unpack(&self, name: &[u8], value: &[u8]) -> Result<Vec<u8>, Unreadable> {
        let mut out = Vec::new();
        let row = Row { name, value, random: &[] };
        A::unpack(&self.started.settings, row, &mut A::Scratch::default(), &mut out).map(|()| out)
    }
}

/// Connects a [`ValueAdapter`] to the component's exports, through the `Guest` traits that wit-bindgen generates.
#[doc(hidden)]
#[derive(Debug)]
pub struct Exported<A>(PhantomData<A>);

/// Placeholder engine settings. The plugin interface requires them, but the node ignores those of a value adapter.
const NO_TUNING: Tuning = Tuning {
    cache_bytes: 0,
    memtable_bytes: 0,
    separate_values_from: None,
    compression: Compression::None,
    workers: 2,
};

impl<A: ValueAdapter> adapter::Guest for Exported<A> {
    fn describe() -> adapter::Description {
        description(A::NAME, A::VERSION, A::OPTIONS)
    }

    fn open(config: adapter::Config) -> Result<Plan, Refusal> {
        check_names(&config.options, A::OPTIONS)?;
        let sees = if A::SEES_KEYS { Sees::KeysAndValues } else { Sees::Values };
        Ok(Plan { engine: String::new(), sees, tuning: NO_TUNING })
    }
}

impl<A: ValueAdapter> wit::Guest for Exported<A> {
    fn start(config: wit::Config) -> Result<wit::Started, String> {
        let Started { settings, form, random_bytes } =
            A::start(&Config::new(config.options, 0), &Secrets(config.secrets)).map_err(refusal_message)?;
        Ok(wit::Started { settings, form, random_bytes })
    }

    fn pack(settings: Vec<u8>, rows: wit::Rows) -> wit::Packed {
        // Reserve 64 extra bytes per value. That covers the overhead of most adapters, and so avoids reallocation.
        let mut values = Vec::with_capacity(rows.values.len() + rows.ends.len() * 64);
        let mut ends = Vec::with_capacity(rows.ends.len());
        let mut scratch = A::Scratch::default();
        for row in split_rows(&rows) {
            A::pack(&settings, row, &mut scratch, &mut values);
            ends.push(end_of(&values));
        }
        wit::Packed { values, ends }
    }

    fn unpack(settings: Vec<u8>, rows: wit::Rows) -> wit::Unpacked {
        let mut values = Vec::with_capacity(rows.values.len());
        let mut ends = Vec::with_capacity(rows.ends.len());
        let mut outcomes = Vec::with_capacity(rows.ends.len());
        let mut scratch = A::Scratch::default();
        for row in split_rows(&rows) {
            let start = values.len();
            let outcome = A::unpack(&settings, row, &mut scratch, &mut values);
            outcomes.push(match outcome {
                Ok(()) => wit::Outcome::Whole,
                Err(Unreadable::Damaged) => wit::Outcome::Damaged,
                Err(Unreadable::Foreign) => wit::Outcome::Foreign,
            });
            if outcome.is_err() {
                values.truncate(start);
            }
            ends.push(end_of(&values));
        }
        wit::Unpacked { values, ends, outcomes }
    }
}

/// Returns the length of a buffer as a `u32` offset. It always fits, because a plugin's memory is far below 4 GiB.
fn end_of(values: &[u8]) -> u32 {
    u32::try_from(values.len()).unwrap_or(u32::MAX)
}

fn split_rows(rows: &wit::Rows) -> impl Iterator<Item = Row<'_>> {
    let (mut name_start, mut start) = (0, 0);
    let random_bytes = rows.random.len() / rows.ends.len().max(1);
    rows.ends.iter().enumerate().map(move |(i, end)| {
        let end = *end as usize;
        let name_end = rows.name_ends.get(i).map_or(0, |end| *end as usize);
        let row = Row {
            name: &rows.names[name_start..name_end],
            value: &rows.values[start..end],
            random: &rows.random[i * random_bytes..(i + 1) * random_bytes],
        };
        (name_start, start) = (name_end, end);
        row
    })
}

pub(crate) fn refusal_message(refusal: Refusal) -> String {
    match refusal {
        Refusal::UnknownOption(name) => format!("it has no option `{name}`"),
        Refusal::BadValue(bad) => {
            format!("it can't use {} = \"{}\": it must be {}", bad.name, bad.value, bad.expected)
        }
        Refusal::BudgetTooSmall(bytes) => format!("the memory budget is too small, it needs at least {bytes} bytes"),
        Refusal::Other(reason) => reason,
    }
}

/// Exports a type that implements [`value_adapter::ValueAdapter`](crate::value_adapter::ValueAdapter) as the
/// component's adapter.
///
/// Use it once per crate. On native targets, it only checks that the type implements the trait.
#[macro_export]
macro_rules! export_value_adapter {
    ($adapter:ty) => {
        const _: () = {
            const fn fits<A: $crate::value_adapter::ValueAdapter>() {}
            fits::<$adapter>();
        };
        #[cfg(target_arch = "wasm32")]
        mod __mks_export {
            use super::*;
            $crate::install_arena!();
            type Exported = $crate::value_adapter::Exported<$adapter>;
            $crate::bindings::storage_adapter::export!(Exported with_types_in $crate::bindings::storage_adapter);
            $crate::bindings::seeing::export!(Exported with_types_in $crate::bindings::seeing);
        }
    };
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A test adapter that appends three things to each value: random bytes, the adapter's settings, and the value's
    /// name (its table and key). Decoding verifies the settings and the name.
    struct Labels;

    impl ValueAdapter for Labels {
        const NAME: &'static str = "labels";
        const VERSION: &'static str = "0.0.1";
        const OPTIONS: &'static [OptionDoc] = &[];
        const SEES_KEYS: bool = true;
        type Scratch = ();

        fn start(_: &Config, secrets: &Secrets) -> Result<Started, Refusal> {
            secrets.only(&[])?;
            Ok(Started { settings: vec![7], form: "labels/1".into(), random_bytes: 2 })
        }

        fn pack(settings: &[u8], row: Row<'_>, (): &mut (), out: &mut Vec<u8>) {
            out.extend([row.value, row.random, settings, row.name].concat());
        }

        fn unpack(settings: &[u8], row: Row<'_>, (): &mut (), out: &mut Vec<u8>) -> Result<(), Unreadable> {
            out.extend(b"rubbish");
            let rest = row.value.strip_suffix(row.name).ok_or(Unreadable::Damaged)?;
            let rest = rest.strip_suffix(settings).ok_or(Unreadable::Foreign)?;
            out.truncate(out.len() - 7);
            out.extend(&rest[..rest.len() - 2]);
            Ok(())
        }
    }

    /// The test input for one call of a plugin's `pack` function: (table and key, value to encode, random bytes such as
    /// a nonce).
    type Parts<'a> = (&'a [u8], &'a [u8], &'a [u8]);

    fn columns(rows: &[Parts<'_>]) -> wit::Rows {
        let ends = |of: fn(&Parts<'_>) -> usize| {
            rows.iter().scan(0, move |end, row| Some(*end + of(row)).inspect(|next| *end = *next)).map(|end| end as u32)
        };
        wit::Rows {
            names: rows.iter().flat_map(|row| row.0.to_vec()).collect(),
            name_ends: ends(|row| row.0.len()).collect(),
            values: rows.iter().flat_map(|row| row.1.to_vec()).collect(),
            ends: ends(|row| row.1.len()).collect(),
            random: rows.iter().flat_map(|row| row.2.to_vec()).collect(),
        }
    }

    #[test]
    fn each_row_gets_its_own_name_value_and_random_bytes() {
        let rows = columns(&[(b"a", b"one", b"12"), (b"", b"", b"34"), (b"bc", b"three", b"56")]);
        let packed = <Exported<Labels> as wit::Guest>::pack(vec![7], rows);
        assert_eq!(packed.values, b"one12\x07a34\x07three56\x07bc");
        assert_eq!(packed.ends, [7, 10, 20]);
    }

    #[test]
    fn an_unreadable_row_is_empty_and_does_not_affect_other_rows() {
        let rows =
            columns(&[(b"a", b"one12\x07a", b""), (b"b", b"x", b""), (b"c", b"yc", b""), (b"d", b"12\x07d", b"")]);
        let unpacked = <Exported<Labels> as wit::Guest>::unpack(vec![7], rows);
        use wit::Outcome::{Damaged, Foreign, Whole};
        assert_eq!(unpacked.values, b"one");
        assert_eq!(unpacked.ends, [3, 3, 3, 3]);
        assert!(matches!(unpacked.outcomes[..], [Whole, Damaged, Foreign, Whole]));
    }

    #[test]
    fn an_unknown_secret_or_option_is_rejected_by_name() {
        let refused = Opened::<Labels>::start(&[], &[("key", b"x")]).map(|_| ());
        assert_eq!(refused, Err(Refusal::Other("it takes no secret, and got `key`".into())));
        let refused = Opened::<Labels>::start(&[("level", "9")], &[]).map(|_| ());
        assert_eq!(refused, Err(Refusal::UnknownOption("level".into())));
    }
}
