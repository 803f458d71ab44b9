//! The templates in JavaScript.

use super::{Files, World, sdk};

/// All files of a new plugin in JavaScript: the source, the package file for npm, and the contracts.
pub(super) fn files(name: &str) -> Files {
    let mut files = vec![
        ("plugin.js".to_owned(), include_str!("../../../templates/javascript/resolver.js.txt").replace("{name}", name)),
        (
            "package.json".to_owned(),
            include_str!("../../../templates/javascript/package.json.txt").replace("{name}", name),
        ),
        (".gitignore".to_owned(), "/node_modules\n*.wasm\n".to_owned()),
    ];
    files.extend(sdk::contracts(World::Resolver));
    files
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_javascript_plugin_has_its_source_and_the_contracts() {
        let files = files("biggest");
        let text =
            |path: &str| files.iter().find(|(file, _)| file == path).map(|(_, text)| text.as_str()).expect("there");
        assert!(text("plugin.js").contains("name: \"biggest\""));
        assert!(text("wit/resolver.wit").contains("world resolver"));
        assert!(text("wit/deps/common/common.wit").contains("package my-key-store:common"));
        let manifest: serde_json::Value = serde_json::from_str(text("package.json")).expect("JSON");
        assert_eq!((&manifest["name"], &manifest["config"]["world"]), (&json!("biggest"), &json!("resolver")));
    }
}
