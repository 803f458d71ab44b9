//! Validators and filters. Both are inspectors: they see one value at a time, and decide about one request.
//!
//! The *validator* of a keyspace gets the value of each put before anything is written. The *filter* of a range, a
//! scan or a watch gets the values that a client would otherwise receive. No result is stored, so there are no laws.
//!
//! ```
//! use mks_guest_sdk::inspector::{Finding, Inspector, Row};
//! use mks_guest_sdk::testing::inspect;
//!
//! /// Keeps the values that are text, and contain the argument.
//! struct Contains(String);
//!
//! impl Inspector for Contains {
//!     const NAME: &'static str = "contains";
//!     const VERSION: &'static str = env!("CARGO_PKG_VERSION");
//!
//!     fn new(argument: &[u8]) -> Result<Self, String> {
//!         String::from_utf8(argument.to_vec()).map(Self).map_err(|_| "the argument must be text".into())
//!     }
//!
//!     fn inspect(&self, row: Row<'_>) -> Finding {
//!         match std::str::from_utf8(row.value) {
//!             Ok(text) if text.contains(&self.0) => Finding::Keep,
//!             Ok(_) => Finding::Reject(format!("the value lacks {:?}", self.0)),
//!             Err(_) => Finding::Reject("the value must be text".into()),
//!         }
//!     }
//! }
//!
//! mks_guest_sdk::export_inspector!(Contains);
//!
//! assert_eq!(inspect::<Contains>("milk", "2 milk"), Ok(Finding::Keep));
//! assert_eq!(inspect::<Contains>("", b"\xFF"), Ok(Finding::Reject("the value must be text".into())));
//! ```

use crate::bindings::inspector::exports::my_key_store::inspector::inspect as wit;
use core::any::Any;
use core::cell::RefCell;
use core::marker::PhantomData;

/// One value with its key. A key with siblings has one row for each. Deletes have no row.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Row<'a> {
    /// The partition key, without its keyspace.
    pub key: &'a [u8],
    /// The sort key, which may be empty.
    pub sort: &'a [u8],
    /// The value that a client writes, or would receive.
    pub value: &'a [u8],
}

/// The decision about one row.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Finding {
    /// A validator allows the put. A filter sends the value.
    Keep,
    /// A validator refuses the put, and the client gets this reason. A filter leaves the value out.
    Reject(String),
    /// A filter sends this value instead. The values of one call may exceed the size of its rows by 1 MiB. For a
    /// validator, this is a failure.
    Replace(Vec<u8>),
}

/// A validator or a filter, prepared for one argument.
pub trait Inspector: Sized + 'static {
    /// The plugin's name: 1 to 64 characters from a-z, 0-9 and `-`.
    const NAME: &'static str;
    /// A human-readable version, typically `env!("CARGO_PKG_VERSION")`.
    const VERSION: &'static str;

    /// Reads the argument, and the [parameters](crate::parameters) if the plugin has any. The argument comes from the
    /// client of a filter. It is empty for a validator.
    ///
    /// An instance of the plugin keeps the result while calls have the same argument. Nodes reuse only the instances
    /// of built-in plugins.
    ///
    /// # Errors
    /// A text that says what is wrong with the argument. The request then fails.
    fn new(argument: &[u8]) -> Result<Self, String>;

    /// Decides about one row. If this function panics, the request fails.
    fn inspect(&self, row: Row<'_>) -> Finding;
}

struct Prepared {
    argument: Vec<u8>,
    /// A static can't be generic, so it does not name the inspector's type.
    inspector: Box<dyn Any>,
}

thread_local! {
    static LATEST: RefCell<Option<Prepared>> = const { RefCell::new(None) };
}

/// Connects an [`Inspector`] to the component's exports, through the `Guest` trait that wit-bindgen generates.
#[doc(hidden)]
#[derive(Debug)]
pub struct Exported<I>(PhantomData<I>);

impl<I: Inspector> wit::Guest for Exported<I> {
    fn describe() -> wit::Info {
        wit::Info { name: I::NAME.into(), version: I::VERSION.into() }
    }

    fn rows(argument: Vec<u8>, rows: Vec<wit::Row>) -> Result<Vec<wit::Finding>, String> {
        LATEST.with_borrow_mut(|latest| {
            let prepared = match latest {
                Some(prepared) if prepared.argument == argument => prepared,
                _ => latest.insert(Prepared { inspector: Box::new(I::new(&argument)?), argument }),
            };
            let inspector: &I = prepared.inspector.downcast_ref().expect("a component has one inspector");
            let finding = |wit::Row { key, sort, value }: &wit::Row| match inspector.inspect(Row { key, sort, value }) {
                Finding::Keep => wit::Finding::Keep,
                Finding::Reject(reason) => wit::Finding::Reject(reason),
                Finding::Replace(value) => wit::Finding::Replace(value),
            };
            Ok(rows.iter().map(finding).collect())
        })
    }
}

/// Exports a type that implements [`inspector::Inspector`](crate::inspector::Inspector) as the component's inspector.
///
/// Use it once per crate. On native targets, it only checks that the type implements the trait. It never installs the
/// [bump allocator](crate::arena), which frees nothing while the prepared inspector is kept.
#[macro_export]
macro_rules! export_inspector {
    ($inspector:ty) => {
        const _: () = {
            const fn fits<I: $crate::inspector::Inspector>() {}
            fits::<$inspector>();
        };
        #[cfg(target_arch = "wasm32")]
        mod __mks_export {
            use super::*;
            type Exported = $crate::inspector::Exported<$inspector>;
            $crate::bindings::inspector::export!(Exported with_types_in $crate::bindings::inspector);
        }
    };
}

#[cfg(test)]
mod tests {
    use super::*;
    use core::sync::atomic::{AtomicU8, Ordering::Relaxed};
    use wit::Guest as _;

    /// Replaces each value with its row, and the number of inspectors that were prepared earlier.
    struct Numbered(u8);

    impl Inspector for Numbered {
        const NAME: &'static str = "numbered";
        const VERSION: &'static str = "0.0.1";

        fn new(argument: &[u8]) -> Result<Self, String> {
            static PREPARED: AtomicU8 = AtomicU8::new(b'0');
            if argument == b"wrong" { Err("wrong".into()) } else { Ok(Self(PREPARED.fetch_add(1, Relaxed))) }
        }

        fn inspect(&self, row: Row<'_>) -> Finding {
            Finding::Replace([row.key, row.sort, row.value, &[self.0]].concat())
        }
    }

    #[test]
    fn an_inspector_is_prepared_again_only_for_another_valid_argument() {
        let call = |argument: &str| {
            let row = wit::Row { key: b"k".into(), sort: b"s".into(), value: b"v".into() };
            match Exported::<Numbered>::rows(argument.into(), vec![row]).as_deref() {
                Ok([wit::Finding::Replace(value)]) => String::from_utf8_lossy(value).into_owned(),
                other => format!("{other:?}"),
            }
        };
        assert_eq!(["a", "a", "wrong", "a", "b"].map(call), ["ksv0", "ksv0", "Err(\"wrong\")", "ksv0", "ksv1"]);
    }
}
