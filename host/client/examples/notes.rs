//! Keeps notes under one partition key: writes them, lists the newest ones, and follows their changes.
//!
//! ```console
//! $ export MKS_ADDR=127.0.0.1:7411
//! $ cargo run -p mks-client --example notes -- follow
//! $ cargo run -p mks-client --example notes -- add work 10000
//! $ cargo run -p mks-client --example notes -- list work
//! ```

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use mks_client::v1::{Key, RangeRequest, Scope, WatchRequest};
use mks_client::{Client, Error, key, put_request};
use std::collections::BTreeMap;
use std::time::UNIX_EPOCH;

fn notes() -> Key {
    key("default", "notes")
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let addresses = std::env::var("MKS_ADDR").unwrap_or_else(|_| "127.0.0.1:7411".to_owned());
    let client = Client::connect(addresses.split(',')).await?;
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    match arguments.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["add", topic, count] => {
            let numbers = stream::iter(0..count.parse()?).map(Ok);
            Ok(numbers.try_for_each_concurrent(32, |number| add(&client, topic, number)).await?)
        }
        ["list", topic] => Ok(list(&client, topic).await?),
        ["follow"] => Ok(follow(&client).await?),
        _ => Err("usage: notes add TOPIC COUNT | list TOPIC | follow".into()),
    }
}

async fn add(client: &Client, topic: &str, number: u32) -> Result<(), Error> {
    let now_ms = UNIX_EPOCH.elapsed().unwrap_or_default().as_millis();
    let note = Key { sort_key: format!("{topic}/{now_ms}-{number:010}").into(), ..notes() };
    let request = put_request(note, format!("note {number}"));
    match client.put(request.clone()).await {
        // The write may have happened. No other client writes this key, so a retry is harmless.
        Err(error) if error.is_transient() => client.put(request).await.map(drop),
        done => done.map(drop),
    }
}

/// Prints the notes of a topic, the newest one first.
async fn list(client: &Client, topic: &str) -> Result<(), Error> {
    let prefix = format!("{topic}/").into();
    let mut pages = client.pages(RangeRequest { key: Some(notes()), prefix, reverse: true, ..RangeRequest::default() });
    while let Some(page) = pages.next().await? {
        for version in page.items.into_iter().filter_map(|item| item.record?.version) {
            println!("{}", version.value.escape_ascii());
        }
    }
    Ok(())
}

/// Keeps a copy of all notes, and prints their number when it changes.
async fn follow(client: &Client) -> Result<(), Error> {
    let scope = Scope::PartitionKey.into();
    let mut watch = client.watch(WatchRequest { key: Some(notes()), scope, existing: true, ..WatchRequest::default() });
    let (mut copy, mut printed) = (BTreeMap::new(), None);
    loop {
        let message = watch.next().await?;
        if message.reset {
            copy.clear();
        }
        for item in message.changes.into_iter().filter_map(|change| change.item) {
            match item.record {
                Some(record) => copy.insert(item.sort_key, record),
                None => copy.remove(&item.sort_key),
            };
        }
        if message.live && printed.replace(copy.len()) != Some(copy.len()) {
            println!("{} notes", copy.len());
        }
    }
}
