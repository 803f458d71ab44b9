//! Differential test: a rule written in Rust, C and JavaScript resolves the same conflicts identically. The conflicts
//! have timestamps and sizes as large as on a running cluster.

use super::project::Project;
use mks_tests_cluster::{mks_slow, skipped};
use std::fmt::Write as _;
use std::path::{Path, PathBuf};

/// The number of conflicts on which two resolvers are compared.
const CASES: &str = "3000";

struct Rule {
    name: &'static str,
    /// None: the rule of the template.
    sources: Option<[&'static str; 3]>,
}

const LANGUAGES: [&str; 3] = ["rust", "c", "js"];

/// The sources in JavaScript use only what the first release offered.
const RULES: [Rule; 3] = [
    Rule { name: "biggest", sources: None },
    Rule {
        name: "json-merge",
        sources: Some([
            include_str!("../../../../examples/json-merge/lib.rs"),
            include_str!("sources/json-merge.c.txt"),
            include_str!("sources/json-merge.js.txt"),
        ]),
    },
    Rule {
        name: "last-ten",
        sources: Some([
            include_str!("sources/last-ten.rs.txt"),
            include_str!("sources/last-ten.c.txt"),
            include_str!("sources/last-ten.js.txt"),
        ]),
    },
];

impl Rule {
    /// Builds the rule in one of [`LANGUAGES`]. Returns `Err` if this machine lacks the tools.
    fn build(&self, language: usize) -> Result<PathBuf, String> {
        let lang = LANGUAGES[language];
        let project = Project::new(lang, self.name, "resolver");
        if let Some(sources) = self.sources {
            project.write_source(sources[language]);
            // Rules that read values need the world `value-resolver`, and one of them parses JSON.
            match lang {
                "js" => project.change("package.json", "\"world\": \"resolver\"", "\"world\": \"value-resolver\""),
                "rust" => project.change("Cargo.toml", "[dependencies]\n", "[dependencies]\nserde_json = \"1\"\n"),
                _ => {}
            }
        }
        Ok(project.build()?.file)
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
        for (language, lang) in LANGUAGES.iter().enumerate().skip(1) {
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
