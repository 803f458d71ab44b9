//! `mks cert init`: creates the CA, the keys, the certificates and the configuration files of a new cluster.

use super::directory::{CaDirectory, write_public};
use super::{CaArgs, show};
use crate::rpc::credentials::{CA_FILE, CERT_FILE, KEY_FILE};
use crate::ui::failure::Failure;
use crate::ui::output::Output;
use anyhow::Context as _;
use clap::Args;
use mks_logic::cluster::access::ADMIN;
use mks_proto::address::{self, CLIENT_PORT, Host};
use mks_settings::ClusterKey;
use mks_tls::{Name, Validity};
use std::path::{Path, PathBuf, absolute};
use std::str::FromStr;

const CLUSTER_KEY_FILE: &str = "cluster.key";
/// A node uses three consecutive ports: for clients, for other nodes and for HTTP.
const PORTS: u16 = 3;

/// `mks cert init`
#[derive(Debug, Args)]
pub(crate) struct InitArgs {
    #[command(flatten)]
    ca: CaArgs,
    /// A node's id and hosts, once for each node. Other nodes use the first host. The node uses three consecutive
    /// ports, starting at PORT [default: 7400]
    #[arg(long, required = true, value_name = "ID=HOST[:PORT][,HOST]")]
    node: Vec<NodeHosts>,
    /// Let each node keep its files and data in its subdirectory, and not in /etc/mks and /var/lib/mks
    #[arg(long)]
    in_place: bool,
}

/// A node's id and hosts, parsed from an argument such as `1=10.0.0.1,db1.example.org`.
#[derive(Clone, Debug)]
pub(crate) struct NodeHosts {
    pub(super) id: u64,
    /// Never empty.
    hosts: Vec<Host>,
    port: u16,
}

impl FromStr for NodeHosts {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (id, hosts) = text.split_once('=').ok_or("write the node's id before its hosts, as in 1=10.0.0.1")?;
        let id = id.trim().parse().ok().filter(|id| *id > 0).ok_or("the id of a node is a number, 1 or higher")?;
        let addresses: Vec<_> = hosts.split(',').map(address::parse).collect::<Result<_, _>>()?;
        if addresses.iter().any(|address| matches!(address.host, Host::Ip(ip) if ip.is_unspecified())) {
            return Err("use an address that other machines can connect to, or a host name".to_owned());
        }
        let port = addresses.iter().find_map(|address| address.port).unwrap_or(CLIENT_PORT);
        port.checked_add(PORTS - 1).ok_or("a node needs three ports in a row; use a lower one")?;
        Ok(Self { id, hosts: addresses.into_iter().map(|address| address.host).collect(), port })
    }
}

/// Formats a host without the brackets around an IPv6 address.
fn without_brackets(host: &Host) -> String {
    host.to_string().trim_matches(['[', ']']).to_owned()
}

impl NodeHosts {
    /// The hosts that the node's certificate lists. They include loopback, for local commands and tunnels.
    pub(super) fn certified_hosts(&self) -> Vec<String> {
        let given: Vec<_> = self.hosts.iter().map(without_brackets).collect();
        let loopback = ["localhost", "127.0.0.1"].map(str::to_owned).into_iter().filter(|host| !given.contains(host));
        given.iter().cloned().chain(loopback).collect()
    }

    fn clashes_with(&self, other: &Self) -> bool {
        self.id == other.id || self.hosts[0] == other.hosts[0] && self.port.abs_diff(other.port) < PORTS
    }
}

pub(super) fn init(args: &InitArgs, output: &Output) -> Result<(), Failure> {
    let path = &args.ca.directory;
    let shown = args.ca.directory.display();
    for (at, node) in args.node.iter().enumerate() {
        if let Some(other) = args.node[..at].iter().find(|other| other.clashes_with(node)) {
            let first = other.id;
            let second = node.id;
            return Err(Failure::Usage(format!(
                "nodes {first} and {second} have the same id or the same ports. Give each its own id, and its own \
                 host or three ports"
            )));
        }
    }
    if path.read_dir().is_ok_and(|mut entries| entries.next().is_some()) {
        return Err(Failure::Usage(format!(
            "{shown} is not empty and was not changed. Name a new directory, or add a node with `mks cert node`"
        )));
    }
    write_all(args).with_context(|| format!("{shown} is incomplete; delete it before you try again"))?;
    let start = if args.in_place {
        format!("Start each node: mks start --config {shown}/node-ID/mks.toml")
    } else {
        format!(
            "Copy each node's files: tar -cC {shown}/node-ID --owner mks --group mks . | ssh HOST sudo tar -xC /etc/mks\n\
             Start each node: sudo systemctl enable --now mks, or mks start --config /etc/mks/mks.toml"
        )
    };
    let NodeHosts { hosts, port, .. } = &args.node[0];
    let next = format!(
        "{start}\nThen: mks --addr {}:{port} --certs {shown}/{ADMIN} status\nKeep {shown}/ca.key off the nodes.",
        hosts[0]
    );
    show::show(std::slice::from_ref(path), &next, output)
}

fn write_all(args: &InitArgs) -> anyhow::Result<()> {
    let validity = Validity::lasting(args.ca.lifetime);
    let key = ClusterKey::random()?;
    let directory = CaDirectory::create(&args.ca.directory, validity)?;
    directory.issue(&Name::User(ADMIN.to_owned()), &[], validity)?;
    for node in &args.node {
        let name = Name::Node(node.id);
        directory.issue(&name, &node.certified_hosts(), validity)?;
        let place = absolute(directory.path_of(&name))?;
        key.write_new(&place.join(CLUSTER_KEY_FILE))?;
        let (files, data): (PathBuf, _) = if args.in_place {
            (place.clone(), place.join("data"))
        } else {
            ("/etc/mks".into(), "/var/lib/mks".into())
        };
        write_public(&place.join("mks.toml"), &config(node, &args.node, &files, &data))?;
    }
    Ok(())
}

/// Renders the `mks.toml` of a node. The first node in `all` is the bootstrap node.
fn config(node: &NodeHosts, all: &[NodeHosts], files: &Path, data: &Path) -> String {
    // A JSON string is also a TOML string.
    let quoted = |path: &Path| serde_json::Value::from(path.to_string_lossy()).to_string();
    let others = all.iter().filter(|other| other.id != node.id);
    let listen = match &node.hosts[0] {
        Host::Name(name) if name == "localhost" => "127.0.0.1".to_owned(),
        Host::Name(_) => "0.0.0.0".to_owned(),
        ip @ Host::Ip(_) => ip.to_string(),
    };
    format!(
        include_str!("../../templates/mks.toml.txt"),
        id = node.id,
        data = quoted(data),
        listen = listen,
        client = node.port,
        peer = node.port + 1,
        http = node.port + 2,
        advertise = without_brackets(&node.hosts[0]),
        cluster_key = quoted(&files.join(CLUSTER_KEY_FILE)),
        bootstrap = node.id == all[0].id,
        join = others.map(|other| format!("\"{}:{}\"", other.hosts[0], other.port + 1)).collect::<Vec<_>>().join(", "),
        nodes = all.len(),
        cert = quoted(&files.join(CERT_FILE)),
        key = quoted(&files.join(KEY_FILE)),
        ca = quoted(&files.join(CA_FILE)),
        blocked = quoted(&files.join("blocked")),
    )
}
