//! A node in Raft's membership.

use evergate_model::{KeyDigest, MemberKey};
use serde::{Deserialize, Serialize};
use std::fmt::Write;

/// Precedes each key in the encoded address. No host or port has it.
const KEY_MARK: char = '#';
/// Follows that mark for the key of an arbiter.
const ARBITER_MARK: &str = "arbiter:";

/// A node's name, address and keys. The membership is not sealed, so arbiters know the keys too,
/// and so does a member that has not opened its state yet.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "EncodedNode", into = "EncodedNode")]
pub struct RaftNode {
    /// The member's name, which is in its certificate.
    pub name: String,
    /// The `host:port` at which other members reach the node, or one for each of its
    /// [`paths`](crate::paths).
    pub address: String,
    /// The member's key, or two while it changes its key. There is none in the first seconds of a
    /// cluster, and until a member has rejoined after a migration. Only the certificate counts
    /// then.
    pub keys: Vec<MemberKey>,
}

impl RaftNode {
    /// A node whose key is not known.
    pub fn new(name: impl Into<String>, address: impl Into<String>) -> Self {
        Self {
            name: name.into(),
            address: address.into(),
            keys: Vec::new(),
        }
    }

    /// Whether a certificate for this node's name may have this key and role.
    pub fn admits(&self, key: MemberKey) -> bool {
        self.keys.is_empty() || self.keys.contains(&key)
    }
}

/// A node is in the middle of Raft's entries and messages, where no field can be added. Its keys
/// therefore follow its address, in the same text.
#[derive(Serialize, Deserialize)]
struct EncodedNode {
    name: String,
    address: String,
}

impl From<RaftNode> for EncodedNode {
    fn from(node: RaftNode) -> Self {
        let mut address = node.address;
        for key in node.keys {
            let role = if key.is_arbiter { ARBITER_MARK } else { "" };
            // Writing to a string cannot fail.
            let _ = write!(address, "{KEY_MARK}{role}{}", key.digest);
        }
        let name = node.name;
        Self { name, address }
    }
}

impl From<EncodedNode> for RaftNode {
    fn from(encoded: EncodedNode) -> Self {
        let last_key = |text: &str| {
            let (before, key) = text.rsplit_once(KEY_MARK)?;
            let digest = KeyDigest::parse(key.strip_prefix(ARBITER_MARK).unwrap_or(key))?;
            let is_arbiter = key.starts_with(ARBITER_MARK);
            Some((before.len(), MemberKey { digest, is_arbiter }))
        };
        let mut node = Self::new(encoded.name, encoded.address);
        while let Some((len, key)) = last_key(&node.address) {
            node.address.truncate(len);
            node.keys.insert(0, key);
        }
        node
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use evergate_model::wire::{decode, encode};

    #[test]
    fn keys_survive_the_encoding_and_a_node_without_any_keeps_its_former_one() {
        let mut node = RaftNode::new("m1", "a#b:4510,[::1]:4510");
        let former = encode(&(&node.name, &node.address)).unwrap();
        assert_eq!(encode(&node).unwrap(), former);
        for (n, is_arbiter) in [(0xab, false), (1, true)] {
            let digest = KeyDigest([n; 32]);
            node.keys.push(MemberKey { digest, is_arbiter });
            assert_eq!(decode::<RaftNode>(&encode(&node).unwrap()).unwrap(), node);
        }
    }
}
