//! Detection of INITIAL_CONTACT: a peer's claim that it has no other IKE SA with us.

use super::AuthRequest;
use crate::{
    sa::context::find_notify,
    wire::{Message, NotifyType, Payload},
};

/// The vendor ID "Vid-Initial-Contact", as an MD5 hash. Windows sends it in IKE_SA_INIT if it has
/// no SA with the peer (Microsoft's MS-IKEE), and never sends INITIAL_CONTACT.
const WINDOWS_INITIAL_CONTACT: [u8; 16] =
    0x2624_4d38_eddb_61b3_172a_36e3_d0cf_b819_u128.to_be_bytes();

impl AuthRequest {
    /// Whether the request has INITIAL_CONTACT (RFC 7296 §2.4). The Windows vendor ID counts only
    /// with a login, where it applies to one device instead of all devices that share a
    /// certificate.
    pub(super) fn is_initial_contact(&self) -> bool {
        find_notify(self.first(), NotifyType::INITIAL_CONTACT).is_some()
            || self.login.is_some() && says_as_windows(&self.ppk_keys.negotiated.init_request)
    }
}

/// Whether an IKE_SA_INIT request, which AUTH covers, has that vendor ID.
fn says_as_windows(init_request: &[u8]) -> bool {
    let is_it = |p: &Payload| matches!(p, Payload::Vendor(id) if *id == WINDOWS_INITIAL_CONTACT);
    Message::parse(init_request).is_ok_and(|message| message.payloads.iter().any(is_it))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_that_vendor_id_is_an_initial_contact() {
        let message = |id: &[u8]| {
            let header = [43, 0x20, 34, 8, 0, 0, 0, 0, 0, 0, 0, 48];
            [&[1; 8][..], &[0; 8], &header, &[0, 0, 0, 20], id].concat()
        };
        assert!(says_as_windows(&message(&WINDOWS_INITIAL_CONTACT)));
        assert!(!says_as_windows(&message(&[7; 16])) && !says_as_windows(&[]));
    }
}
