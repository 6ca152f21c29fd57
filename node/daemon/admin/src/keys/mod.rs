//! The cluster keys: their list, their rotation, and the removal of retired ones.

pub(crate) mod files;
pub(crate) mod pruning;
pub(crate) mod rotation;

use evergate_api::AdminError;
use evergate_member::cluster::MemberContext;
use evergate_proto::admin::{ListKeysResponse, MemberKey};
use evergate_state::KeyId;

/// The cluster keys.
pub(crate) fn list(node: &MemberContext) -> ListKeysResponse {
    let keys = node.replica.read(|state| {
        let of = |name: &str| {
            let keys = state.keys_of(name).cloned().unwrap_or_default();
            let name = name.to_owned();
            let has = keys.has.into_iter().enumerate();
            let all = has.map(move |(n, key)| MemberKey {
                member: name.clone(),
                key: key.to_string(),
                used: state.sealing_key() == Some(key),
                first: n == 0,
                needed: keys.needs.contains(&key),
            });
            all.collect::<Vec<_>>()
        };
        state.members().flat_map(|(name, _)| of(name)).collect()
    });
    ListKeysResponse { keys }
}

/// Reads a key's ID, as [`list`] shows it. The error repeats nothing, since a key itself may have
/// been given by mistake.
pub(crate) fn parse_id(field: &'static str, text: &str) -> Result<KeyId, AdminError> {
    let number = u64::from_str_radix(text, 16).ok();
    let id = number.map(|number| KeyId(number.to_be_bytes()));
    id.ok_or_else(|| AdminError::field(field, "expected the ID of a key, as `ctl keys` shows it"))
}
