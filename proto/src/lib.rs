//! gRPC code for this crate's `.proto` files.
//!
//! The code is committed, in `generated`, so that building Evergate does not begin with building a
//! protobuf compiler. `tests/api/generated.rs` writes it, and fails if it is outdated.
#![allow(missing_docs, clippy::all)]

pub use prost_types::FieldMask;

/// The administration API (`admin.proto`).
pub mod admin {
    include!("../generated/evergate.admin.v1.rs");
}

/// The protocol between members (`cluster.proto`).
pub mod cluster {
    include!("../generated/evergate.cluster.v1.rs");
}

/// Operator requests forwarded between members (`forward.proto`).
pub mod forward {
    include!("../generated/evergate.forward.v1.rs");
}

/// The calls of the portal (`portal.proto`).
pub mod portal {
    include!("../generated/evergate.portal.v1.rs");
}

/// The encoded `FileDescriptorSet` of the administration services, for reflection.
pub const DESCRIPTORS: &[u8] = include_bytes!("../generated/descriptors.bin");

/// The size of a response that clients of the administration API accept, in bytes. A diff can hold
/// two of the largest policy documents.
pub const MAX_RESPONSE: usize = 64 << 20;

/// The name of the access rule that the portal begins with, so that nobody is locked out.
pub const EVERYBODY: &str = "everybody";

/// The name of the file beside the portal's socket that exists while the policy has a portal.
/// `evergate-portal.path` starts the portal when it appears, and the portal ends when it goes.
pub const PORTAL_MARKER: &str = "wanted";

/// Lists a peer's networks, and after them the aliases under which our hosts see them. Each of
/// `aliases` is `NETWORK=ALIAS`.
pub fn with_aliases(networks: &[String], aliases: &[String], separator: &str) -> String {
    let listed = networks.join(separator);
    match (networks, aliases) {
        (_, []) => listed,
        ([network], [one]) if one.starts_with(&format!("{network}=")) => one.replace('=', " as "),
        _ => format!(
            "{listed} ({})",
            aliases.join(separator).replace('=', " as ")
        ),
    }
}

impl admin::ConnectionChild {
    /// The remote selectors, [with their aliases](with_aliases).
    pub fn remote_networks(&self) -> Option<String> {
        let entries = self.settings.iter().filter_map(|(key, alias)| {
            let real = key.strip_prefix("alias.")?.trim_matches('"');
            Some(format!("{real}={alias}"))
        });
        let mut aliases = Vec::from_iter(entries);
        aliases.sort();
        let networks = std::slice::from_ref(self.settings.get("remote_ts")?);
        Some(with_aliases(networks, &aliases, ", "))
    }
}

impl admin::TrafficState {
    /// The name of a state in lists and metrics.
    pub fn label(self) -> &'static str {
        match self {
            Self::Unspecified => "unknown",
            Self::Carrying => "carrying",
            Self::Idle => "idle",
            Self::OneWay => "one-way",
            Self::Blocked => "blocked",
            Self::Silent => "silent",
            Self::Down => "down",
            Self::Unconfirmed => "unconfirmed",
            Self::Partial => "partial",
        }
    }
}

/// Written by hand, because the message holds a cluster key.
impl std::fmt::Debug for forward::AddKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("AddKey")
    }
}
