//! Conditional writes and locks in linearizable keyspaces, through the command line, HTTP and the Rust client.
