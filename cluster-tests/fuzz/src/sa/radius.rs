//! A RADIUS server that begins any method that it is asked for, and accepts nobody.

use evergate_eap::{EapType, Packet};
use evergate_ike::eap::{RelayAnswer, RelayRequest};
use evergate_model::Secret;

/// The method with which FreeRADIUS begins.
const MD5: EapType = EapType(4);

/// Answers each response with a further request, whose data is a challenge of MSCHAPv2.
///
/// # Panics
/// If anything but an EAP response is relayed.
pub(super) fn answer(request: &RelayRequest) -> RelayAnswer {
    let Ok(Packet::Response(id, kind, data)) = Packet::parse(request.packet.expose()) else {
        panic!("the server gets something else than a response");
    };
    let method = match kind {
        EapType::IDENTITY => MD5,
        EapType::NAK => EapType(*data.first().expect("a Nak names a method")),
        same => same,
    };
    let id = id.wrapping_add(1);
    let challenge = [&[1, id, 0, 21, 16][..], &[7; 16]].concat();
    RelayAnswer::Challenge {
        packet: Secret::new(Packet::Request(id, method, &challenge).to_bytes()),
        state: vec![id],
    }
}
