//! The templates in Go.

use super::{Files, World};

/// Embeds files of one folder of the repository, with their paths in it.
macro_rules! embed {
    ($folder:literal: $($path:literal),* $(,)?) => {
        &[$(($path, include_str!(concat!("../../../../../", $folder, "/", $path)))),*]
    };
}

/// The Go module of the SDK. A new plugin gets a copy, so it has nothing to download.
const SDK: &[(&str, &str)] = embed!("guest-sdk/go":
    "go.mod",
    "configured/configured.go",
    "configured/exports_wasip1.go",
    "datatype/datatype.go",
    "datatype/exports_wasip1.go",
    "datatype/random_wasip1.go",
    "documents/documents.go",
    "documents/exports_wasip1.go",
    "inspector/exports_wasip1.go",
    "inspector/inspector.go",
    "internal/abi/abi_wasip1.go",
    "meaning/exports_wasip1.go",
    "meaning/meaning.go",
    "parameters/imports_wasip1.go",
    "parameters/parameters.go",
    "removals/exports_wasip1.go",
    "removals/removals.go",
    "resolver/exports_wasip1.go",
    "resolver/resolver.go",
    "trimming/exports_wasip1.go",
    "trimming/trimming.go",
);
const DATA_TYPE: &[(&str, &str)] = embed!("host/cli/templates/go/datatype": "plugin.go", "plugin_test.go");
const INSPECTOR: &[(&str, &str)] = embed!("host/cli/templates/go/inspector": "plugin.go", "plugin_test.go");
const RESOLVER: &[(&str, &str)] = embed!("host/cli/templates/go/value-resolver": "plugin.go", "plugin_test.go");
const COMMON: &[(&str, &str)] =
    &[("go.mod", include_str!("../../../templates/go/go.mod.txt")), (".gitignore", "*.wasm\n")];

/// All files of a new plugin in Go, if the world has a template.
pub(super) fn files(name: &str, world: World) -> Option<Files> {
    let sources = match world {
        World::Datatype => DATA_TYPE,
        World::Inspector => INSPECTOR,
        World::ValueResolver => RESOLVER,
        _ => return None,
    };
    let own = sources.iter().chain(COMMON).map(|(path, text)| ((*path).to_owned(), text.replace("{name}", name)));
    Some(own.chain(SDK.iter().map(|(path, text)| (format!("sdk/{path}"), (*text).to_owned()))).collect())
}
