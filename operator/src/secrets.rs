//! The cluster key and the certificates of a store. Secrets with certificates have the layout of cert-manager.

use crate::manifests::target;
use crate::names::{HIGHEST, MONITOR, STORE, TLS_FILES};
use crate::resource::{Number, Security, Target};
use crate::seen::{Renewal, Secret};
use crate::store::Store;
use anyhow::Context as _;
use futures_util::future::try_join_all;
use k8s_openapi::api::core::v1 as core;
use kube::ResourceExt as _;
use mks_tls::{Authority, ClientTls, Identity, Issued, Name, Validity, read_certificates};
use rand::TryRng as _;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::PathBuf;
use std::time::{Duration, UNIX_EPOCH};
use tempfile::TempDir;

const YEAR: Duration = Duration::from_secs(365 * 86_400);
const CA_YEARS: u32 = 10;

/// The Secrets of a store, as one pass has read them. They are also written to a private directory, because `mks-tls`
/// reads files.
pub(crate) struct Secrets {
    found: BTreeMap<Secret, core::Secret>,
    directory: TempDir,
    are_managed: bool,
}

impl Secrets {
    /// Reads the Secrets by name, so that the operator needs no permission to list Secrets.
    pub(crate) async fn read(store: &Store, nodes: impl Iterator<Item = Number>) -> anyhow::Result<Self> {
        let security = store.resource.spec.security;
        let mut wanted = vec![Secret::Key];
        if security != Security::None {
            wanted.extend([Secret::Ca, Secret::Admin, Secret::Monitor]);
        }
        // A new resource without TLS may find the volumes of a store that had it.
        if security != Security::None || store.resource.status.cluster.is_none() {
            wanted.extend(nodes.map(Secret::Node));
        }
        let api = store.api::<core::Secret>();
        let names: Vec<_> = wanted.iter().map(|secret| store.names.secret(*secret)).collect();
        let all = try_join_all(names.iter().map(|name| api.get_opt(name))).await?;
        let found = wanted.into_iter().zip(all).filter_map(|(secret, found)| Some((secret, found?))).collect();
        let secrets = Self { found, directory: TempDir::new()?, are_managed: security == Security::Managed };
        secrets.save().context("can't write to the temporary directory")?;
        Ok(secrets)
    }

    fn save(&self) -> std::io::Result<()> {
        for (secret, name) in self.found.keys().flat_map(|secret| TLS_FILES.map(|name| (*secret, name))) {
            let Some(bytes) = self.bytes(secret, name) else { continue };
            std::fs::File::options()
                .write(true)
                .create_new(true)
                .mode(0o600)
                .open(self.path(secret, name))?
                .write_all(bytes)?;
        }
        Ok(())
    }

    fn bytes(&self, secret: Secret, name: &str) -> Option<&[u8]> {
        Some(&self.found.get(&secret)?.data.as_ref()?.get(name)?.0)
    }

    fn path(&self, secret: Secret, name: &str) -> PathBuf {
        self.directory.path().join(format!("{secret:?}-{name}"))
    }

    fn identity(&self, secret: Secret) -> Identity {
        Identity { cert: self.path(secret, "tls.crt"), key: self.path(secret, "tls.key") }
    }

    pub(crate) fn highest(&self) -> Number {
        self.found.get(&Secret::Key).and_then(|key| key.annotations().get(HIGHEST)?.parse().ok()).unwrap_or(0)
    }

    pub(crate) fn renewals(&self) -> BTreeMap<Secret, Renewal> {
        let is_due = |secret| self.are_managed && secret != Secret::Key && self.is_good(secret) != Some(true);
        self.found.keys().map(|&secret| (secret, if is_due(secret) { Renewal::Due } else { Renewal::NotDue })).collect()
    }

    /// Whether a certificate has the current CA and over a third of its lifetime left. Nodes warn of expiry only much
    /// later. `None` if the certificate can't be read.
    fn is_good(&self, secret: Secret) -> Option<bool> {
        let certificate = read_certificates(&self.path(secret, "tls.crt")).ok()?.swap_remove(0);
        let renew_at_s = certificate.not_after_s - certificate.not_after_s.checked_sub(certificate.not_before_s)? / 3;
        let has_ca = secret == Secret::Ca || self.bytes(secret, "ca.crt") == self.bytes(Secret::Ca, "tls.crt");
        Some(has_ca && UNIX_EPOCH.elapsed().ok()?.as_secs() < renew_at_s)
    }

    /// The TLS settings with which the operator calls the nodes as `admin`. `None` if the store has no TLS, or no admin
    /// Secret yet.
    pub(crate) fn admin(&self) -> Option<Result<ClientTls, mks_tls::Error>> {
        let tls = || ClientTls::new(self.path(Secret::Admin, "ca.crt"), Some(self.identity(Secret::Admin)));
        self.found.contains_key(&Secret::Admin).then(tls)
    }

    /// Creates a Secret, or renews its certificate. Only creation writes the cluster key or the key of the CA.
    pub(crate) async fn issue(&self, store: &Store, secret: Secret) -> anyhow::Result<()> {
        let name = store.names.secret(secret);
        let data = self.contents(store, secret)?;
        if self.found.contains_key(&secret) {
            return store.patch::<core::Secret>(&name, json!({ "stringData": data })).await;
        }
        let metadata = json!({ "name": name, "labels": store.names.labels(None) });
        let kind = if secret == Secret::Key { "Opaque" } else { "kubernetes.io/tls" };
        let object =
            json!({ "metadata": metadata, "type": kind, "stringData": data, "immutable": secret == Secret::Key });
        store.create::<core::Secret>(object).await
    }

    fn contents(&self, store: &Store, secret: Secret) -> anyhow::Result<Value> {
        let ca_validity = Validity::lasting(YEAR * CA_YEARS);
        let ca = || Authority::open(&self.identity(Secret::Ca));
        let (holder, hosts) = match secret {
            Secret::Key => return Ok(json!({ "cluster.key": random_key()? })),
            Secret::Ca if self.found.contains_key(&secret) => {
                return Ok(json!({ "tls.crt": ca()?.renew_itself(ca_validity)? }));
            }
            Secret::Ca => {
                let Issued { cert, key } = Authority::create(ca_validity)?;
                return Ok(json!({ "tls.crt": cert, "tls.key": key }));
            }
            Secret::Admin => (Name::User("admin".into()), Vec::new()),
            Secret::Monitor => (Name::User(MONITOR.into()), Vec::new()),
            Secret::Node(number) => {
                let names = &store.names;
                let short = [names.store.clone(), format!("{}.{}", names.store, names.namespace), "localhost".into()];
                let full = [None, Some(number)].map(|number| names.host(number));
                let usual = full.clone().map(|host| host + ".cluster.local");
                (Name::Node(number), [&short[..], &full, &usual].concat())
            }
        };
        let Issued { cert, key } = ca()?.issue(&holder, &hosts, Validity::lasting(YEAR))?;
        let ca = String::from_utf8_lossy(self.bytes(Secret::Ca, "tls.crt").unwrap_or_default());
        Ok(json!({ "tls.crt": cert, "tls.key": key, "ca.crt": ca }))
    }
}

/// Checks the user's Secrets that a backup target names. Returns the first problem, with its remedy.
pub(crate) async fn problem_of(store: &Store, target: Option<&Target>) -> kube::Result<Option<String>> {
    for target::SecretFile { secret: name, entry, .. } in target.map(target::files).unwrap_or_default() {
        let Some(secret) = store.api::<core::Secret>().get_opt(name).await? else {
            return Ok(Some(format!("create the Secret {name} with the entry {entry}")));
        };
        if secret.labels().contains_key(STORE) {
            return Ok(Some(format!(
                "the Secret {name} belongs to a store, and is deleted with it. Name a Secret that you have created \
                 yourself"
            )));
        }
        if secret.data.is_none_or(|data| !data.contains_key(entry)) {
            return Ok(Some(format!("add the entry {entry} to the Secret {name}")));
        }
    }
    Ok(None)
}

fn random_key() -> anyhow::Result<String> {
    let mut bytes = [0_u8; 32];
    rand::rngs::SysRng.try_fill_bytes(&mut bytes).context("the system has no random bytes")?;
    Ok(bytes.map(|byte| format!("{byte:02x}")).concat())
}
