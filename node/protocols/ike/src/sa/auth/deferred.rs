//! The payloads of a first IKE_AUTH request that wait in the record for the last exchange.

use crate::{
    sa::context::Refused,
    wire::{Payload, emit_chain},
};

evergate_catalog::limits! {
    /// Proposals, selectors, attributes and notifies that wait for the end of a login or of further
    /// rounds, in bytes. They are replicated; real clients send less than 1,000 bytes, and this
    /// leaves room for 200 IPv4 selectors.
    const MAX_DEFERRED: usize = 4096;
}

/// Bytes of CERTREQ payloads that are kept besides: about as many CAs as are read.
const MAX_REQUESTS: usize = 5120;

/// Longest data of a notify that is kept. That of SUPPORTED_AUTH_METHODS is the longest in use.
const MAX_NOTIFY_DATA: usize = 1024;

/// Bytes of a CERTREQ payload before its data.
const REQUEST_HEADER: usize = 5;

/// Encodes the payloads that are used later, as the first type and the chain. Requests for
/// certificates matter only if we authenticate again.
pub(super) fn encode(payloads: &[Payload], ours_follow: bool) -> Result<(u8, Vec<u8>), Refused> {
    let is_used = |payload: &&Payload| match payload {
        Payload::Sa(_) | Payload::Cp(_) => true,
        Payload::TsI(_) | Payload::TsR(_) | Payload::LabeledTs(_) => true,
        Payload::Notify(n) => n.kind.is_known() && n.data.len() <= MAX_NOTIFY_DATA,
        _ => false,
    };
    let mut kept: Vec<Payload> = payloads.iter().filter(is_used).cloned().collect();
    if emit_chain(&kept).1.len() > MAX_DEFERRED {
        return Err(Refused::syntax(
            "more than 4096 bytes of proposals, selectors, attributes and notifies before the last round",
        ));
    }
    let mut room = if ours_follow { MAX_REQUESTS } else { 0 };
    for payload in payloads {
        if let Payload::CertReq { encoding, data } = payload
            && let Some(left) = room.checked_sub(REQUEST_HEADER)
        {
            let encoding = *encoding;
            let data = data[..data.len().min(left)].to_vec();
            room = left - data.len();
            kept.push(Payload::CertReq { encoding, data });
        }
    }
    let (kind, chain) = emit_chain(&kept);
    Ok((kind.0, chain))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{sa::context::notify, wire::NotifyType};

    #[test]
    fn only_what_is_used_later_is_kept_and_only_a_little() {
        let padded = |kind, len| notify(kind, vec![0; len]);
        let contact = padded(NotifyType::INITIAL_CONTACT, 0);
        let request = Payload::CertReq {
            encoding: 4,
            data: vec![0; 9000],
        };
        let all = [
            padded(NotifyType(40_000), 100),
            padded(NotifyType::MOBIKE_SUPPORTED, 30_000),
            Payload::Vendor(vec![0; 100]),
            contact.clone(),
            request.clone(),
            request,
        ];
        let little = emit_chain(&[contact]).1;
        assert_eq!(encode(&all, false).unwrap().1, little);
        let with_requests = encode(&all, true).unwrap().1;
        assert_eq!(with_requests.len(), little.len() + MAX_REQUESTS);
        let many = vec![padded(NotifyType::MOBIKE_SUPPORTED, 1000); 5];
        assert!(encode(&many, false).is_err());
    }
}
