//! The other names of commands.

/// The aliases of the command with this full name, such as `keyspace list`.
pub(in crate::flags) fn of(name: &str) -> &'static [&'static str] {
    match name.split_once(' ').unwrap_or(("", name)) {
        ("", "list") => &["ls", "scan"],
        ("", "keyspace") => &["ks"],
        (_, "list") => &["ls"],
        (_, "show") => &["describe"],
        (_, "del" | "drop" | "remove") => &["delete", "rm"],
        (_, "delete") => &["remove", "rm"],
        (_, "rm") => &["remove"],
        _ => &[],
    }
}
