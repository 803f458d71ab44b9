//! `mks` honours each argument, refuses it, or ignores it if that is harmless.

mod shortcuts;
mod walk;

use mks_tests_cluster::{Cluster, Output, mks_binary, run};
use std::net::TcpListener;

const USAGE: i32 = 2;
const NEW_NODE: &str = "--id 1 --data-dir data --bootstrap";

/// A working directory and a home directory, in which `mks` calls the nodes of a cluster.
struct Shell(Cluster);

impl Shell {
    fn without_node() -> Self {
        Self(Cluster::empty())
    }

    fn with_node() -> Self {
        Self(Cluster::of(1))
    }

    fn write(&self, file: &str, text: &str) {
        std::fs::write(self.0.path(file), text).unwrap();
    }

    /// Runs `mks` with the words of `line`. The word `""` is an empty argument, and leading words may set
    /// variables.
    fn mks(&self, line: &str) -> Output {
        let prefix = [
            format!("--chdir={}", self.0.path("").display()),
            format!("HOME={}", self.0.path("home").display()),
            format!("MKS_ADDR={}", self.0.addresses()),
        ];
        let binary = mks_binary();
        let mut words: Vec<_> = line.split_whitespace().map(|word| if word == "\"\"" { "" } else { word }).collect();
        words.insert(words.iter().take_while(|word| word.starts_with("MKS_")).count(), binary.to_str().unwrap());
        run("env", &prefix.iter().map(String::as_str).chain(words).collect::<Vec<_>>(), b"a password\n")
    }

    #[track_caller]
    fn succeeds(&self, line: &str) -> Output {
        let output = self.mks(line);
        assert_eq!(output.status, 0, "{line}: {}", output.stderr);
        output
    }

    #[track_caller]
    fn refuses(&self, line: &str, message: &str) {
        let Output { status, stderr, .. } = self.mks(line);
        assert!(status == USAGE && stderr.contains(message), "{line}: exit code {status}: {stderr}");
    }
}

#[test]
fn a_node_refuses_the_flags_of_clients_and_names_its_own() {
    let shell = Shell::without_node();
    for (flag, own) in [
        ("--addr", "--listen-client"),
        ("--certs", "tls.cert=DIR/tls.crt"),
        ("--tls-ca", "tls.ca"),
        ("--tls-cert", "tls.cert"),
        ("--tls-key", "tls.key"),
        ("--cluster-key", "--key-file"),
    ] {
        for command in ["start", "config check"] {
            shell.refuses(&format!("{command} {flag} x"), own);
            shell.refuses(&format!("{flag} x {command}"), own);
        }
    }
}

#[test]
fn a_harmless_flag_without_an_effect_still_parses() {
    let shell = Shell::with_node();
    for line in [
        "--certs $ABSENT keygen new.key",
        "logout --tls-ca absent --json",
        "status --session token",
        "config example --json",
        "node weight 1 50 --plan --force",
        "list --count --limit 5",
        "access off --force --cluster-key cluster.key",
        "restore --status --plain",
    ] {
        shell.succeeds(line);
    }
    assert_eq!(shell.succeeds("config example").stderr, "", "MKS_ADDR is set for all commands");
    let completions = shell.succeeds("completions fish").text();
    let offers_addr =
        |command| completions.lines().any(|line| line.contains(&format!("subcommand {command}\" -l addr")));
    assert!(offers_addr("put") && !offers_addr("keygen"));
}

#[test]
fn an_empty_argument_is_not_its_default() {
    let shell = Shell::with_node();
    shell.succeeds(r#"put ada "" --sort """#);
    for line in [
        r#"del ada --all --keyspace """#,
        "import --keyspace=",
        r#"keyspace create new --datatype """#,
        r#"keyspace alter "" --ttl 1s"#,
        r#"token create """#,
        r#"plugin remove """#,
        r#"backup create "" --to repository --plain"#,
        r#"restore --abort --keyspace """#,
    ] {
        shell.refuses(line, "is empty, perhaps from an unset variable");
    }
    assert_eq!(shell.succeeds(r#"range ada --count --prefix "" --next """#).text(), "1\n");
}

#[test]
fn a_path_may_begin_with_a_tilde_and_has_no_variables() {
    let shell = Shell::with_node();
    std::fs::create_dir(shell.0.path("home")).unwrap();
    shell.succeeds("keygen ~/backup.key");
    shell.succeeds("backup create --to=~/repository --key-file=~/backup.key");
    shell.succeeds(&format!("config check {NEW_NODE} --key-file=~/backup.key"));
    assert!(shell.0.path("home/repository").is_dir() && !shell.0.path("~").exists());
    for line in ["man $HOME/man", "backup create --plain --to ${BACKUPS}", "start --id 1 --data-dir $DATA/1"] {
        shell.refuses(line, "has a variable");
    }
    shell.refuses("backup list --plain --from file:///$HOME", "has a variable");
    shell.refuses("status --certs $CERTS", "has a variable");
    // An earlier release took the tilde literally, and its data must be found again.
    std::fs::rename(shell.0.path("home"), shell.0.path("~")).unwrap();
    shell.succeeds("backup verify --from=~/repository --key-file=~/backup.key");
    shell.refuses("plugin build --output plugin.wasm.gz", "can't be written to a .gz file");
}

#[test]
fn a_check_refuses_what_a_start_would_refuse_and_warns_of_settings_without_an_effect() {
    let shell = Shell::without_node();
    shell.write("blocked", "a\0d\0a\0");
    shell.succeeds("keygen new.key");
    shell.refuses("config check --id 1 --data-dir data --key-file new.key", "belongs to no cluster");
    for (setting, message) in [
        ("log.level=warning", "is not a log level"),
        ("node.zone=zürich", "only ASCII"),
        ("security.blocked_file=blocked", "not UTF-8"),
        ("listen.client=203.0.113.77:7400", "does not have that address"),
    ] {
        shell.refuses(&format!("config check {NEW_NODE} --set {setting}"), message);
    }
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    for (flags, warning) in [
        (&*format!("--listen-http {}", listener.local_addr().unwrap()), "where a node can't listen now"),
        ("--set audit.to=absent/audit.log", "the audit log is lost"),
        ("--adapter memory --set storage.options.cache=1MB", "have no effect"),
        ("--join=", "--join is empty"),
        ("--zone $ZONE", "expands no variables"),
        ("--advertise 0.0.0.0", "can't reach"),
        (r#"--set backup.targets.far={url="far",key_file="absent"}"#, "backups to the target far will fail"),
    ] {
        let stderr = shell.succeeds(&format!("config check {NEW_NODE} {flags}")).stderr;
        assert!(stderr.contains(warning), "{flags}: {stderr}");
    }
    shell.succeeds(&format!("config check {NEW_NODE} --set storage.options.cache=62.5MB"));
}

#[test]
fn a_member_warns_of_settings_that_the_cluster_overrules() {
    let mut cluster = Cluster::of(1);
    let node = cluster.node_mut(1);
    assert!(!node.log().contains("has no effect"), "{}", node.log());
    node.terminate();
    node.set_arguments(&["--zone", "north", "--weight", "50", "--set", "cluster.partition_bits=10"]);
    node.start();
    node.wait_ready();
    node.terminate();
    for warning in ["`mks node zone 1 north`", "`mks node weight 1 50`", "partition_bits has no effect"] {
        assert!(node.log().contains(warning), "{}", node.log());
    }
}

#[test]
fn a_command_for_one_data_type_refuses_a_keyspace_of_another() {
    let shell = Shell::with_node();
    shell.succeeds("keyspace create hits --datatype pn-counter");
    shell.succeeds("keyspace create tags --datatype or-set");
    shell.succeeds("counter add page --keyspace hits");
    for line in ["set add page 4711", "set rm page 1", "set members page"] {
        shell.refuses(&format!("{line} --keyspace hits"), "use `mks counter`");
    }
    for line in ["counter add post 5", "counter get post"] {
        shell.refuses(&format!("{line} --keyspace tags"), "use `mks set`");
    }
    assert_eq!(shell.succeeds("counter get page --keyspace hits").text(), "1\n");
    assert_eq!(shell.succeeds("set members post --keyspace tags").text(), "");
}
