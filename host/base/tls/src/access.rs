//! Advice for error messages about the permissions or the owner of a key file.

use std::io;
use std::path::Path;

/// The advice for Kubernetes, where `chmod` does not work on the files of a Secret.
const IN_A_POD: &str = "for a Secret, set `defaultMode: 0440` on its volume, and `securityContext.fsGroup` on the pod";

fn is_in_a_pod() -> bool {
    std::env::var_os("KUBERNETES_SERVICE_HOST").is_some()
}

/// The remedy for a key file that other users can read.
#[must_use]
pub fn remedy_for_open_key(path: &Path) -> String {
    let chmod = format!("run: chmod 600 {}", path.display());
    if is_in_a_pod() { format!("{IN_A_POD}. For another file, {chmod}") } else { chmod }
}

/// Why a file can't be read, with the remedy if its mode or its owner is the cause.
#[must_use]
pub fn explain_unreadable(error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::PermissionDenied if is_in_a_pod() => format!("{error}; {IN_A_POD}"),
        io::ErrorKind::PermissionDenied => format!("{error}; give the file to the user or the group of this process"),
        _ => error.to_string(),
    }
}
