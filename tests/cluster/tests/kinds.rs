//! The table of the kinds of keyspaces: the manual prints it, and a real cluster does what each cell says.

use crate::plugin_lifecycle::{ask, done, install};
use crate::security::{fails, installs, succeeds};
use crate::{merge_at_read, plugin_lifecycle, uploaded_types};
use mks_logic::model::kind::{Feature, KeyspaceKind as Kind, Support, WhileFailing};
use mks_tests_cluster::{Cluster, skipped};
use std::path::Path;

fn assert_manual_has_table(page: &str, features: &[Feature], cell: impl Fn(Kind, Feature) -> &'static str) {
    let row = |first: &str, cells: Vec<&str>| format!("| {first} | {} |\n", cells.join(" | ")).replace("  ", " ");
    let mut table = row("kind", features.iter().map(|feature| feature.name()).collect());
    table += &format!("{}|\n", "|---".repeat(1 + features.len()));
    for kind in Kind::ALL {
        table += &row(kind.name(), features.iter().map(|feature| cell(kind, *feature)).collect());
    }
    let text = std::fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs").join(page)).unwrap();
    assert!(text.contains(&table), "{page} lacks this table:\n{table}");
}

#[test]
fn the_manual_has_the_tables_of_the_code() {
    assert_manual_has_table("keyspaces.md", &Feature::ALL, |kind, feature| match kind.support(feature) {
        Support::Works => "yes",
        Support::Limited(limit) => limit,
        Support::Refused { .. } => "no",
    });
    let features = [Feature::Put, Feature::Get, Feature::Delete, Feature::Operation];
    assert_manual_has_table("plugins/install.md", &features, |kind, feature| {
        if kind.has(feature) { kind.while_plugin_fails(feature).text() } else { "" }
    });
}

/// The options that create a keyspace of the kind. Only an uploaded plugin can be put into quarantine.
const fn options(kind: Kind) -> &'static str {
    match kind {
        Kind::LastWriteWins => "",
        Kind::ErasingResolver => "--resolver biggest",
        Kind::MetadataResolver => "--resolver biggest --deletes resolve",
        Kind::ValueResolver => "--resolver highest-field --param field=/version --deletes resolve",
        Kind::Siblings => "--resolver keep-siblings",
        Kind::MergeAtRead => "--resolver lines",
        Kind::DataType => "--datatype words",
        Kind::Documents => "--datatype json",
        Kind::Linearizable => "--linearizable",
        Kind::LinearizableDataType => "--datatype words --linearizable",
        Kind::LinearizableDocuments => "--datatype json --linearizable",
    }
}

/// One keyspace of a kind. The commands of its tests have `$k` for their key and keyspace.
struct Subject<'a> {
    cluster: &'a Cluster,
    kind: Kind,
}

impl Subject<'_> {
    fn name(&self) -> String {
        self.kind.name().replace(' ', "-")
    }

    /// Defines `$name`, `$k`, and the functions `write`, `value` and `context`, which work in every kind.
    fn script(&self, key: &str, commands: &str) -> String {
        let (write, read) = if self.kind.has(Feature::Put) { ("put $k", "get") } else { ("apply $k add", "view") };
        format!(
            "name={}; k=\"-k $name --deadline 30s {key}\"; write() {{ mks {write} \"$@\" >/dev/null 2>&1; }}\n\
             value() {{ mks {read} $k \"$@\" 2>/dev/null || [ $? = 3 ]; }}\n\
             context() {{ mks get $k 2>&1 | sed -n 's/^context: //p'; }}\n{commands}",
            self.name()
        )
    }

    /// Commands that use the feature, with what they must print at their end.
    fn use_of(&self, feature: Feature) -> (String, &'static str) {
        let (commands, printed) = match feature {
            Feature::Put | Feature::Get => ("mks put $k 7; mks get $k 2>/dev/null", "7"),
            Feature::Operation if self.kind.has(Feature::Put) => ("mks apply $k '{\"n\":7}'; mks view $k", "{\"n\":7}"),
            Feature::Operation => ("mks apply $k add 7; mks view $k", "7"),
            Feature::Delete if self.kind.has(Feature::Context) => {
                ("write 7; mks del $k --context $(context); echo [$(value)]", "[]")
            }
            Feature::Delete if self.kind.support(feature) != Support::Works => {
                ("write '{\"version\":7}'; mks del $k 2>&1 | grep -q DELETE_OVERRULED; value", "{\"version\":7}")
            }
            Feature::Delete => ("write 7; mks del $k; echo [$(value)]", "[]"),
            Feature::Ttl if !self.kind.has(feature) => ("mks put $k 7 --ttl 1s", ""),
            Feature::Ttl => ("write 7 --ttl 1s; while [ \"$(value)\" ]; do sleep 0.2; done; write 8; value", "8"),
            Feature::Touch => {
                ("write 7; mks touch $k --ttl 1s; while [ \"$(value)\" ]; do sleep 0.2; done; echo gone", "gone")
            }
            Feature::Context if !self.kind.has(feature) => {
                ("c=$(k=\"-k siblings ${k##* }\"; mks put $k 7 >/dev/null; context); mks del $k --context $c", "")
            }
            Feature::Context => ("write 7; write 8 --context $(context); value", "8"),
            Feature::Condition if !self.kind.has(feature) => ("mks del $k --if-present", ""),
            Feature::Condition => {
                ("write 7; mks del $k --if-present; mks del $k --if-present 2>&1 || true", "[CONDITION_FAILED]")
            }
            Feature::Sloppy if !self.kind.has(feature) => ("mks del $k --sloppy", ""),
            Feature::Sloppy => ("write 7 --sloppy; value", "7"),
        };
        let commands = if feature == Feature::Get && !self.kind.has(feature) { "mks get $k" } else { commands };
        (self.script(&format!("{feature:?}"), commands), printed)
    }

    fn check(&self, feature: Feature) {
        let (commands, printed) = self.use_of(feature);
        if let Support::Refused { instead, .. } = self.kind.support(feature) {
            return fails(self.cluster, &commands, &instead.replace("alter NAME", &format!("alter {}", self.name())));
        }
        let text = succeeds(self.cluster, &commands);
        assert!(text.ends_with(printed), "{:?}, {feature:?}: {text}", self.kind);
    }

    fn check_validator(&self) {
        let alter = r#"mks keyspace alter $name --validator json-schema --param 'schema={"not": {}}'"#;
        let write = if self.kind.has(Feature::Put) { "mks put $k 7" } else { "mks apply $k add 7" };
        fails(self.cluster, &self.script("validated", &format!("{alter}; {write}")), "[VALUE_REFUSED]");
    }

    fn check_in_quarantine(&self) {
        let run = |commands: &str| succeeds(self.cluster, &self.script("failing", commands));
        let refuses = |commands: &str| fails(self.cluster, &self.script("failing", commands), "QUARANTINED");
        let delete = self.kind.while_plugin_fails(Feature::Delete);
        if self.kind.has(Feature::Operation) {
            ["mks apply $k add 7", "mks view $k"].into_iter().for_each(refuses);
            return if delete == WhileFailing::Works { drop(run("mks del $k")) } else { refuses("mks del $k") };
        }
        assert_eq!(run("write 7; value"), "7", "{:?}: a key without a conflict needs no resolver", self.kind);
        run("write 8");
        if self.kind.while_plugin_fails(Feature::Get) == WhileFailing::RefusedOnConflict {
            ["mks get $k", "mks export -k $name"].into_iter().for_each(refuses);
        } else {
            let siblings = run("value");
            assert!(siblings.contains('7') && siblings.contains('8'), "{:?}: {siblings}", self.kind);
        }
        run(if self.kind.has(Feature::Context) { "mks del $k --context $(context)" } else { "mks del $k" });
        if delete == WhileFailing::Works { assert_eq!(run("value"), "") } else { refuses("mks get $k") }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_cell_of_the_table_works_or_is_refused_with_the_way_that_works() {
    let built =
        || Ok([&plugin_lifecycle::built()?.biggest, &merge_at_read::built()?.lines, &uploaded_types::built()?.words]);
    let components: Result<_, String> = built();
    let components = match components {
        Ok(components) => components,
        Err(reason) => return skipped("each_cell_of_the_table_works_or_is_refused_with_the_way_that_works", &reason),
    };
    let cluster = Cluster::of(3);
    components.into_iter().for_each(|component| drop(done(&install(&cluster, 1, component))));
    let subjects = Kind::ALL.map(|kind| Subject { cluster: &cluster, kind });
    for subject in &subjects {
        installs(&cluster, &format!("mks keyspace create {} {}", subject.name(), options(subject.kind)));
        assert_eq!(done(&ask(&cluster, 1, &["keyspace", "show", &subject.name()]))["kind"], subject.kind.name());
    }
    installs(&cluster, "mks keyspace create first --validator json-schema --param 'schema={\"minimum\": 8}'");
    cluster.wait_same_epoch().await;
    for feature in Feature::ALL {
        subjects.iter().for_each(|subject| subject.check(feature));
    }

    let quarantine = |how: &str| {
        for plugin in ["biggest", "lines", "words", "highest-field"] {
            succeeds(&cluster, &format!("mks plugin alter {plugin} {how}"));
        }
    };
    quarantine("--quarantine test");
    cluster.wait_same_epoch().await;
    let built_in =
        [Kind::LastWriteWins, Kind::Siblings, Kind::Linearizable, Kind::Documents, Kind::LinearizableDocuments];
    let is_uploaded = |subject: &&Subject<'_>| !built_in.contains(&subject.kind);
    subjects.iter().filter(is_uploaded).for_each(Subject::check_in_quarantine);
    quarantine("--release");
    cluster.wait_same_epoch().await;
    // A validator would refuse the values of the other tests, so it comes last.
    subjects.iter().for_each(Subject::check_validator);
}
