//! The templates in C.

use super::{Files, World, sdk};

/// All files of a new plugin in C: the source, and the contracts from which bindings are generated. Returns `None` if
/// the world has no template.
pub(super) fn files(name: &str, world: World) -> Option<Files> {
    let source = match world {
        World::Resolver => include_str!("../../../templates/c/resolver.c.txt"),
        World::Inspector => include_str!("../../../templates/c/inspector.c.txt"),
        _ => return None,
    };
    let mut files = vec![
        ("plugin.c".to_owned(), source.replace("{name}", name)),
        (".gitignore".to_owned(), "/gen\n*.wasm\n".to_owned()),
    ];
    files.extend(sdk::contracts(world));
    Some(files)
}
