//! The parameters that an operator binds into a plugin, such as `--param prefer=short`.
//!
//! Resolvers, data types and inspectors can read them. They are part of the component, so all calls see the same ones.
//!
//! ```
//! use mks_guest_sdk::parameters::{self, Configured};
//! use mks_guest_sdk::resolver::{Conflict, Resolver, Verdict};
//! use mks_guest_sdk::testing::{assert_resolver, check_parameters, set_parameters};
//!
//! /// Keeps the longest or the shortest value.
//! struct BySize;
//!
//! fn prefers_short() -> Result<bool, String> {
//!     match parameters::text("prefer")?.as_deref() {
//!         None | Some("long") => Ok(false),
//!         Some("short") => Ok(true),
//!         Some(other) => Err(format!("`prefer` is {other:?}; write long or short")),
//!     }
//! }
//!
//! impl Configured for BySize {
//!     fn check() -> Result<(), String> {
//!         prefers_short().map(drop)
//!     }
//! }
//!
//! impl Resolver for BySize {
//!     const NAME: &'static str = "by-size";
//!     const VERSION: &'static str = env!("CARGO_PKG_VERSION");
//!
//!     fn settle(conflict: Conflict<'_>) -> Verdict {
//!         match prefers_short().expect("a node has checked the parameters") {
//!             true => conflict.keep_min_by_key(|version| version.size),
//!             false => conflict.keep_max_by_key(|version| version.size),
//!         }
//!     }
//! }
//!
//! mks_guest_sdk::export_resolver!(BySize);
//! mks_guest_sdk::export_configured!(BySize);
//!
//! set_parameters(&[("prefer", "short")]);
//! assert_eq!(check_parameters::<BySize>(), Ok(()));
//! assert_resolver::<BySize>();
//!
//! set_parameters(&[("perfer", "short")]);
//! assert_eq!(check_parameters::<BySize>(), Err("it has no parameter `perfer`".into()));
//! ```

use crate::bindings::checking::exports::my_key_store::parameters::configured::Guest;
use core::marker::PhantomData;

#[cfg(target_arch = "wasm32")]
use crate::bindings::author::my_key_store::author::debug::print;
#[cfg(target_arch = "wasm32")]
use crate::bindings::parameterized::my_key_store::parameters::parameters::get;
#[cfg(not(target_arch = "wasm32"))]
use native::{get, print};

/// Returns the value of a parameter, or `None` if the plugin has none of this name.
///
/// Each call copies the value from the node.
#[must_use]
pub fn bytes(name: &str) -> Option<Vec<u8>> {
    get(name)
}

/// Returns the value of a parameter as text, or `None` if the plugin has none of this name.
///
/// # Errors
/// If the value is not UTF-8. The message is for the operator.
pub fn text(name: &str) -> Result<Option<String>, String> {
    let text = bytes(name).map(String::from_utf8).transpose();
    text.map_err(|_| format!("the parameter `{name}` must be text in UTF-8"))
}

/// Shows a line to the operator who installs the plugin, such as a warning about a parameter that has no effect.
///
/// Call it from [`Configured::check`]. It needs no feature of this crate. Native tests get the lines from
/// [`testing::remarks`](crate::testing::remarks).
pub fn remark(line: &str) {
    print(line);
}

/// A plugin that refuses wrong parameters before it is installed.
pub trait Configured {
    /// Checks the parameters. A node calls it each time that it loads the plugin, also without parameters.
    ///
    /// It must read every parameter that the plugin knows. A node refuses all others as misspelled.
    ///
    /// # Errors
    /// A text that tells the operator what to correct.
    fn check() -> Result<(), String>;
}

/// Connects a [`Configured`] type to the component's exports, through the `Guest` trait that wit-bindgen generates.
#[doc(hidden)]
#[derive(Debug)]
pub struct Exported<C>(PhantomData<C>);

impl<C: Configured> Guest for Exported<C> {
    fn check() -> Result<(), String> {
        C::check()
    }
}

/// Exports the check of a type that implements [`parameters::Configured`](crate::parameters::Configured).
///
/// Use it once per crate, beside the macro that exports the resolver, the data type or the inspector. On native
/// targets, it only checks that the type implements the trait.
#[macro_export]
macro_rules! export_configured {
    ($plugin:ty) => {
        const _: () = {
            const fn fits<C: $crate::parameters::Configured>() {}
            fits::<$plugin>();
        };
        #[cfg(target_arch = "wasm32")]
        mod __mks_export_configured {
            use super::*;
            type Exported = $crate::parameters::Exported<$plugin>;
            $crate::bindings::checking::export!(Exported with_types_in $crate::bindings::checking);
        }
    };
}

/// The parameters and remarks of native tests. Each thread has its own, because tests run in parallel.
#[cfg(not(target_arch = "wasm32"))]
pub(crate) mod native {
    use std::cell::RefCell;
    use std::collections::BTreeMap;

    struct Parameter {
        value: Vec<u8>,
        is_read: bool,
    }

    thread_local! {
        static PARAMETERS: RefCell<BTreeMap<String, Parameter>> = const { RefCell::new(BTreeMap::new()) };
        static REMARKS: RefCell<Vec<String>> = const { RefCell::new(Vec::new()) };
    }

    pub(crate) fn set(pairs: &[(&str, impl AsRef<[u8]>)]) {
        let unread = |value: &[u8]| Parameter { value: value.to_vec(), is_read: false };
        PARAMETERS.set(pairs.iter().map(|(name, value)| ((*name).to_owned(), unread(value.as_ref()))).collect());
    }

    pub(crate) fn get(name: &str) -> Option<Vec<u8>> {
        PARAMETERS.with_borrow_mut(|all| {
            let parameter = all.get_mut(name)?;
            parameter.is_read = true;
            Some(parameter.value.clone())
        })
    }

    pub(crate) fn print(line: &str) {
        REMARKS.with_borrow_mut(|lines| lines.push(line.to_owned()));
    }

    pub(crate) fn remarks() -> Vec<String> {
        REMARKS.with_borrow(Vec::clone)
    }

    pub(crate) fn forget_remarks() {
        REMARKS.set(Vec::new());
    }

    pub(crate) fn forget_reads() {
        PARAMETERS.with_borrow_mut(|all| all.values_mut().for_each(|parameter| parameter.is_read = false));
    }

    pub(crate) fn first_unread() -> Option<String> {
        PARAMETERS.with_borrow(|all| all.iter().find(|(_, parameter)| !parameter.is_read).map(|(name, _)| name.clone()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_parameter_is_read_as_bytes_or_as_text() {
        native::set(&[("word", &b"milk"[..]), ("key", b"\xFF")]);
        assert_eq!((text("word"), text("other")), (Ok(Some("milk".into())), Ok(None)));
        assert_eq!(bytes("key"), Some(vec![0xFF]));
        assert_eq!(text("key"), Err("the parameter `key` must be text in UTF-8".into()));
    }

    #[test]
    fn remarks_are_kept_in_their_order() {
        remark("one");
        remark("two");
        assert_eq!(native::remarks(), ["one", "two"]);
    }

    #[test]
    fn each_thread_has_its_own_parameters() {
        native::set(&[("word", "milk")]);
        assert_eq!(std::thread::spawn(|| bytes("word")).join().expect("the thread does not panic"), None);
    }
}
