//! A resolver that keeps all siblings and leaves conflict resolution to the client.
//!
//! It suits values that the application can merge, such as shopping carts (section 4.4 of the Dynamo paper). A read
//! returns all concurrent versions and a causal context. A write with that context replaces exactly those versions.

use mks_guest_sdk::resolver::{Conflict, Resolver, Verdict};

/// The `keep-siblings` resolver, which keeps every concurrent version.
#[derive(Debug)]
pub struct KeepSiblings;

impl Resolver for KeepSiblings {
    const NAME: &'static str = "keep-siblings";
    const VERSION: &'static str = env!("CARGO_PKG_VERSION");

    fn settle(_: Conflict<'_>) -> Verdict {
        Verdict::KeepAll
    }
}

mks_guest_sdk::export_resolver!(KeepSiblings);

#[cfg(test)]
mod tests {
    use super::KeepSiblings;
    use mks_guest_sdk::resolver::{Sibling, Verdict, settle};

    #[test]
    fn all_siblings_are_kept_regardless_of_their_metadata() {
        let write = |node, written| Sibling { node, written, ..Sibling::default() };
        let delete = Sibling { tombstone: true, ..write(3, 30) };
        let conflicts: [&[Sibling]; 2] = [&[write(1, 10), write(2, 20), delete], &[write(1, 10), delete]];
        assert_eq!(settle::<KeepSiblings>(&conflicts), [Verdict::KeepAll; 2]);
    }
}
