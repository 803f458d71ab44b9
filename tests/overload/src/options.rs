//! The command line.

use crate::kind::Kind;
use clap::Parser;
use std::path::PathBuf;
use std::time::Duration;

/// The long deadline, which is also the default deadline of a node.
pub(crate) const LONG_DEADLINE: Duration = Duration::from_secs(5);

/// Offers three nodes more requests than they can serve. Exits with 1 if a run misses a bound, and with 2 if the
/// benchmark can't run. The data of the nodes is in TMPDIR.
#[derive(Debug, Parser)]
pub(crate) struct Options {
    /// The binary `mks`
    pub(crate) mks: PathBuf,
    /// The kinds of requests [default: all but the last two]
    #[arg(long, value_enum, value_delimiter = ',')]
    pub(crate) kinds: Vec<Kind>,
    /// The offered rates, as multiples of the best rate
    #[arg(long, value_delimiter = ',', default_value = "2,10", value_parser = positive)]
    pub(crate) factors: Vec<f64>,
    /// `short` (eight times the normal latency, and 250 ms at least), `long` (5 s), or milliseconds
    #[arg(long, value_delimiter = ',', default_value = "short,long", value_parser = deadline)]
    pub(crate) deadlines: Vec<Deadline>,
    /// The length of each measured window [default: 8 for writes, 5 for reads]
    #[arg(long, value_parser = positive)]
    pub(crate) seconds: Option<f64>,
    /// The share of one core that each node may use: 10 or more, or 0 for no cap
    #[arg(long, default_value_t = 20, value_parser = cap)]
    pub(crate) cpu_percent: u32,
    /// Node i listens on this port + 10 i + 1 to 3
    #[arg(long, default_value_t = 25_000, value_parser = clap::value_parser!(u16).range(1..=65_000))]
    pub(crate) port_base: u16,
    /// Keep the logs of the nodes in this directory
    #[arg(long, value_name = "DIR")]
    pub(crate) logs: Option<PathBuf>,
    /// Print a line of JSON for each run instead of the table
    #[arg(long)]
    pub(crate) json: bool,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Deadline {
    /// Depends on the latency of the kind without load.
    Short,
    Fixed(Duration),
}

fn deadline(text: &str) -> Result<Deadline, String> {
    match (text, text.parse()) {
        ("short", _) => Ok(Deadline::Short),
        ("long", _) => Ok(Deadline::Fixed(LONG_DEADLINE)),
        (_, Ok(ms @ 1..=60_000)) => Ok(Deadline::Fixed(Duration::from_millis(ms))),
        _ => Err("use short, long, or 1 to 60000 milliseconds".into()),
    }
}

fn positive(text: &str) -> Result<f64, String> {
    text.parse().ok().filter(|number| (0.01..=3600.0).contains(number)).ok_or("use a number from 0.01 to 3600".into())
}

fn cap(text: &str) -> Result<u32, String> {
    match text.parse() {
        Ok(percent @ (0 | 10..)) => Ok(percent),
        _ => Err("use 0, or a whole number from 10: the kernel's smallest quota is 1 ms of each 10 ms".into()),
    }
}
