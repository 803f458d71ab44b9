//! The template in C.

use super::{Files, World, sdk};

/// All files of a new plugin in C: the source, and the contracts from which bindings are generated.
pub(super) fn files(name: &str) -> Files {
    let mut files = vec![
        ("plugin.c".to_owned(), include_str!("../../../templates/c/resolver.c.txt").replace("{name}", name)),
        (".gitignore".to_owned(), "/gen\n*.wasm\n".to_owned()),
    ];
    files.extend(sdk::contracts(World::Resolver));
    files
}
