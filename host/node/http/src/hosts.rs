//! Protects against DNS rebinding: the owner of a web page points the page's name at this node, and the browser then
//! treats the node as part of that page. Only the name in the header `Host` gives such a request away.
//!
//! The gRPC port needs no such check. Browsers speak HTTP/2 only over TLS, where the certificate must have the page's
//! name. They send the content type of gRPC to another origin only after a CORS preflight, which that port refuses.

use crate::answer::Refusal;
use axum::http::header::HOST;
use axum::http::{Request, StatusCode};
use mks_runtime::security::Caller;

/// Domains that public DNS does not have. Kubernetes and podman use the last three.
const PRIVATE_DOMAINS: [&str; 6] = ["localhost", "internal", "home.arpa", "svc", "cluster.local", "dns.podman"];

/// The host names under which a node serves requests that have neither TLS nor a credential.
#[derive(Debug)]
pub(super) struct KnownHosts {
    names: Vec<String>,
    domains: Vec<String>,
}

impl KnownHosts {
    /// `configured` has host names, addresses or origins. `resolv_conf` is the text of that file.
    pub(super) fn new<'a>(configured: impl IntoIterator<Item = &'a String>, resolv_conf: &str) -> Self {
        let mut names: Vec<_> = configured.into_iter().map(|address| name_of(address)).collect();
        let short_names: Vec<_> = names.iter().flat_map(|name| short_service_names(name)).collect();
        names.extend(short_names);
        let mut domains = PRIVATE_DOMAINS.map(str::to_owned).to_vec();
        // The search path of a pod has the domain of Services, also where it does not end in `cluster.local`.
        let searched =
            resolv_conf.lines().filter_map(|line| line.strip_prefix("search ")).flat_map(str::split_whitespace);
        domains.extend(searched.filter(|domain| domain.starts_with("svc.")).map(name_of));
        Self { names, domains }
    }

    /// The name to which `request` was sent, unless it is known. A request without a name comes from no browser.
    pub(super) fn unknown<B>(&self, request: &Request<B>) -> Option<UnknownHost> {
        let in_headers = request.headers().get_all(HOST).iter();
        let in_headers = in_headers.map(|value| name_of(&String::from_utf8_lossy(value.as_bytes())));
        let mut names = request.uri().host().map(name_of).into_iter().chain(in_headers);
        names.find(|name| !self.knows(name)).map(UnknownHost)
    }

    fn knows(&self, name: &str) -> bool {
        let is_below = |domain: &String| name.strip_suffix(domain).is_some_and(|start| start.ends_with('.'));
        !may_be_public(name) || self.names.iter().any(|known| known == name) || self.domains.iter().any(is_below)
    }
}

/// A host name that may belong to a web page.
#[derive(Clone, Debug)]
pub(super) struct UnknownHost(String);

impl UnknownHost {
    /// Refuses a request that would be served without a credential. A page of another site has none.
    pub(super) fn check(&self, caller: &Caller) -> Result<(), Refusal> {
        let state = caller.state();
        let permit = caller.permit(&state);
        if permit.enforces() || permit.user().is_some() {
            return Ok(());
        }
        let name = &self.0;
        let message = format!(
            "this node does not know the host name {name}, so the request may come from a web page (DNS rebinding). \
             Nothing was done. Use the node's IP address; or, if the name is yours, add its URL to listen.http_origins"
        );
        Err(Refusal::new(StatusCode::FORBIDDEN, "UNKNOWN_HOST", message))
    }
}

/// The host of an address or an origin, in lower case and without a final dot.
fn name_of(address: &str) -> String {
    let address = address.split_once("://").map_or(address, |(_, rest)| rest).trim().trim_end_matches('/');
    let host = match address.rsplit_once(':') {
        Some((host, port)) if !port.ends_with(']') => host,
        _ => address,
    };
    host.strip_suffix('.').unwrap_or(host).to_ascii_lowercase()
}

/// Whether `name` has the form of a name in public DNS. Top-level domains consist of letters, or are in Punycode. So
/// this excludes IP addresses, `store-1`, and a container with its network, as in `store-1.mks_default`.
fn may_be_public(name: &str) -> bool {
    name.rsplit_once('.')
        .is_some_and(|(_, top)| top.starts_with("xn--") || top.bytes().all(|byte| byte.is_ascii_alphabetic()))
}

/// For the Kubernetes Service `store-1.shop.svc` of a node, returns `store-1.shop` and the store's `store.shop`. Other
/// names in that namespace stay unknown, because `shop` is a public top-level domain too.
fn short_service_names(name: &str) -> Vec<String> {
    let [service, namespace, "svc", ..] = name.split('.').collect::<Vec<_>>()[..] else { return Vec::new() };
    let store = service.rsplit_once('-').map_or(service, |(store, _)| store);
    vec![format!("{service}.{namespace}"), format!("{store}.{namespace}")]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_names_that_no_stranger_can_own_are_known() {
        let configured = ["my-store-1.shop.svc".to_owned(), "https://KV.example.org:8443/".to_owned()];
        let hosts = KnownHosts::new(&configured, "search shop.svc.k8s.example svc.k8s.example k8s.example\n");
        let known = "127.0.0.1:7402 [::1] [::ffff:10.0.0.1]:80 localhost:7402 LOCALHOST. kv.localhost proxy:8080 \
                     store-1.mks_default store-1.dns.podman host.docker.internal kv.example.org. my-store.shop:7402 \
                     my-store-1.shop kv.team-a kv.shop.svc kv.shop.svc.cluster.local. kv.shop.svc.k8s.example";
        for host in known.split_whitespace() {
            assert!(hosts.knows(&name_of(host)), "{host}");
        }
        let unknown = "evil.example evil.example.:7402 evil.example.. 127.0.0.1.evil.example localhost.evil.example \
                       evil.shop my-store.shop.svc.evil.example evil.xn--p1ai evil.notlocalhost www.kv.example.org \
                       evil.k8s.example laptop.local";
        for host in unknown.split_whitespace() {
            assert!(!hosts.knows(&name_of(host)), "{host}");
        }
    }
}
