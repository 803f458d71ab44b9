//! Checks that an N which no operator has chosen follows the cluster: it has risen to three once three members are up.

use crate::invariants::{Invariant, Verdict};
use crate::mocks::log::KEYSPACE;
use crate::sim_state::SimState;
use mks_logic::cluster::N_DEFAULT;

#[derive(Debug, Default)]
pub(crate) struct FollowingCopies;

impl Invariant for FollowingCopies {
    fn name(&self) -> &'static str {
        "copies"
    }

    fn recovered(&mut self, sim: &SimState) -> Verdict {
        let state = &sim.log.state;
        let members = state.candidates().len();
        if !sim.plan.follows_cluster() || members < N_DEFAULT.into() {
            return Ok(());
        }
        sim.count_checks(1);
        match state.keyspaces[&KEYSPACE].n {
            N_DEFAULT => Ok(()),
            n => Err(format!("{members} members own data, and keys still have {n} copies")),
        }
    }
}
