//! Advice for operators on failures of Windows clients.

use super::{Failure, Mismatch};
use crate::wire::{Notify, NotifyType, Payload, TransformType};

/// The private error type in which Windows sends a Win32 error code.
const STATUS: NotifyType = NotifyType(12345);

/// The only key exchange that Windows offers unless it is configured.
const MODP_1024: u16 = 2;

impl Failure {
    /// The failure that a peer's error notify reports.
    pub(super) fn refusal(error: &Notify) -> Self {
        match (error.kind, <[u8; 4]>::try_from(&error.data[..])) {
            (STATUS, Ok(code)) => Self::Windows(u32::from_be_bytes(code)),
            (kind, _) => Self::PeerRefused(kind),
        }
    }
}

/// The error that a Windows client reports in a request of its own.
pub(super) fn reported(payloads: &[Payload]) -> Option<Failure> {
    payloads.iter().find_map(|payload| match payload {
        Payload::Notify(notify) if notify.kind == STATUS => Some(Failure::refusal(notify)),
        _ => None,
    })
}

/// Returns advice for a failure that is typical of Windows.
pub(super) fn advice(failure: &Failure) -> Option<&'static str> {
    Some(match failure {
        Failure::NoIkeProposal(mismatch) if has_only_modp_1024(mismatch) => {
            "modp1024 is too weak; on Windows, set the DWORD NegotiateDH2048_AES256 of the registry \
             key RasMan/Parameters to 2, or run Set-VpnConnectionIPsecConfiguration as the script \
             of `ctl profile --format windows` does"
        }
        Failure::Windows(13801) => {
            "Windows rejects our certificate: it needs a trusted issuer, serverAuth, and the \
             server's name or address as a DNS name"
        }
        Failure::Windows(13806) => "install a machine certificate on the client",
        Failure::Windows(13816) => "make the client's PfsGroup the key exchange of esp_proposals",
        Failure::Windows(13863) => "none needed: behind a NAT, Windows rekeys only by itself",
        Failure::Windows(13868) => "compare our proposals with the client's IPsec configuration",
        Failure::Windows(_) => "run `net helpmsg` with this code on Windows",
        _ => return None,
    })
}

fn has_only_modp_1024(mismatch: &Mismatch) -> bool {
    let Mismatch::FirstOffer(offer) = mismatch else {
        return false;
    };
    let transforms = offer.iter().flat_map(|proposal| &proposal.transforms);
    let groups = transforms.filter(|t| t.kind == TransformType::KE);
    let mut groups = groups.map(|t| t.id).peekable();
    groups.peek().is_some() && groups.all(|id| id == MODP_1024)
}
