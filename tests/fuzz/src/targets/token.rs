//! Fuzzes context tokens and the `Authorization` header. Only a token signed with the cluster key is accepted, and only
//! unchanged.

use super::sample_context;
use bytes::Bytes;
use mks_format::token::Tokens;
use mks_logic::cluster::State;
use mks_logic::model::context::Context;
use mks_logic::model::id::{Key, KeyspaceId};
use mks_proto::context_text::{from_text, to_text};
use mks_runtime::security::bearer::{Authorization, Signer};
use std::sync::LazyLock;

const CLUSTER: u128 = 0xC0FFEE;

static TOKENS: LazyLock<Tokens> = LazyLock::new(|| Tokens::new(&[7; 32].into()));

fn key(name: &'static str) -> Key {
    Key { keyspace: KeyspaceId(3), partition_key: name.into(), sort_key: Bytes::new() }
}

fn signer() -> Signer {
    Signer::new(&[7; 32].into())
}

fn login_token() -> String {
    signer().login(CLUSTER, "ada", 1, 2)
}

pub fn run(input: &[u8]) {
    if let Some(Authorization::Bearer(token)) = Authorization::parse(input) {
        let proof = signer().verify(&State { cluster: CLUSTER, ..State::default() }, token);
        assert_eq!(proof.is_some(), token == login_token());
    }
    let open = |key: &Key, token: &[u8]| TOKENS.verify(CLUSTER, key, &Bytes::copy_from_slice(token)).ok();
    let sign = |context: &Context| TOKENS.sign(CLUSTER, &key("k"), context);
    if let Some(context) = open(&key("k"), input) {
        assert_eq!(sign(&context), input, "a forged token was accepted");
    }
    if let Ok(token) = from_text(input) {
        assert_eq!(from_text(to_text(&token).as_bytes()), Ok(token));
    }
    // Sign the input as a context, and flip one bit of the token.
    let Some((&[high, low, bit], bytes)) = input.split_first_chunk() else { return };
    let Ok(context) = Context::from_bytes(Bytes::copy_from_slice(bytes)) else { return };
    let token = sign(&context);
    assert_eq!(open(&key("k"), &token), Some(context));
    assert_eq!(open(&key("another"), &token), None, "the token is for another key");
    let mut bad = token.to_vec();
    let at = usize::from(u16::from_be_bytes([high, low])) % bad.len();
    bad[at] ^= 1 << (bit % 8);
    assert_eq!(open(&key("k"), &bad), None, "bit {} of byte {at} was flipped", bit % 8);
}

#[must_use]
pub fn seeds() -> Vec<Vec<u8>> {
    let token = TOKENS.sign(CLUSTER, &key("k"), &sample_context());
    let empty = TOKENS.sign(CLUSTER, &key("k"), &Context::default());
    let text = to_text(&token).into_bytes();
    let (bearer, basic) = (format!("Bearer {}", login_token()).into_bytes(), b"Basic YWRhOng=".to_vec());
    vec![bearer, basic, token.to_vec(), empty.to_vec(), text, [&[0, 9, 3], &sample_context().to_bytes()[..]].concat()]
}
