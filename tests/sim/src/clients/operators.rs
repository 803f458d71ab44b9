//! The names and ids that simulated operators use. Invariants recognize their work by these.

use mks_logic::protocol::event::Ticket;

/// The simulation uses only two user names, so that a name is often removed and reused.
pub(crate) const USERS: [&str; 2] = ["first", "second"];
/// The simulation gives access tokens and public keys only ids below this number.
pub(crate) const IDS: u64 = 2;
/// The keyspace that an operator repeatedly creates and drops.
pub(crate) const TEMP_KEYSPACE: &str = "trial";
/// The first request id for writes to the keyspace that the simulator repeatedly creates and drops. The main workload
/// uses lower ids.
pub(crate) const TEMP_TICKETS: u64 = 1 << 62;

/// Whether a request number (ticket) belongs to a write to the keyspace that the simulator keeps dropping.
pub(crate) const fn is_temp_write(ticket: Ticket) -> bool {
    ticket.0 >= TEMP_TICKETS
}
