//! Checks that a node could listen on its addresses, without disturbing a node that runs or starts.

use super::Config;
use super::complaint::Complaint;
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use tokio::net::TcpSocket;

impl Config {
    /// Lists the listen addresses that this machine does not have.
    pub(super) fn address_complaints(&self) -> impl Iterator<Item = Complaint> {
        let is_foreign = |address: &SocketAddr| {
            let bound = try_bind(SocketAddr::new(address.ip(), 0));
            !address.ip().is_unspecified() && bound.is_err_and(|error| error.kind() == ErrorKind::AddrNotAvailable)
        };
        let remedy = "use one of its addresses, or 0.0.0.0 with listen.advertise";
        self.listen_addresses().filter(move |(_, address)| is_foreign(address)).map(move |(setting, address)| {
            (setting, format!("is {address}, but this machine does not have that address; {remedy}"))
        })
    }

    /// Lists the ports that this process can't bind now. That may differ when the node starts, so it is no error.
    #[must_use]
    pub fn port_warnings(&self) -> Vec<String> {
        // A node that has started here before may hold the ports itself.
        let may_run = self.node.data_dir.join("lock").exists();
        let warning = |(setting, address): (&[&str], SocketAddr)| {
            let error = try_bind(address).err().filter(|error| !may_run || error.kind() != ErrorKind::AddrInUse)?;
            Some(format!("{} is {address}, where a node can't listen now: {error}", setting[0]))
        };
        self.listen_addresses().filter_map(warning).collect()
    }

    fn listen_addresses(&self) -> impl Iterator<Item = (&'static [&'static str], SocketAddr)> {
        let settings: [&'static [&'static str]; 3] = [&["listen.client"], &["listen.peer"], &["listen.http"]];
        settings.into_iter().zip([self.listen.client, self.listen.peer, self.listen.http])
    }
}

/// Binds a socket that never listens. With `SO_REUSEADDR`, such a socket keeps no other from binding.
fn try_bind(address: SocketAddr) -> io::Result<()> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    socket.set_reuseaddr(true)?;
    socket.bind(address)
}
