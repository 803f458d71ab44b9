//! The keyspaces and the data of a demo.

use crate::rpc::retry::retry;
use futures_util::future::try_join_all;
use mks_client::{Client, Error, key, request_id};
use mks_logic::cluster::ALL_REGIONS;
use mks_proto::v1::{ApplyRequest, GetRequest, Key, KeyspaceDefinition, PutRequest, ViewRequest, WriteOptions};
use std::time::Duration;

const RETRY_PAUSE: Duration = Duration::from_millis(50);

#[derive(Debug)]
enum Rule {
    Resolver(&'static str),
    /// Each node compiles each data type, which delays the start. So the samples have only three.
    DataType(&'static str),
    Linearizable(Option<&'static str>),
}

/// A keyspace with its data.
#[derive(Debug)]
pub(super) struct Sample {
    pub(super) name: &'static str,
    pub(super) description: &'static str,
    /// `None` for the keyspace that every cluster has.
    rule: Option<Rule>,
    /// Keys as `PARTITION` or `PARTITION/SORT`, each with a value or an operation.
    writes: &'static [(&'static str, &'static str)],
}

pub(super) const SAMPLES: &[Sample] = &[
    Sample {
        name: "default",
        description: "plain values; the last write wins",
        rule: None,
        writes: &[
            ("user:ada", r#"{"name": "Ada", "city": "London"}"#),
            ("user:grace", r#"{"name": "Grace", "city": "New York"}"#),
            ("orders:ada/0001", "2 tea"),
            ("orders:ada/0002", "1 kettle"),
        ],
    },
    Sample {
        name: "carts",
        description: "concurrent writes stay, as siblings",
        rule: Some(Rule::Resolver("keep-siblings")),
        writes: &[("ada", "milk"), ("ada", "eggs"), ("grace", "coffee")],
    },
    Sample {
        name: "baskets",
        description: "a plugin merges concurrent writes",
        rule: Some(Rule::Resolver("cart-merge")),
        writes: &[("ada", "1 bread"), ("ada", "2 milk")],
    },
    Sample {
        name: "visits",
        description: "counters",
        rule: Some(Rule::DataType("pn-counter")),
        writes: &[("home", "add 20"), ("home", "add 12"), ("home", "add 10")],
    },
    Sample {
        name: "tags",
        description: "sets",
        rule: Some(Rule::DataType("or-set")),
        writes: &[("tea", "add green"), ("tea", "add organic"), ("kettle", "add steel")],
    },
    Sample {
        name: "products",
        description: "JSON documents, changed by patches",
        rule: Some(Rule::DataType("json")),
        writes: &[("tea", r#"{"price": 4.50, "tags": ["green", "gift"]}"#), ("tea", r#"{"stock": 12}"#)],
    },
    Sample {
        name: "accounts",
        description: "linearizable, for conditions and locks",
        rule: Some(Rule::Linearizable(None)),
        writes: &[("ada", "ada@example.org")],
    },
    Sample {
        name: "ids",
        description: "linearizable counters, for unique numbers",
        rule: Some(Rule::Linearizable(Some("pn-counter"))),
        writes: &[("order", "add 2")],
    },
];

/// The samples of a demo with regions. A linearizable keyspace would not serve on both sides of a cut.
pub(super) const REGIONAL_SAMPLES: &[Sample] = &[
    Sample { name: "default", description: "plain values; the last write wins", rule: None, writes: &[] },
    Sample {
        name: "carts",
        description: "concurrent writes stay, as siblings",
        rule: Some(Rule::Resolver("keep-siblings")),
        writes: &[],
    },
    Sample {
        name: "orders",
        description: "JSON documents",
        rule: Some(Rule::DataType("json")),
        writes: &[("17", r#"{"item": "tea"}"#)],
    },
    Sample {
        name: "visits",
        description: "counters",
        rule: Some(Rule::DataType("pn-counter")),
        writes: &[("home", "add 100")],
    },
];

/// Creates the keyspaces with copies in this number of `regions`, and writes their data. `nodes` has a client for each
/// node.
pub(super) async fn create(samples: &[Sample], nodes: &[Client], regions: Option<u32>) -> Result<(), Error> {
    try_join_all(samples.iter().map(|sample| sample.create(nodes, regions))).await.map(drop)
}

impl Sample {
    async fn create(&self, nodes: &[Client], regions: Option<u32>) -> Result<(), Error> {
        let definition = KeyspaceDefinition { regions, ..self.definition() };
        if self.rule.is_some() {
            retry(async || nodes[0].create_keyspace_if_not_exists(definition.clone()).await, pause_after).await?;
        }
        // The nodes take turns, and no write has a context. So the writes of one key are concurrent.
        for (&(name, text), node) in self.writes.iter().zip(nodes.iter().cycle()) {
            let key = self.key(name);
            // The user may cut the regions apart at once.
            let region = regions.map(|_| ALL_REGIONS.to_owned()).unwrap_or_default();
            let mut next_options = WriteOptions { request_id: request_id(), region, ..WriteOptions::default() };
            let write = async || {
                let key = Some(key.clone());
                let options = Some(next_options.clone());
                let written = match definition.data_type {
                    Some(_) => node.apply(ApplyRequest { key, operation: text.into(), options }).await.map(drop),
                    None => node.put(PutRequest { key, value: text.into(), options }).await.map(drop),
                };
                written.inspect_err(|error| next_options.retried |= error.may_have_happened())
            };
            retry(write, pause_after).await?;
        }
        try_join_all(nodes.iter().map(|node| self.wait_until_readable(node))).await.map(drop)
    }

    /// Reads the first key through `node`. An owner can store a write while it still compiles the keyspace's plugin. On
    /// a busy machine, the user's first request would then time out.
    async fn wait_until_readable(&self, node: &Client) -> Result<(), Error> {
        let Some((name, _)) = self.writes.first() else { return Ok(()) };
        let read = async || {
            let key = Some(self.key(name));
            match self.definition().data_type {
                Some(_) => node.view(ViewRequest { key, ..ViewRequest::default() }).await.map(drop),
                None => node.get(GetRequest { key, options: None }).await.map(drop),
            }
        };
        retry(read, pause_after).await
    }

    fn key(&self, name: &'static str) -> Key {
        let (partition, sort) = name.split_once('/').unwrap_or((name, ""));
        Key { sort_key: sort.into(), ..key(self.name, partition) }
    }

    fn definition(&self) -> KeyspaceDefinition {
        let plain = KeyspaceDefinition { name: self.name.to_owned(), ..KeyspaceDefinition::default() };
        match self.rule {
            None => plain,
            Some(Rule::Resolver(name)) => KeyspaceDefinition { resolver: Some(name.to_owned()), ..plain },
            Some(Rule::DataType(name)) => KeyspaceDefinition { data_type: Some(name.to_owned()), ..plain },
            Some(Rule::Linearizable(data_type)) => {
                KeyspaceDefinition { linearizable: Some(true), data_type: data_type.map(str::to_owned), ..plain }
            }
        }
    }
}

/// Waits out the errors of a busy machine, and of nodes that lag behind the epoch log.
fn pause_after(error: &Error) -> Option<Duration> {
    let lags = matches!(error.reason(), "UNKNOWN_KEYSPACE" | "NOT_UPGRADED");
    (lags || error.is_transient() || error.may_have_happened()).then_some(RETRY_PAUSE)
}
