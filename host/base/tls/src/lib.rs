//! TLS for nodes and clients (rustls), the TCP sockets below it, and a private certificate authority (rcgen).
//!
//! A certificate names its holder in a URI of its subject alternative names (SAN): `mks:node:3` or `mks:user:alice`.
//!
//! The modules are listed bottom up: each one imports only modules above it in this list, and a test checks that.

mod access;

mod error;

mod certificate;

mod pem;

mod authority;

mod socket;

mod stream;

mod cork;

mod client;

mod node;

mod web;

pub use access::{explain_unreadable, remedy_for_open_key};
pub use authority::{Authority, Issued, Validity};
pub use certificate::{Certificate, KeyId, Name};
pub use client::ClientTls;
pub use cork::CorkedStream;
pub use error::{Error, is_tls_unsupported};
pub use node::{NodeTls, Port};
pub use pem::{Identity, read_certificates};
pub use socket::listen;
pub use stream::Stream;
pub use web::WebTls;
