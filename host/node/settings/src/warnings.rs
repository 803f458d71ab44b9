//! Finds settings with which a node can serve, but which do not have the effect that they suggest.

use super::secret::read_key;
use super::source::Sources;
use super::{Adapter, Cluster, Config, Node};
use mks_logic::cluster::State;
use std::net::IpAddr;
use std::path::Path;

impl Config {
    /// The warnings that `mks start` logs, and that `mks config check` prints.
    #[must_use]
    pub fn warnings(&self, sources: &Sources) -> Vec<String> {
        let mut out: Vec<String> = Vec::new();
        if self.tls.cert.is_none() {
            for (name, _) in sources.environment.iter().filter(|(name, _)| name == "MKS_CERTS" || name == "MKS_CA") {
                out.push(format!("{name} is for clients, and this node has no TLS; set tls.cert, tls.key and tls.ca"));
            }
        }
        if self.node.zone.contains('$') {
            out.push(format!("node.zone is {:?}, and mks expands no variables; write its value", self.node.zone));
        }
        let has_join_flag = sources.flags.iter().any(|flag| flag.name == "--join");
        if has_join_flag && self.cluster.join.is_empty() && self.bootstraps() {
            out.push(
                "--join is empty, so a node without data creates a new cluster without checking whether one exists"
                    .to_owned(),
            );
        }
        let advertised = self.listen.advertise.as_ref().and_then(|host| host.parse::<IpAddr>().ok());
        if let Some(ip) = advertised.filter(IpAddr::is_unspecified) {
            out.push(format!("listen.advertise is {ip}, which other machines can't reach; use the name of this host"));
        }
        if let Some(last) = self.storage.adapter.0.last().filter(|last| last.adapter == Adapter::Memory)
            && !(last.options.is_empty() && last.secrets.is_empty() && self.storage.options.is_empty())
        {
            out.push("the options of the `memory` engine have no effect; remove them".to_owned());
        }
        out.extend(self.audit_warning());
        for (name, target) in &self.backup.targets {
            let files = [&target.access_key_file, &target.secret_key_file, &target.session_token_file, &target.ca_file];
            let unreadable = files.into_iter().flatten().filter_map(|file| {
                std::fs::File::open(file).err().map(|error| format!("can't read {}: {error}", file.display()))
            });
            let bad_key = target.key_file.as_deref().and_then(|file| read_key(file).err());
            let problems = unreadable.chain(bad_key.map(|error| error.to_string()));
            out.extend(problems.map(|problem| format!("backups to the target {name} will fail: {problem}")));
        }
        out
    }

    fn audit_warning(&self) -> Option<String> {
        match self.audit.to.as_deref()? {
            "off" if !self.audit.data.is_empty() => Some("audit.data has no effect, as audit.to is \"off\"".to_owned()),
            "off" | "stdout" => None,
            file => {
                let folder = Path::new(file).parent().filter(|folder| !folder.as_os_str().is_empty());
                // The node creates its data directory.
                let lacks_folder = folder.is_some_and(|folder| !folder.is_dir() && folder != self.node.data_dir);
                (lacks_folder || Path::new(file).is_dir()).then(|| {
                    format!("audit.to is {file:?}, so the audit log is lost; name a file in a directory that exists")
                })
            }
        }
    }

    /// Lists the settings that the operator has set, and for which a formed cluster keeps other values.
    pub fn overruled_by(&self, state: &State) -> Vec<String> {
        let Node { id, zone, weight, .. } = &self.node;
        let mut out = Vec::new();
        if let Some(member) = state.members.get(id)
            && state.ring.is_some()
        {
            if !zone.is_empty() && *zone != member.zone {
                let kept = &member.zone;
                let id = id.0;
                out.push(format!(
                    "node.zone has no effect: the cluster keeps {kept:?}. Use `mks node zone {id} {zone}`"
                ));
            }
            if *weight != Node::default().weight && *weight != member.weight {
                let kept = member.weight;
                let id = id.0;
                out.push(format!(
                    "node.weight has no effect: the cluster keeps {kept}. Use `mks node weight {id} {weight}`"
                ));
            }
        }
        if ![Cluster::default().partition_bits, state.partition_bits].contains(&self.cluster.partition_bits) {
            let kept = state.partition_bits;
            out.push(format!("cluster.partition_bits has no effect: the cluster was created with {kept}"));
        }
        out
    }
}
