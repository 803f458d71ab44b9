//! Walks through the help of all commands, and checks that each reads the flags that it shows.
//!
//! Most unread flags come from a struct that several commands share. So each command gets a wrong value for such flags,
//! and must fail because of it. For every other flag, the sources must use its field.

use super::Shell;
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

/// Flags with a wrong value, and a part of the error that this value causes.
const WRONG_VALUES: [(&str, &str); 25] = [
    ("--addr CLOSED", "CLOSED"),
    ("--certs absent", "absent"),
    ("--tls-ca absent", "absent"),
    ("--tls-cert absent", "needs both"),
    ("--tls-key absent", "needs both"),
    ("--cluster-key absent", "absent"),
    ("--session damaged.token", "token"),
    ("--keyspace absent", "absent"),
    ("--r 201", "201"),
    ("--w 201", "201"),
    ("--node-confirms 201", "201"),
    ("--planned-in 9999", "9999"),
    ("--resolver absent", "absent"),
    ("--config absent", "absent"),
    ("--key-file absent", "absent"),
    ("--endpoint http://CLOSED", "`endpoint`"),
    ("--region north", "region"),
    ("--read-region north", "north"),
    ("--virtual-hosted", "`virtual_hosted`"),
    ("--access-key-file absent", "`access_key_file`"),
    ("--secret-key-file absent", "`secret_key_file`"),
    ("--session-token-file absent", "`session_token_file`"),
    ("--ca-file absent", "`ca_file`"),
    ("--allow-http", "`allow_http`"),
    ("--if-absent", "linearizable"),
];
/// With one node and no plugin or backup target, these commands fail for another reason first, or ask no node.
const CHECKED_ONLY_IN_SOURCES: [&str; 7] = [
    "backup delete --addr",
    "backup schedule --keyspace",
    "plugin shadow --keyspace",
    "node accept --planned-in",
    "node leave --planned-in",
    "node replace --planned-in",
    "region remove --planned-in",
];
const REPOSITORY: &str = "--from repository --key-file backup.key";
const DESTINATION: &str = "--to repository --key-file backup.key";

/// Valid arguments for a command. `None` if a `1` for each required argument is enough.
fn arguments(command: &str, is_repository_flag: bool) -> Option<String> {
    let arguments = match command {
        "start" | "config check" => "--id 1 --data-dir data --bootstrap",
        "put" => "key value",
        "touch" => "key --ttl 1h",
        "lock" => "key -- true",
        "watch" | "ring" => "key",
        "import" => "import.jsonl",
        "batch" => "batch.jsonl",
        "txn" => "batch.jsonl --keyspace counters",
        "apply" => "key add --keyspace counters",
        "view" | "counter add" | "counter get" => "key --keyspace counters",
        "set add" | "set rm" => "key item --keyspace sets",
        "set members" => "key --keyspace sets",
        "export" if is_repository_flag => REPOSITORY,
        "backup list" => REPOSITORY,
        "backup schedule" => "far --every 1d",
        "backup create" => return Some(format!("{DESTINATION} --wait 1s")),
        "restore" => return Some(format!("latest {REPOSITORY} --wait 1s")),
        _ if command.starts_with("backup ") => return Some(format!("first {REPOSITORY}")),
        "keyspace create" => "new",
        "keyspace alter" => "sets --ttl 1d",
        "keyspace check" => "sets --validator json-schema --param schema=true",
        "keyspace drop" => "sets --yes",
        "region add" => "north --copies 1",
        "role grant" | "role revoke" => "readers observe",
        "user alter" => "ada --disable",
        "token revoke" => "0123456789abcdef",
        "cert revoke" => "ca/admin",
        "plugin install" => "plugin.wasm",
        "plugin alter" => "plugin --release",
        "bench" => "--warmup 0s --duration 100ms --concurrency 1",
        _ => return None,
    };
    Some(arguments.to_owned())
}

/// Adds `wrong` to the arguments, in place of a valid value of the same flag.
fn with_wrong_value(arguments: &str, flag: &str, wrong: &str) -> String {
    let mut words: Vec<&str> = arguments.split_whitespace().collect();
    if let Some(at) = words.iter().position(|word| *word == flag) {
        words.drain(at..at + 2);
    }
    format!("{wrong} {}", words.join(" "))
}

/// The help of every command without subcommands, from `command` down.
fn helps(shell: &Shell, command: &str) -> Vec<(String, String)> {
    let help = shell.succeeds(&format!("{command} -h")).text();
    // `mks --help` has several lists of commands, and any other help at most one.
    let start = if command.is_empty() { "<COMMAND>\n" } else { "\nCommands:\n" };
    let Some((_, rest)) = help.split_once(start) else { return vec![(command.trim().to_owned(), help)] };
    let list = rest.lines().take_while(|line| *line != "Options:");
    let names = list.filter_map(|line| line.strip_prefix("  ")?.split(' ').next());
    let names = names.filter(|name| !["", "help"].contains(name));
    names.flat_map(|name| helps(shell, &format!("{command} {name}"))).collect()
}

fn shown_flags(help: &str) -> impl Iterator<Item = &str> {
    let flags =
        help.lines().filter(|line| line.starts_with("  ")).filter_map(|line| line.get(6..)?.split([' ', '[']).next());
    flags.filter(|flag| flag.starts_with("--") && *flag != "--help")
}

fn required_arguments(help: &str) -> String {
    let usage = help.lines().find(|line| line.starts_with("Usage:")).unwrap();
    let required = usage.split(' ').filter(|word| word.starts_with(['<', '-']));
    required.map(|word| if word.starts_with('<') { "1" } else { word }).collect::<Vec<_>>().join(" ")
}

/// The code of all files below `path`, without tests and comments.
fn sources(path: &Path) -> Vec<(PathBuf, String)> {
    if path.is_dir() {
        return fs::read_dir(path).unwrap().flat_map(|entry| sources(&entry.unwrap().path())).collect();
    }
    let text = fs::read_to_string(path).unwrap();
    let lines = text.lines().take_while(|line| *line != "mod tests {").map(str::trim);
    vec![(path.to_owned(), lines.filter(|line| !line.starts_with("//")).collect::<Vec<_>>().join("\n"))]
}

/// Whether `code` reads a field, or binds it in a pattern. The compiler then warns if the value is not used.
fn uses_field(code: &str, field: &str) -> bool {
    code.match_indices(field).any(|(at, _)| {
        let before = code[..at].trim_end();
        let after = &code[at + field.len()..];
        let is_access = before.ends_with('.') && !after.starts_with(|c: char| c.is_alphanumeric() || "_(".contains(c));
        let in_same_line = code[..at].ends_with(' ');
        let is_renamed = in_same_line && after.starts_with(':');
        is_access || before.ends_with(['{', ',']) && (is_renamed || after.trim_start().starts_with([',', '}']))
    })
}

/// For each flag in the sources, the files that declare it and whose field nothing uses. The compiler can't tell that,
/// because the code that clap derives counts as a use.
fn unused_fields() -> BTreeMap<String, Vec<PathBuf>> {
    let host = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../host");
    let files = [sources(&host.join("cli/src")), sources(&host.join("bench/src"))].concat();
    let mut unused = BTreeMap::<_, Vec<_>>::new();
    for (path, code) in &files {
        for attribute in code.split("#[arg(long").skip(1) {
            let declaration = attribute.lines().skip(1).find(|line| !line.starts_with('#')).unwrap();
            let field = declaration.split(':').next().unwrap().rsplit(' ').next().unwrap();
            let renamed = attribute.strip_prefix(" = \"").and_then(|rest| rest.split('"').next());
            let folder = path.parent().unwrap();
            let is_shared = declaration.starts_with("pub") || path.ends_with("mod.rs");
            let mut scope = files.iter().filter(|(other, _)| other == path || is_shared && other.starts_with(folder));
            let is_used = scope.any(|(_, code)| uses_field(code, field));
            let flag = format!("--{}", renamed.unwrap_or(field).replace('_', "-"));
            unused.entry(flag).or_default().extend((!is_used).then(|| path.clone()));
        }
    }
    unused
}

fn prepare(shell: &Shell) {
    shell.write("damaged.token", "mks-token ZGFtYWdlZA");
    shell.write("import.jsonl", r#"{"key": "a", "value": "1"}"#);
    shell.write("batch.jsonl", r#"{"put": "a", "value": "1"}"#);
    shell.write("plugin.wasm", "\0asm\x0d\0\x01\0");
    shell.succeeds("keyspace create counters --datatype pn-counter");
    shell.succeeds("keyspace create sets --datatype or-set");
    shell.succeeds("keygen backup.key");
    shell.succeeds("cert init ca --node 1=127.0.0.1");
    shell.succeeds(&format!("backup create first {DESTINATION}"));
}

#[test]
fn every_command_reads_each_flag_that_its_help_shows() {
    let shell = Shell::with_node();
    prepare(&shell);
    // A socket that does not listen refuses connections, and keeps others from taking its port.
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let closed = socket.local_addr().unwrap().to_string();
    let unused = unused_fields();
    let mut unread = Vec::new();
    let mut tried = 0;
    for (command, help) in helps(&shell, "") {
        let repository_help = help.split("\n\n").find(|section| section.contains("--endpoint")).unwrap_or_default();
        for flag in shown_flags(&help) {
            // `mks export` renames the shared flag, because its own --region is that of a bucket.
            let declared = if flag == "--read-region" { "--region" } else { flag };
            let files = unused.get(declared).unwrap_or_else(|| panic!("no source declares `mks {command} {flag}`"));
            unread.extend(files.iter().map(|file| format!("{}: the field of {flag} is not used", file.display())));
            let wrong = WRONG_VALUES.iter().find(|(wrong, _)| wrong.split(' ').next() == Some(flag));
            let Some((wrong, error)) = wrong else { continue };
            if CHECKED_ONLY_IN_SOURCES.contains(&format!("{command} {flag}").as_str()) {
                continue;
            }
            let valid = arguments(&command, shown_flags(repository_help).any(|shown| shown == flag));
            let arguments = with_wrong_value(&valid.unwrap_or_else(|| required_arguments(&help)), flag, wrong);
            let output = shell.mks(&format!("{command} {arguments}").replace("CLOSED", &closed));
            let text = output.text() + &output.stderr;
            let is_parsed = !text.contains("try '--help'");
            if output.status == 0 || !is_parsed || !text.contains(&error.replace("CLOSED", &closed)) {
                unread.push(format!("mks {command} {arguments}: exit code {}: {}", output.status, text.trim()));
            }
            tried += 1;
        }
    }
    assert!(unread.is_empty(), "these flags have no effect:\n{}", unread.join("\n"));
    assert!(tried > 400, "the help was misread: only {tried} flags were tried");
}
