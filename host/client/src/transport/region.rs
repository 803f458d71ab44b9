//! The region of a client, and which of its addresses lead there.

use crate::error::{Attempt, Error, refusal};
use futures_util::stream::{FuturesOrdered, StreamExt as _};
use mks_proto::v1::{ErrorCause, MemberStatus};
use std::collections::HashMap;
use tonic::Code;

/// The value of `region` in a request's options that asks for a quorum in each region.
pub const ALL_REGIONS: &str = "all";

/// Whether a node has refused a request because it lacks the region that it names.
pub(crate) fn is_unknown_region(error: &Error) -> bool {
    matches!(error, Error::Refused(detail) if detail.cause() == ErrorCause::UnknownRegion)
}

/// The region that a client stays in.
#[derive(Clone, Debug, Default)]
pub(crate) struct Home {
    /// Empty in a cluster without regions.
    pub(crate) name: String,
    /// The region that the client returns to, while `name` is its fallback.
    pub(crate) left: Option<String>,
    /// The user has configured the name, and the cluster has not had such a region yet.
    pub(crate) is_missing: bool,
    /// The seeds that may get requests.
    pub(crate) seeds: Vec<String>,
    /// All other addresses. They get no requests, but can report that the region was removed.
    pub(crate) abroad: Vec<String>,
    /// The node that has answered at each seed. A seed may differ from the address that its node advertises.
    pub(crate) answered: HashMap<String, u64>,
}

/// What decides the region of a client.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Survey<'a> {
    /// The region that the user has chosen, or empty.
    pub(crate) configured: &'a str,
    /// The region for the time in which no member of that one is alive, or empty.
    pub(crate) fallback: &'a str,
    pub(crate) seeds: &'a [String],
    pub(crate) members: &'a [MemberStatus],
    /// The region of the node that has listed the members. It counts if no seed answers.
    pub(crate) source: &'a str,
}

impl Survey<'_> {
    fn has_region(&self, name: &str) -> bool {
        !name.is_empty() && self.members.iter().any(|member| member.region == name)
    }

    fn falls_back_from(&self, name: &str) -> bool {
        let is_alive = self.members.iter().any(|member| member.region == name && member.alive);
        !is_alive && self.has_region(name) && self.has_region(self.fallback)
    }

    fn region_of(&self, node: u64) -> Option<&str> {
        let member = self.members.iter().find(|member| member.node == node)?;
        Some(member.region.as_str()).filter(|region| !region.is_empty())
    }

    fn region_at(&self, seed: &str, answered: &HashMap<String, u64>) -> Option<&str> {
        let advertised = || self.members.iter().rfind(|member| member.client_address == seed);
        answered.get(seed).and_then(|node| self.region_of(*node)).or_else(|| self.region_of(advertised()?.node))
    }
}

impl Home {
    /// The home after a refresh of the members. `node_at` asks a seed for its node id. It is called only in a cluster
    /// with regions.
    pub(crate) async fn next<'a, F>(&self, survey: Survey<'a>, node_at: impl Fn(&'a str) -> F) -> Self
    where
        F: Future<Output = Option<u64>>,
    {
        let Some(any) = survey.members.iter().find(|member| !member.region.is_empty()) else {
            return Self { seeds: survey.seeds.to_vec(), ..Self::default() };
        };
        let mut name = self.kept(survey);
        let mut answered = self.answered.clone();
        let mut answers = FuturesOrdered::new();
        for seed in survey.seeds {
            if name.is_none() || survey.region_at(seed, &answered).is_none() {
                let node = node_at(seed);
                answers.push_back(async move { (seed, node.await) });
            }
        }
        while let Some((seed, node)) = answers.next().await {
            let Some(node) = node else { continue };
            answered.insert(seed.clone(), node);
            if let (None, Some(region)) = (&name, survey.region_of(node)) {
                name = Some(region.to_owned());
                break;
            }
        }
        let default = if survey.has_region(survey.source) { survey.source } else { any.region.as_str() };
        let mut name = name.unwrap_or_else(|| default.to_owned());
        let left = survey.falls_back_from(&name).then(|| std::mem::replace(&mut name, survey.fallback.to_owned()));
        let is_home = |seed: &String| survey.region_at(seed, &answered) == Some(name.as_str());
        let (seeds, mut abroad): (Vec<_>, Vec<_>) = survey.seeds.iter().cloned().partition(is_home);
        let others = survey.members.iter().filter(|one| one.region != name);
        abroad.extend(others.map(|one| one.client_address.clone()).filter(|address| !survey.seeds.contains(address)));
        Self { is_missing: !survey.has_region(&name), name, left, seeds, abroad, answered }
    }

    /// The region that the client has without asking its seeds. A region that was removed does not count.
    fn kept(&self, survey: Survey<'_>) -> Option<String> {
        if let Some(name) = self.left.iter().chain([&self.name]).find(|name| survey.has_region(name)) {
            return Some(name.clone());
        }
        let is_first = self.name.is_empty() || self.is_missing;
        (is_first && !survey.configured.is_empty()).then(|| survey.configured.to_owned())
    }

    pub(crate) fn includes(&self, member: &MemberStatus) -> bool {
        self.name.is_empty() || member.region == self.name
    }

    /// Fails if the cluster lacks the configured region.
    pub(crate) fn check(&self) -> Result<(), Error> {
        if !self.is_missing {
            return Ok(());
        }
        let message = format!(
            "the cluster has no region {:?}, and nothing was changed; `mks region list` shows those that exist",
            self.name
        );
        Err(refusal(Code::InvalidArgument, "INVALID", &message).into())
    }

    /// Adds to the error of a request that no node has served that other regions were not asked.
    pub(crate) fn explain(&self, error: Error) -> Error {
        match error {
            Error::Unreachable(mut tries) if !self.name.is_empty() => {
                let reason =
                    "none of its nodes is available, and this client does not fail over to other regions".to_owned();
                tries.push(Attempt { address: format!("region {:?}", self.name), reason, detail: None });
                self.check().err().unwrap_or(Error::Unreachable(tries))
            }
            error => error,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::future::ready;

    /// Refreshes `before`. Node `i` advertises "n:i" and is in the `i`th region. "x:i" also leads to it, and no node
    /// answers at "down:i". The fallback region is "spare".
    async fn next(before: &Home, configured: &str, seeds: &str, regions: &[&str]) -> Home {
        let member = |(node, region): (u64, &&str)| MemberStatus {
            node,
            client_address: format!("n:{node}"),
            region: region.trim_start_matches("dead ").to_owned(),
            alive: !region.starts_with("dead "),
            ..MemberStatus::default()
        };
        let members: Vec<_> = (1..).zip(regions).filter(|(_, region)| **region != "gone").map(member).collect();
        let seeds: Vec<_> = seeds.split(' ').map(str::to_owned).collect();
        let node_at = |seed: &str| {
            assert!(regions.iter().any(|region| !region.is_empty()), "a cluster without regions gets no further call");
            ready(seed.split_once(':').filter(|(host, _)| *host != "down").and_then(|(_, node)| node.parse().ok()))
        };
        before
            .next(Survey { configured, fallback: "spare", seeds: &seeds, members: &members, source: "us" }, node_at)
            .await
    }

    #[tokio::test]
    async fn the_first_seed_that_answers_decides_the_region() {
        let home = next(&Home::default(), "", "down:1 x:2 n:1 n:3", &["us", "eu", "eu", "us"]).await;
        assert_eq!((&*home.name, home.seeds.join(" ")), ("eu", "x:2 n:3".to_owned()));
        assert_eq!(home.abroad, ["down:1", "n:1", "n:4"]);
    }

    #[tokio::test]
    async fn a_client_keeps_its_region_until_that_is_removed() {
        for configured in ["", "eu"] {
            let home = next(&Home::default(), configured, "n:1", &["eu", "ap", "us"]).await;
            let home = next(&home, configured, "down:1 n:2", &["eu", "ap", "us"]).await;
            assert_eq!(home.name, "eu");
            assert_eq!(next(&home, configured, "down:1 n:2", &["gone", "ap", "us"]).await.name, "ap");
            assert_eq!(next(&home, configured, "down:1", &["gone", "ap", "us"]).await.name, "us");
        }
    }

    #[tokio::test]
    async fn a_client_uses_its_fallback_while_no_member_of_its_region_is_alive() {
        let mut home = Home::default();
        for (regions, expected) in [
            (["dead eu", "eu", "spare"], "eu"),
            (["dead eu", "dead eu", "us"], "eu"),
            (["dead eu", "dead eu", "spare"], "spare"),
            (["dead eu", "dead eu", "spare"], "spare"),
            (["eu", "dead eu", "spare"], "eu"),
        ] {
            home = next(&home, "", "n:1 n:3", &regions).await;
            assert_eq!((&*home.name, home.seeds.len()), (expected, 1), "{regions:?}");
        }
    }

    #[tokio::test]
    async fn a_configured_region_that_never_existed_is_an_error() {
        let mut home = Home::default();
        for _ in 0..2 {
            home = next(&home, "ue", "n:1", &["eu"]).await;
            assert!(home.seeds.is_empty() && home.check().unwrap_err().to_string().contains("no region \"ue\""));
        }
        assert!(next(&home, "ue", "n:1", &["eu", "ue"]).await.check().is_ok());
    }

    #[tokio::test]
    async fn in_a_cluster_without_regions_a_client_has_none_and_uses_all_seeds() {
        let home = next(&Home::default(), "eu", "down:1 x:2", &["", ""]).await;
        assert_eq!((&*home.name, home.seeds.len(), home.abroad.len()), ("", 2, 0));
    }
}
