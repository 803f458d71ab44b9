//! The cluster key, and the derivation of subkeys from it.

/// The secret key that all nodes of the cluster share. During a key rotation, also a second accepted key.
#[derive(Clone, Copy)]
pub struct ClusterKeys {
    /// The cluster key with which this node creates signatures.
    pub own: [u8; 32],
    /// A second key during a key rotation. This node accepts its signatures, but never signs with it.
    pub second: Option<[u8; 32]>,
}

impl std::fmt::Debug for ClusterKeys {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("ClusterKeys(..)")
    }
}

impl From<[u8; 32]> for ClusterKeys {
    fn from(own: [u8; 32]) -> Self {
        Self { own, second: None }
    }
}

impl ClusterKeys {
    /// Derives subkeys from the cluster keys for one purpose, such as signing session tokens. A signature made for one
    /// purpose is invalid for all other purposes.
    pub fn derive(&self, purpose: &str) -> Self {
        let derive = |key: [u8; 32]| blake3::derive_key(purpose, &key);
        Self { own: derive(self.own), second: self.second.map(derive) }
    }

    pub fn accepted(&self) -> impl Iterator<Item = &[u8; 32]> {
        std::iter::once(&self.own).chain(&self.second)
    }
}
