//! Wrapped ESP (RFC 5840): a header before an ESP packet that tells devices on the path whether the
//! payload is encrypted, and where it lies if it is not.
//!
//! The integrity check does not cover the wrapper. The wrapper is a function of the SA and of bytes
//! that are covered, so [`is_right`] rejects a modified wrapper before the packet is opened.

use crate::{Cipher, ESP_HEADER_LEN, mtu::OuterFamily};

/// The length of the longest wrapper that [`wrap`] writes, in bytes.
pub const MAX_LEN: usize = 8;

/// Takes the place of the SPI in UDP (RFC 5840 §2.1).
const PROTOCOL_IDENTIFIER: [u8; 4] = [0, 0, 0, 2];
/// Next Header, HdrLen, TrailerLen and Flags.
const HEADER_LEN: usize = 4;
const PADDING_LEN: usize = 4;

const ENCRYPTED: u8 = 0x20;
const PADDED: u8 = 0x10;
const RESERVED: u8 = 0x0f;

/// The protocol that carries a WESP packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Carrier {
    /// IP protocol 141.
    Ip(OuterFamily),
    /// UDP, with the Protocol Identifier. TCP (RFC 9329) carries the same bytes.
    Udp(OuterFamily),
}

impl Carrier {
    /// Length of the wrapper that we send, in bytes.
    pub fn wrapper_len(self) -> usize {
        self.identifier().len() + header_len(self.needs_padding())
    }

    fn identifier(self) -> &'static [u8] {
        match self {
            Self::Ip(_) => &[],
            Self::Udp(_) => &PROTOCOL_IDENTIFIER,
        }
    }

    fn needs_padding(self) -> bool {
        self == Self::Ip(OuterFamily::V6)
    }

    /// Padding is forbidden with IPv4 and required directly behind IPv6. In UDP over IPv6 it is
    /// merely needless (RFC 5840 §2).
    fn allows(self, padded: bool) -> bool {
        padded == self.needs_padding() || self == Self::Udp(OuterFamily::V6)
    }
}

/// Whether a datagram at port 4500 is WESP.
#[inline]
pub fn is_in(datagram: &[u8]) -> bool {
    datagram.first_chunk() == Some(&PROTOCOL_IDENTIFIER)
}

/// The length of a received packet's wrapper, or `None` if the packet is too short to tell.
pub fn wrapper_len(carrier: Carrier, packet: &[u8]) -> Option<usize> {
    let before = carrier.identifier().len();
    let &[.., flags] = packet.get(before..)?.first_chunk::<HEADER_LEN>()?;
    Some(before + header_len(flags & PADDED != 0))
}

/// Writes the wrapper before a sealed ESP packet. `packet` consists of room for the wrapper,
/// followed by the ESP packet.
///
/// # Panics
/// If `packet` is shorter than [`Carrier::wrapper_len`].
pub fn wrap(carrier: Carrier, cipher: Cipher, packet: &mut [u8]) {
    let (wrapper, esp) = packet.split_at_mut(carrier.wrapper_len());
    let (identifier, rest) = wrapper.split_at_mut(carrier.identifier().len());
    identifier.copy_from_slice(carrier.identifier());
    let (fields, padding) = rest.split_at_mut(HEADER_LEN);
    let header = header(cipher, carrier.needs_padding(), esp);
    fields.copy_from_slice(&header.unwrap_or_default());
    padding.fill(0);
}

/// Whether the wrapper of a received packet matches its SA and the ESP packet inside (RFC 5840 §2).
/// Reserved bits and the bytes of the padding are ignored.
pub fn is_right(carrier: Carrier, cipher: Cipher, packet: &[u8]) -> bool {
    let check = || {
        let rest = packet.strip_prefix(carrier.identifier())?;
        let mut received = *rest.first_chunk::<HEADER_LEN>()?;
        received[3] &= !RESERVED;
        let padded = received[3] & PADDED != 0;
        let expected = header(cipher, padded, rest.get(header_len(padded)..)?)?;
        Some(carrier.allows(padded) && received == expected)
    };
    check().unwrap_or(false)
}

fn header_len(padded: bool) -> usize {
    HEADER_LEN + if padded { PADDING_LEN } else { 0 }
}

/// The header of version 0 for an ESP packet, or `None` if that has no room for its trailer.
fn header(cipher: Cipher, padded: bool, esp: &[u8]) -> Option<[u8; HEADER_LEN]> {
    let flags = if padded { PADDED } else { 0 };
    if cipher.encryption.encrypts() {
        return Some([0, 0, 0, flags | ENCRYPTED]);
    }
    let next_header = esp[esp.len().checked_sub(cipher.icv_len() + 1)?];
    let payload_at = u8::try_from(header_len(padded) + ESP_HEADER_LEN + cipher.iv_len()).ok()?;
    let icv_len = u8::try_from(cipher.icv_len()).ok()?;
    Some([next_header, payload_at, icv_len, flags])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Encryption;
    use Carrier::{Ip, Udp};
    use OuterFamily::{V4, V6};

    fn gmac() -> Cipher {
        Encryption::AesGmac { key_bits: 128 }.into()
    }

    fn gcm() -> Cipher {
        Encryption::AesGcm16 { key_bits: 128 }.into()
    }

    /// Header and IV, a payload of two bytes, Pad Length, Next Header 41, and the ICV.
    fn esp() -> Vec<u8> {
        [&[0xaa; 16][..], &[7, 7, 0, 41], &[0xbb; 16]].concat()
    }

    fn wrapped(carrier: Carrier, cipher: Cipher) -> Vec<u8> {
        let mut packet = [vec![0xee; carrier.wrapper_len()], esp()].concat();
        wrap(carrier, cipher, &mut packet);
        packet
    }

    #[test]
    fn wrappers_are_as_in_the_figures() {
        let all: [(_, _, &[u8]); 7] = [
            (Ip(V4), gmac(), &[41, 20, 16, 0]),
            (Ip(V6), gmac(), &[41, 24, 16, 0x10, 0, 0, 0, 0]),
            (Udp(V4), gmac(), &[0, 0, 0, 2, 41, 20, 16, 0]),
            (Udp(V6), gmac(), &[0, 0, 0, 2, 41, 20, 16, 0]),
            (Ip(V4), gcm(), &[0, 0, 0, 0x20]),
            (Ip(V6), gcm(), &[0, 0, 0, 0x30, 0, 0, 0, 0]),
            (Udp(V6), gcm(), &[0, 0, 0, 2, 0, 0, 0, 0x20]),
        ];
        for (carrier, cipher, wrapper) in all {
            let packet = wrapped(carrier, cipher);
            assert_eq!(packet, [wrapper, &esp()].concat(), "{carrier:?}");
            assert_eq!(wrapper_len(carrier, &packet), Some(wrapper.len()));
            assert_eq!(is_in(&packet), matches!(carrier, Udp(_)));
            assert!(is_right(carrier, cipher, &packet) && wrapper.len() <= MAX_LEN);
        }
    }

    #[test]
    fn only_reserved_bits_may_change() {
        for carrier in [Ip(V4), Ip(V6), Udp(V4)] {
            for cipher in [gmac(), gcm()] {
                let flags = carrier.identifier().len() + 3;
                for (at, bit) in (0..=flags).flat_map(|at| (0..8).map(move |bit| (at, bit))) {
                    let mut packet = wrapped(carrier, cipher);
                    packet[at] ^= 1 << bit;
                    let is_reserved = at == flags && bit < 4;
                    let accepted = is_right(carrier, cipher, &packet);
                    assert_eq!(accepted, is_reserved, "{carrier:?}: bit {bit} of {at}");
                }
            }
        }
    }

    #[test]
    fn padding_is_a_choice_only_in_udp_over_ipv6() {
        let padded = wrapped(Ip(V6), gmac());
        let in_udp = [&PROTOCOL_IDENTIFIER[..], &padded].concat();
        assert_eq!(wrapper_len(Udp(V6), &in_udp), Some(12));
        assert!(is_right(Udp(V6), gmac(), &in_udp));
        assert!(!is_right(Udp(V4), gmac(), &in_udp));
        assert!(!is_right(Ip(V4), gmac(), &padded));
        assert!(!is_right(Ip(V6), gmac(), &wrapped(Ip(V4), gmac())));
    }

    #[test]
    fn a_packet_that_is_cut_short_is_refused() {
        for carrier in [Ip(V4), Ip(V6), Udp(V6)] {
            let packet = wrapped(carrier, gmac());
            for len in 0..packet.len() {
                assert!(!is_right(carrier, gmac(), &packet[..len]), "{len}");
            }
            assert_eq!(wrapper_len(carrier, &packet[..3]), None);
        }
    }
}
