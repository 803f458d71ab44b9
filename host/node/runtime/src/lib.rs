//! The I/O on the path of a request: ports, checks, the event loop, disk threads and the streams between nodes. The
//! crate `mks-logic` makes all decisions about data.
//!
//! Every build optimises this crate. Code that no request waits for belongs in `mks-admin` or `mks-server`.
//!
//! The compiler generates the code of a future in the crate that polls it. So the tasks that serve requests leave this
//! crate as boxed futures, which keeps their code here.
//!
//! Each module below may import only the modules that are declared before it. A test checks this.

#![warn(clippy::disallowed_macros, clippy::disallowed_methods, clippy::print_stderr, clippy::print_stdout)]

pub mod gossip;
pub mod observe;
pub mod security;
pub mod net;
pub mod service;
pub mod driver;
pub mod kv;
