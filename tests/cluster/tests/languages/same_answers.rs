//! Differential test: a rule written in Rust, C and JavaScript resolves the same conflicts identically. The conflicts
//! have timestamps and sizes as large as on a running cluster.

use crate::plugins::{build, folder};
use mks_tests_cluster::{mks, mks_slow, skipped};
use std::fmt::Write as _;
use std::path::{Path, PathBuf};

/// The number of conflicts on which two resolvers are compared.
const CASES: &str = "3000";

struct Rule {
    name: &'static str,
    /// None: the rule of the template.
    sources: Option<[&'static str; 3]>,
}

/// The sources of a rule in Rust, C and JavaScript.
macro_rules! sources {
    ($name:literal) => {
        Some([
            include_str!(concat!("sources/", $name, ".rs.txt")),
            include_str!(concat!("sources/", $name, ".c.txt")),
            include_str!(concat!("sources/", $name, ".js.txt")),
        ])
    };
}

const RULES: [Rule; 3] = [
    Rule { name: "biggest", sources: None },
    Rule { name: "json-merge", sources: sources!("json-merge") },
    Rule { name: "last-ten", sources: sources!("last-ten") },
];

/// Each language, its source file, and its build cache in the plugin folder.
const LANGUAGES: [(&str, &str, &str); 3] =
    [("rust", "src/lib.rs", "target"), ("c", "plugin.c", "target"), ("js", "plugin.js", "node_modules")];

impl Rule {
    /// Builds the rule in one of [`LANGUAGES`]. Returns `Err` if this machine lacks the tools.
    fn build(&self, language: usize) -> Result<PathBuf, String> {
        let (lang, file, kept) = LANGUAGES[language];
        let (folder, keep) = folder(&format!("{}-in-{lang}", self.name), kept);
        let place = folder.to_string_lossy();
        let made = mks(&["plugin", "new", self.name, "--lang", lang, "--directory", &place]);
        assert_eq!(made.status, 0, "{made:?}");
        keep();
        if let Some(sources) = self.sources {
            std::fs::write(folder.join(file), sources[language]).unwrap();
            // Rules that read values need the world `value-resolver`, and one of them parses JSON.
            change(&folder.join("package.json"), "\"world\": \"resolver\"", "\"world\": \"value-resolver\"");
            change(&folder.join("Cargo.toml"), "[dependencies]\n", "[dependencies]\nserde_json = \"1\"\n");
        }
        Ok(build(&place)?["file"].as_str().unwrap().into())
    }
}

fn change(file: &Path, from: &str, to: &str) {
    if let Ok(text) = std::fs::read_to_string(file) {
        assert!(text.contains(from), "{text}");
        std::fs::write(file, text.replace(from, to)).unwrap();
    }
}

/// JSON objects and lists of lines, one JSON line for each.
fn values() -> String {
    let mut lines = String::new();
    for i in 0..200_u32 {
        let object = format!(
            r#"{{\"f{}\":{i},\"f{}\":\"text {}\",\"é{}\":{{\"a\":[{i},true]}}}}"#,
            i % 5,
            5 + i % 3,
            "x".repeat(i as usize * 15),
            i % 2
        );
        let items: String = (0..i % 14).map(|item| format!("{:03} item\\n", (i * 7 + item * 31) % 500)).collect();
        for value in [object, items, "{ }".to_owned()] {
            writeln!(lines, "{{\"value\": \"{value}\"}}").unwrap();
        }
    }
    lines
}

#[test]
fn a_rule_gives_the_same_answers_in_rust_c_and_javascript() {
    let home = tempfile::tempdir().unwrap();
    let samples = home.path().join("values.jsonl");
    std::fs::write(&samples, values()).unwrap();
    for rule in RULES {
        let first = match rule.build(0) {
            Ok(first) => first,
            Err(reason) => return skipped("a_rule_gives_the_same_answers_in_rust", &reason),
        };
        let compare = |second: &Path, values: &Path| {
            let [first, second, values] = [&first, second, values].map(Path::to_string_lossy);
            mks_slow(&["plugin", "compare", &first, &second, "--values", &values, "--cases", CASES])
        };
        for (language, (lang, ..)) in LANGUAGES.iter().enumerate().skip(1) {
            let what = format!("{} in {lang}", rule.name);
            match rule.build(language) {
                Ok(second) => {
                    let compared = compare(&second, &samples);
                    assert_eq!(compared.status, 0, "{what}: {compared:?}");
                }
                Err(reason) => skipped(&what, &reason),
            }
        }
    }
}
