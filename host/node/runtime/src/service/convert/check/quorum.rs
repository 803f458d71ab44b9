//! Validates the options that say how many owners must answer a request, and in which regions.

use super::Checker;
use mks_format::fault::Fault;
use mks_logic::cluster::{ALL_REGIONS, Keyspace, Regions};
use mks_logic::protocol::reach::Reach;
use mks_proto::v1::ErrorCause;

/// An error repeats this many characters of an unknown name.
const NAME_SHOWN_MAX: usize = 64;

impl Checker<'_> {
    /// Validates the option `what`, which counts the owners of a key.
    pub(super) fn quorum(self, what: &str, asked: u32, keyspace: &Keyspace) -> Result<u8, Fault> {
        let in_region = self.owners_in_region(keyspace);
        let n = in_region.unwrap_or(keyspace.n);
        match u8::try_from(asked) {
            Ok(0) => Err(Fault::invalid(format!("{what} is 0; at least one owner must answer"))),
            Ok(quorum) if quorum <= n => Ok(quorum),
            _ => {
                let name = &keyspace.name;
                let each = if in_region.is_some() { " in a region" } else { "" };
                Err(Fault::invalid(format!(
                    "{what} is {asked}, but keyspace {name:?} has {n} owners for each key{each}"
                )))
            }
        }
    }

    /// The number of owners among which a quorum counts, if the keyspace is regional.
    fn owners_in_region(self, keyspace: &Keyspace) -> Option<u8> {
        if !self.state.regions.exist() {
            return None;
        }
        let (id, _) = self.state.keyspace(&keyspace.name)?;
        self.state.is_regional(id).then(|| self.state.quorum_max(id))
    }

    /// Validates the option `node_confirms`, the number of zones that a quorum must span. Zero means no requirement.
    pub(super) fn node_confirms(self, asked: u32, keyspace: &Keyspace) -> Result<Option<u8>, Fault> {
        if asked == 0 { Ok(None) } else { self.quorum("node_confirms", asked, keyspace).map(Some) }
    }

    /// Looks up the region that a request names.
    ///
    /// # Errors
    /// If the cluster has no such region.
    pub fn reach(self, name: &str) -> Result<Reach, Fault> {
        let regions = &self.state.regions;
        match name {
            ALL_REGIONS if regions.exist() => Ok(Reach::All),
            "" | ALL_REGIONS => Ok(Reach::Own),
            _ => regions.named(name).map(|region| Reach::Named(region.id)).ok_or_else(|| unknown_region(name, regions)),
        }
    }
}

fn unknown_region(name: &str, regions: &Regions) -> Fault {
    let names: Vec<&str> = regions.list.iter().map(|region| region.name.as_str()).collect();
    let advice = if names.is_empty() {
        "this cluster has no regions, so leave the option out".to_owned()
    } else {
        format!("use {} or {ALL_REGIONS}", names.join(", "))
    };
    let name: String = name.chars().take(NAME_SHOWN_MAX).collect();
    Fault::invalid(format!("there is no region {name:?}. Nothing was done; {advice}"))
        .with_cause(ErrorCause::UnknownRegion)
}
