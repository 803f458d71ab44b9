//! Deserializes the log entry inside an [`Entry::Signed`] wrapper, and rejects it if it is another `Signed` wrapper.
//!
//! Without this check, malicious input could nest wrappers until the stack overflows. Each wrapper takes only three
//! bytes.

use crate::cluster::Entry;
use alloc::boxed::Box;
use core::fmt;
use core::marker::PhantomData;
use serde::de::{DeserializeSeed, Deserializer, EnumAccess, Error, IntoDeserializer, Visitor};
use serde::{Deserialize, forward_to_deserialize_any};

/// Deserializes any entry except [`Entry::Signed`]. Used with serde's `deserialize_with`.
pub(in crate::cluster) fn entry<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Box<Entry>, D::Error> {
    Entry::deserialize(RejectSigned(deserializer)).map(Box::new)
}

/// Wraps a deserializer, and fails on the variant [`Entry::Signed`], so that log entries can't nest without limit.
struct RejectSigned<D>(D);

impl<'de, D: Deserializer<'de>> Deserializer<'de> for RejectSigned<D> {
    type Error = D::Error;

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, D::Error> {
        let signed = variants.iter().position(|variant| *variant == "Signed");
        self.0.deserialize_enum(name, variants, PlainVisitor { visitor, signed })
    }

    fn deserialize_any<V: Visitor<'de>>(self, _visitor: V) -> Result<V::Value, D::Error> {
        Err(D::Error::custom("an entry must be an enum"))
    }

    forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf option unit unit_struct
        newtype_struct seq tuple tuple_struct map struct identifier ignored_any
    }
}

struct PlainVisitor<V> {
    visitor: V,
    signed: Option<usize>,
}

impl<'de, V: Visitor<'de>> Visitor<'de> for PlainVisitor<V> {
    type Value = V::Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.visitor.expecting(f)
    }

    fn visit_enum<A: EnumAccess<'de>>(self, data: A) -> Result<V::Value, A::Error> {
        self.visitor.visit_enum(PlainAccess { data, signed: self.signed })
    }
}

struct PlainAccess<A> {
    data: A,
    signed: Option<usize>,
}

impl<'de, A: EnumAccess<'de>> EnumAccess<'de> for PlainAccess<A> {
    type Error = A::Error;
    type Variant = A::Variant;

    fn variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<(S::Value, A::Variant), A::Error> {
        // Read the enum variant as a number, because the log's encoding (postcard) stores a variant's index, not its
        // name.
        let (number, rest) = self.data.variant_seed(PhantomData::<u32>)?;
        if Some(number as usize) == self.signed {
            return Err(A::Error::custom("an entry can't be signed twice"));
        }
        Ok((seed.deserialize(number.into_deserializer())?, rest))
    }
}
