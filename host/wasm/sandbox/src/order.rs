//! The declaration of a data type that each operation must see all earlier ones, so its keyspaces must be linearizable.
//!
//! It is a custom section of the outermost component, so every language has it, and no contract changes.

use crate::loader::sections;

const SECTION: &str = "my-key-store:needs-order/1";

/// Adds the declaration to a component.
pub fn declare_order(component: &mut Vec<u8>) {
    sections::append(component, SECTION, &[]);
}

/// Whether a component has the declaration. This needs no compilation.
#[must_use]
pub fn declares_order(component: &[u8]) -> bool {
    sections::find(component, SECTION).is_ok_and(|section| section.is_some())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::loader::sections::HEADER_BYTES;

    /// An empty component with the declaration. Installed plugins have this format, so it must stay readable.
    const FIXTURE: &[u8] = b"\0asm\x0d\0\x01\0\0\x1b\x1amy-key-store:needs-order/1";

    #[test]
    fn the_format_of_the_section_is_stable() {
        let mut component = FIXTURE[..HEADER_BYTES].to_vec();
        assert!(!declares_order(&component));
        declare_order(&mut component);
        assert!(component == FIXTURE && declares_order(FIXTURE));
    }
}
