//! Lists the commands of `mks --help` under headings. clap has only one heading for commands.

use super::aliases;
use clap::Command;

const GROUPS: [(&str, &[&str]); 9] = [
    ("Run nodes", &["demo", "start", "config", "keygen"]),
    ("One key", &["put", "get", "del", "touch", "lock"]),
    ("Many keys", &["list", "range", "watch", "batch", "txn", "import", "export"]),
    ("Data types", &["counter", "set", "apply", "view"]),
    ("Keyspaces and their rules", &["keyspace", "plugin"]),
    ("Inspect a cluster", &["status", "doctor", "ring", "moves", "epoch", "bench"]),
    ("Maintain a cluster", &["node", "region", "backup", "restore", "recover", "repair", "scrub", "storage"]),
    ("Security", &["login", "logout", "whoami", "password", "user", "role", "token", "access", "cert"]),
    ("Shell", &["completions", "man"]),
];
const COLUMNS_MAX: usize = 100;

pub(in crate::flags) fn add(root: Command) -> Command {
    let groups = GROUPS.map(|(heading, names)| render(&root, heading, names)).join("\n");
    let style = *root.get_styles().get_header();
    root.max_term_width(COLUMNS_MAX).help_template(format!(
        "{{about}}\n\n{{usage-heading}} {{usage}}\n\n{groups}\n{style}Options:{style:#}\n{{options}}{{after-help}}"
    ))
}

/// Lets clap format a group, as the help of a command that has only these subcommands.
fn render(root: &Command, heading: &'static str, names: &[&'static str]) -> String {
    let summary = |name: &&'static str| {
        let about = root.find_subcommand(name)?.get_about()?;
        Some(Command::new(name).about(about.clone()).visible_aliases(aliases::of(name)))
    };
    let mut group = Command::new("mks")
        .subcommands(names.iter().filter_map(summary))
        .subcommand_help_heading(heading)
        .disable_help_flag(true)
        .disable_help_subcommand(true)
        .max_term_width(COLUMNS_MAX)
        .help_template("{all-args}");
    group.render_help().ansi().to_string()
}
