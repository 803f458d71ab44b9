//! Decides what the reply to a write shows of the stored value. All APIs pass such replies through [`Disclosure`].
//!
//! A write needs only the right `write`. Its caller learns whether the write was accepted, whether the key has a value,
//! and that value's revision and expiry. The value itself needs the right `read`. So does whatever a plugin says after
//! it has seen the value, because the node can't tell what a plugin's text quotes.

use mks_format::version::current_values;
use mks_logic::model::id::Key;
use mks_logic::port::{InspectError, TypeError};
use mks_logic::protocol::answer::{Answer, Reply};
use mks_logic::protocol::error::OpError;
use mks_logic::protocol::operation::{Operation, OperationKind};
use mks_logic::protocol::request::Request;

/// The size limit of all current values in the response to one batch. It keeps that response below the 4 MiB that gRPC
/// libraries accept by default.
const BATCH_VALUE_BYTES_MAX: usize = 1 << 20;

/// Stands for the text of a plugin that has seen a stored value.
pub const HIDDEN_REASON: &str = "only a user with the right `read` sees why";

/// What the reply to one request may contain.
#[derive(Debug, Default)]
pub struct Disclosure {
    /// For each write of the request, in order: whether its failed condition returns the value of its key.
    shown: Box<[bool]>,
    /// The size limit of all values together.
    bytes_max: usize,
    /// The positions of the writes whose keys the client may not read.
    unreadable: Vec<usize>,
    /// Whether a validator sees more than the client has sent.
    validates_stored: bool,
}

impl Disclosure {
    /// Failed conditions return the values of the keys that the client `may_read`, if the key `has_gets`. A request
    /// without a batch gets its value only if that has at most `single_bytes_max` bytes.
    pub(crate) fn of(
        request: &Request,
        single_bytes_max: usize,
        may_read: impl Fn(&Key) -> bool,
        has_gets: impl Fn(&Key) -> bool,
    ) -> Self {
        let operation = &request.operation;
        let shows = |key: &Key| has_gets(key) && may_read(key);
        let (shown, bytes_max) = match operation {
            Operation::Batch { items } if items.iter().any(|item| item.condition.is_some()) => {
                (items.iter().map(|item| shows(&item.key)).collect(), BATCH_VALUE_BYTES_MAX)
            }
            Operation::Transaction { items } => (items.iter().map(|item| shows(&item.key)).collect(), single_bytes_max),
            single if request.condition.is_some() => ([single.key().is_some_and(shows)].into(), single_bytes_max),
            _ => Default::default(),
        };
        let unreadable = match operation {
            Operation::Batch { items } => (0..items.len()).filter(|at| !may_read(&items[*at].key)).collect(),
            Operation::Transaction { items } => (0..items.len()).filter(|at| !may_read(&items[*at].key)).collect(),
            single => Vec::from_iter(single.key().filter(|key| !single.reads() && !may_read(key)).map(|_| 0)),
        };
        let sends_values = match operation {
            Operation::Transaction { items } => items.iter().all(|item| item.kind() != OperationKind::Apply),
            _ => matches!(operation, Operation::Put { .. } | Operation::Batch { .. }),
        };
        Self { shown, bytes_max, unreadable, validates_stored: !sends_values }
    }

    /// Removes what the client must not get from `reply`.
    pub fn apply(&self, reply: &mut Reply) {
        let mut bytes_left = self.bytes_max;
        for (part, value) in current_values(reply) {
            let is_shown = self.shown.get(part) == Some(&true);
            match value {
                Some(bytes) if is_shown && bytes.len() <= bytes_left => bytes_left -= bytes.len(),
                _ => *value = None,
            }
        }
        match reply {
            _ if self.unreadable.is_empty() => {}
            Ok(Answer::Batch { replies }) => {
                let parts = replies.iter_mut().enumerate();
                let hidden = parts.filter(|(part, _)| self.unreadable.binary_search(part).is_ok());
                hidden.for_each(|(_, reply)| self.hide_plugin_output(reply));
            }
            Ok(Answer::Transacted(transacted)) => {
                let results = transacted.results.iter_mut().enumerate();
                results.filter(|(part, _)| self.unreadable.contains(part)).for_each(|(_, result)| result.reply = None);
            }
            Err(OpError::Item { position, error }) if self.unreadable.contains(&usize::from(*position)) => {
                self.hide_plugin_text(error);
            }
            Err(OpError::Item { .. }) => {}
            whole => self.hide_plugin_output(whole),
        }
    }

    fn hide_plugin_output(&self, reply: &mut Reply) {
        match reply {
            Ok(Answer::Applied { reply, .. }) => *reply = None,
            Ok(_) => {}
            Err(error) => self.hide_plugin_text(error),
        }
    }

    fn hide_plugin_text(&self, error: &mut OpError) {
        match error {
            OpError::Type { error: TypeError::Refused(text) } => {
                *text = format!("refused by the data type: {HIDDEN_REASON}");
            }
            OpError::Type { error: TypeError::Failed(text) } => HIDDEN_REASON.clone_into(text),
            OpError::ValueRefused { reason: text, .. }
            | OpError::Inspector { error: InspectError::Refused(text) | InspectError::Failed(text) }
                if self.validates_stored =>
            {
                HIDDEN_REASON.clone_into(text);
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mks_logic::model::id::KeyspaceId;
    use mks_logic::protocol::operation::Item;

    const READABLE: u32 = 1;
    const WRITABLE: u32 = 2;

    fn key(keyspace: u32) -> Key {
        Key { keyspace: KeyspaceId(keyspace), partition_key: "k".into(), sort_key: "".into() }
    }

    fn shows_secret(operation: Operation, mut reply: Reply) -> Vec<bool> {
        let may_read = |key: &Key| key.keyspace == KeyspaceId(READABLE);
        Disclosure::of(&Request::new(operation), 0, may_read, |_| true).apply(&mut reply);
        let parts = if let Ok(Answer::Batch { replies }) = reply { replies } else { vec![reply] };
        parts.iter().map(|part| format!("{part:?}").contains("secret")).collect()
    }

    #[test]
    fn the_text_of_a_plugin_that_has_seen_the_stored_value_needs_the_right_to_read() {
        let secret = || "secret".to_owned();
        for (error, is_of_validator) in [
            (TypeError::Refused(secret()), false),
            (TypeError::Failed(secret()), false),
            (TypeError::Invalid(secret()), true),
            (TypeError::Validator(InspectError::Failed(secret())), true),
        ] {
            let failed = || Err(OpError::from(error.clone()));
            let apply = |keyspace| Operation::Apply { key: key(keyspace), operation: "take".into() };
            assert_eq!(shows_secret(apply(READABLE), failed()), [true]);
            assert_eq!(shows_secret(apply(WRITABLE), failed()), [false]);

            let value = Some("own".into());
            let put = |keyspace| Item {
                key: key(keyspace),
                value: value.clone(),
                context: None,
                expires_ms: None,
                condition: None,
            };
            let batch = Operation::Batch { items: vec![put(READABLE), put(WRITABLE)] };
            let replies = vec![failed(), failed()];
            assert_eq!(shows_secret(batch, Ok(Answer::Batch { replies })), [true, is_of_validator], "{error}");
        }
    }
}
