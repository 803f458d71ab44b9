//! The templates in JavaScript.

use super::{Files, World, sdk};

/// All files of a new plugin in JavaScript. Returns `None` if the world has no template.
pub(super) fn files(name: &str, world: World) -> Option<Files> {
    let source = match world {
        World::Resolver => include_str!("../../../templates/javascript/resolver.js"),
        World::ValueResolver => include_str!("../../../templates/javascript/value-resolver.js"),
        World::Datatype => include_str!("../../../templates/javascript/datatype.js"),
        World::Inspector => include_str!("../../../templates/javascript/inspector.js"),
        World::StorageAdapter | World::ValueAdapter | World::StorageEngine => return None,
    };
    let files = [
        ("plugin.js", source),
        ("package.json", include_str!("../../../templates/javascript/package.json.txt")),
        ("jsconfig.json", include_str!("../../../templates/javascript/jsconfig.json.txt")),
        ("mks.d.ts", include_str!("../../../../../guest-sdk/javascript/mks.d.ts")),
        (".gitignore", "/node_modules\n/.plugin-*\n*.wasm\n"),
    ];
    let files =
        files.map(|(path, text)| (path.to_owned(), text.replace("{name}", name).replace("{world}", world.name())));
    Some(files.into_iter().chain(sdk::contracts(world)).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_javascript_plugin_has_its_source_and_the_contracts() {
        let files = files("biggest", World::Resolver).expect("a template");
        let text =
            |path: &str| files.iter().find(|(file, _)| file == path).map(|(_, text)| text.as_str()).expect("there");
        assert!(text("plugin.js").contains("name: \"biggest\""));
        assert!(text("wit/resolver.wit").contains("world resolver"));
        assert!(text("wit/deps/common/common.wit").contains("package my-key-store:common"));
        let manifest: serde_json::Value = serde_json::from_str(text("package.json")).expect("JSON");
        assert_eq!((&manifest["name"], &manifest["config"]["world"]), (&json!("biggest"), &json!("resolver")));
    }
}
