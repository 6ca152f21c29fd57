//! The messages in a stream. They grow by the rules of [`evergate_model::wire`].

use super::{Kind, table::Change};
use evergate_model::GatewayId;
use serde::{Deserialize, Serialize};

/// The first message of a stream.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Header {
    pub(super) kind: Kind,
}

/// A further message from the owner.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(super) enum Message<K, V> {
    /// An update of a gateway's table, from its owner in an epoch.
    Update(GatewayId, u32, Update<K, V>),
    /// Asks the receiver to answer with this number once it could succeed the owner with all that
    /// it has received.
    Flush(u64),
}

/// An update of a table.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(super) enum Update<K, V> {
    /// All entries follow.
    Begin,
    /// Entries are set or removed.
    Changes(Vec<Change<K, V>>),
    /// Entries that were not set since `Begin` are gone.
    End,
    /// Entries of an owner that has lost the gateway in a split, for its successor.
    Late(Vec<(K, V)>),
}
