//! The templates in Python.

use super::{Files, World};

/// All files of a new plugin in Python. Returns `None` if the world has no template.
pub(super) fn files(name: &str, world: World) -> Option<Files> {
    let source = match world {
        World::ValueResolver => include_str!("../../../templates/python/value_resolver.py"),
        World::Datatype => include_str!("../../../templates/python/datatype.py"),
        World::Inspector => include_str!("../../../templates/python/inspector.py"),
        World::Resolver | World::StorageAdapter | World::ValueAdapter | World::StorageEngine => return None,
    };
    let files = [
        ("plugin.py", source),
        ("mks_parameters.py", include_str!("../../../../../guest-sdk/python/mks_parameters.py")),
        ("mks_plugin.py", include_str!("../../../../../guest-sdk/python/mks_plugin.py")),
        ("pyproject.toml", include_str!("../../../templates/python/pyproject.toml.txt")),
        (".gitignore", "/.mks\n__pycache__\n*.wasm\n"),
    ];
    Some(
        files
            .map(|(path, text)| (path.to_owned(), text.replace("{name}", name).replace("{world}", world.name())))
            .into(),
    )
}
