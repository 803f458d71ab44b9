//! The declaration of a resolver that the deletes of its keyspaces erase, unless their operator chooses otherwise.
//!
//! It is a custom section of the outermost component, so every language has it, and earlier releases ignore it.

use crate::loader::sections;

const SECTION: &str = "my-key-store:erasing-deletes/1";

/// Adds the declaration to a component.
pub fn declare_erasing(component: &mut Vec<u8>) {
    sections::append(component, SECTION, &[]);
}

/// Whether a component has the declaration.
#[must_use]
pub fn declares_erasing(component: &[u8]) -> bool {
    sections::find(component, SECTION).is_ok_and(|section| section.is_some())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::loader::sections::HEADER_BYTES;

    /// An empty component with the declaration. Installed plugins have this format, so it must stay readable.
    const FIXTURE: &[u8] = b"\0asm\x0d\0\x01\0\0\x1f\x1emy-key-store:erasing-deletes/1";

    #[test]
    fn the_format_of_the_section_is_stable() {
        let mut component = FIXTURE[..HEADER_BYTES].to_vec();
        assert!(!declares_erasing(&component));
        declare_erasing(&mut component);
        assert!(component == FIXTURE && declares_erasing(FIXTURE));
    }
}
