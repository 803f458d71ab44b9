//! Attaches the author's name to configuration changes. `mks epoch` shows the name.

/// The maximum length of an author's name that a node accepts.
const WHO_BYTES_MAX: usize = 64;

/// Wraps a configuration change in a request whose metadata `mks-who` names the author.
pub(crate) fn with_author<T>(request: T) -> tonic::Request<T> {
    let mut request = tonic::Request::new(request);
    if let Ok(who) = user_at_host().parse() {
        request.metadata_mut().insert("mks-who", who);
    }
    request
}

/// The author as `user@host`, in printable ASCII.
fn user_at_host() -> String {
    let user = ["USER", "LOGNAME"].iter().find_map(|name| std::env::var(name).ok()).filter(|user| !user.is_empty());
    let system = rustix::system::uname();
    let who = format!("{}@{}", user.as_deref().unwrap_or("unknown"), system.nodename().to_string_lossy());
    who.chars().map(|c| if c.is_ascii_graphic() { c } else { '?' }).take(WHO_BYTES_MAX).collect()
}
