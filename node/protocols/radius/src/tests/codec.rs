use super::{attributes, other_secret, secret};
use crate::{Attribute, Attributes, Code, Microsoft, Packet, PacketError, mppe, packet::md5};
use proptest::{collection::vec, prelude::*, sample::select};

fn packet(hex: &str) -> Packet {
    let pairs = (0..hex.len()).step_by(2);
    let bytes = pairs.map(|at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap());
    Packet::parse(&bytes.collect::<Vec<_>>()).unwrap()
}

/// A response as a server makes it that knows no Message-Authenticator.
pub(super) fn unsigned(request: &Packet, code: Code, attributes: &[u8]) -> Vec<u8> {
    let length = u8::try_from(20 + attributes.len()).unwrap();
    let head = [code as u8, request.id(), 0, length];
    let checksum = md5(&[
        &head,
        request.authenticator(),
        attributes,
        secret().expose(),
    ]);
    [&head, &checksum[..], attributes].concat()
}

#[test]
fn the_examples_of_the_rfcs_are_genuine() {
    let request =
        packet("0cda00268a54f4686fb394c52866e302185d062350125a665e2e1e8411f3e243822097c84fa3");
    let response = packet("02da0014ef0d552a4bf2d693ec2b6fe8b5411d66");
    assert_eq!(response.verify_response(&request, &secret()), Ok(()));
    let forged = response.verify_response(&request, &other_secret());
    assert_eq!(forged, Err(PacketError::Forged));
    // A response of the same code and without attributes is signed over the same bytes.
    let same = request.respond(Code::StatusServer, &Attributes::default(), &secret());
    assert_eq!(same.unwrap().attributes(), request.attributes());
}

#[test]
fn what_grants_or_carries_eap_needs_a_message_authenticator() {
    let request = Packet::request(Code::AccessRequest, 7, &Attributes::default(), &secret());
    let request = request.unwrap();
    let verdict = |code, attributes: &[u8]| {
        let response = Packet::parse(&unsigned(&request, code, attributes)).unwrap();
        response.verify_response(&request, &secret())
    };
    let failure = [79, 6, 4, 1, 0, 4];
    assert_eq!(verdict(Code::AccessAccept, &[]), Err(PacketError::Unsigned));
    let challenge = verdict(Code::AccessChallenge, &[]);
    assert_eq!(challenge, Err(PacketError::Unsigned));
    let reject = verdict(Code::AccessReject, &failure);
    assert_eq!(reject, Err(PacketError::Unsigned));
    assert_eq!(verdict(Code::AccessReject, &[]), Ok(()));
    let wrong = [&[80, 18][..], &[1; 16]].concat();
    assert_eq!(
        verdict(Code::AccessAccept, &wrong),
        Err(PacketError::Forged)
    );
    assert_eq!(verdict(Code::CoaAck, &[]), Err(PacketError::Code(44)));
}

#[test]
fn an_accounting_request_has_a_checksum_and_no_message_authenticator() {
    let mut all = Attributes::default();
    all.push_integer(Attribute::ACCT_STATUS_TYPE, 1);
    let request = Packet::request(Code::AccountingRequest, 7, &all, &secret()).unwrap();
    assert_eq!(*request.attributes(), all);
    assert_eq!(request.verify_request(&secret()), Ok(()));
    let forged = request.verify_request(&other_secret());
    assert_eq!(forged, Err(PacketError::Forged));
}

#[test]
fn a_packet_has_at_most_4096_bytes() {
    let request = |length| {
        let mut all = Attributes::default();
        all.push_eap(&vec![1; length]);
        Packet::request(Code::AccessRequest, 0, &all, &secret()).map(|p| p.to_bytes().len())
    };
    assert_eq!(request(4026), Ok(4096));
    assert_eq!(request(4027), Err(PacketError::TooLong));
}

/// A Vendor-Specific value with a key of 16 equal bytes (RFC 2548 §2.4.2).
fn mppe_key(which: Microsoft, byte: u8, request: &[u8; 16]) -> Vec<u8> {
    let salt = [0x80, byte];
    let plain = [&[16][..], &[byte; 16], &[0; 15]].concat();
    let mut value = [&[0, 0, 1, 55, which as u8, 36][..], &salt].concat();
    let mut pad = md5(&[secret().expose(), request, &salt]);
    for block in plain.chunks(16) {
        let encrypted: Vec<u8> = block.iter().zip(pad).map(|(a, b)| a ^ b).collect();
        pad = md5(&[secret().expose(), &encrypted]);
        value.extend(encrypted);
    }
    value
}

#[test]
fn mppe_keys_are_found_by_type_and_padded() {
    let request = [9; 16];
    let recv = mppe_key(Microsoft::MppeRecvKey, 1, &request);
    let send = mppe_key(Microsoft::MppeSendKey, 2, &request);
    let msk = |values: &[&[u8]]| {
        let all = values.iter().map(|v| (Attribute::VENDOR_SPECIFIC, *v));
        let msk = mppe::msk(&attributes(&all.collect::<Vec<_>>()), &request, &secret());
        msk.map(|msk| msk.expose().to_vec())
    };
    let expected = Some([[1; 16], [2; 16], [0; 16], [0; 16]].concat());
    assert_eq!(msk(&[&recv, &send]), expected);
    assert_eq!(msk(&[&send, &recv]), expected);
    assert_eq!(msk(&[&[&send[..], &recv[4..]].concat()]), expected);
    assert_eq!(msk(&[&recv]), None);
}

fn any_attributes() -> impl Strategy<Value = Attributes> {
    let kind = any::<u8>().prop_filter("it is added", |kind| *kind != 80);
    let one = (kind.prop_map(Attribute), vec(any::<u8>(), 0..=253));
    vec(one, 0..6).prop_map(Attributes)
}

proptest! {
    #[test]
    fn what_is_written_is_read(
        code in select(&Code::ALL[..]),
        id: u8,
        all in any_attributes(),
        padding in vec(any::<u8>(), 0..4),
    ) {
        let packet = Packet::request(code, id, &all, &secret()).unwrap();
        let first = packet.attributes().iter().next().map(|(kind, _)| kind);
        if code != Code::AccountingRequest {
            prop_assert_eq!(first, Some(Attribute::MESSAGE_AUTHENTICATOR));
        }
        prop_assert_eq!(Packet::parse(&[packet.to_bytes(), padding].concat()), Ok(packet));
    }

    #[test]
    fn no_bit_can_be_changed(all in any_attributes(), at: prop::sample::Index, bit in 0..8u8) {
        let changed = |packet: &Packet| {
            let mut bytes = packet.to_bytes();
            *at.get_mut(&mut bytes) ^= 1 << bit;
            Packet::parse(&bytes)
        };
        let request = Packet::request(Code::CoaRequest, 1, &all, &secret()).unwrap();
        let response = request.respond(Code::CoaAck, &all, &secret()).unwrap();
        prop_assert_eq!(request.verify_request(&secret()), Ok(()));
        prop_assert_eq!(response.verify_response(&request, &secret()), Ok(()));
        prop_assert!(changed(&request).and_then(|p| p.verify_request(&secret())).is_err());
        let believed = changed(&response).and_then(|p| p.verify_response(&request, &secret()));
        prop_assert!(believed.is_err());
    }

    /// Small numbers make lengths that often add up.
    #[test]
    fn any_bytes_are_refused_or_written_again(
        code in 0..48u8,
        length in 16..40u8,
        rest in vec(prop_oneof![0..6u8, any::<u8>()], 0..40),
    ) {
        let bytes = [&[code, 0, 0, length][..], &rest].concat();
        if let Ok(packet) = Packet::parse(&bytes) {
            prop_assert_eq!(&packet.to_bytes()[..], &bytes[..usize::from(length)]);
            prop_assert!(packet.verify_request(&secret()).is_err());
        }
    }

    #[test]
    fn any_values_are_interpreted_without_a_panic(
        all in any_attributes(),
        key in vec(any::<u8>(), 0..60),
    ) {
        let mut all = all;
        for which in [16, 17] {
            let head = [0, 0, 1, 55, which, u8::try_from(key.len() + 2).unwrap()];
            all.push(Attribute::VENDOR_SPECIFIC, [&head[..], &key].concat());
        }
        let msk = mppe::msk(&all, &[0; 16], &secret());
        prop_assert!(msk.is_none_or(|msk| msk.len() >= 64));
        let packet = Packet::request(Code::CoaRequest, 1, &all, &secret()).unwrap();
        prop_assert!(crate::dynamic::Request::read(&packet).is_err());
    }

    #[test]
    fn eap_packets_of_any_length_are_put_together_again(eap in vec(any::<u8>(), 0..1000)) {
        let mut all = Attributes::default();
        all.push_eap(&eap);
        let bytes = Packet::request(Code::AccessRequest, 1, &all, &secret()).unwrap().to_bytes();
        prop_assert_eq!(Packet::parse(&bytes).unwrap().attributes().eap(), eap);
    }
}
