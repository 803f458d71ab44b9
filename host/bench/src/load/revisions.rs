//! `--conditional`: remembers the revision of each key, and makes it the condition of the key's next put.

use super::op::Op;
use bytes::Bytes;
use mks_proto::v1::condition::When;
use mks_proto::v1::{Condition, PutIfRequest};
use std::collections::HashMap;

/// The latest known revision of each key that has a value.
#[derive(Debug, Default)]
pub(crate) struct Revisions(HashMap<Bytes, u64>);

impl Revisions {
    /// Turns a put into one that fails if its key has changed since the last known revision. Leaves a get as it is.
    pub(crate) fn make_conditional(&self, op: Op) -> Op {
        let revision = self.0.get(&op.key()).copied();
        let Op::Put(put) = op else { return op };
        let when = revision.map_or(When::Absent(true), When::Revision);
        Op::PutIf(PutIfRequest { put: Some(put), condition: Some(Condition { when: Some(when) }) })
    }

    /// Notes the revision that a response shows. Revision 0 means that the key is absent.
    pub(crate) fn learn(&mut self, key: Bytes, revision: u64) {
        if revision == 0 {
            self.0.remove(&key);
        } else {
            // Responses can arrive out of order.
            let known = self.0.entry(key).or_default();
            *known = revision.max(*known);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::load::op::Action;
    use mks_client::{get_request, key, put_request};

    #[test]
    fn a_put_expects_the_highest_revision_that_was_seen() {
        let expected = |revisions: &Revisions, name: &'static str| {
            let put = revisions.make_conditional(Op::Put(put_request(key("", name), "v")));
            if let Action::PutIf { revision, .. } = put.into_operands().action { Some(revision) } else { None }
        };
        let mut revisions = Revisions::default();
        revisions.learn("a".into(), 9);
        revisions.learn("a".into(), 7);
        assert_eq!((expected(&revisions, "a"), expected(&revisions, "b")), (Some(9), Some(0)));
        assert!(matches!(revisions.make_conditional(Op::Get(get_request(key("", "a")))), Op::Get(_)));
        revisions.learn("a".into(), 0);
        assert_eq!(expected(&revisions, "a"), Some(0));
    }
}
