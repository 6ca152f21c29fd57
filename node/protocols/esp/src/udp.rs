//! Classification of datagrams on port 4500 (RFC 3948 §2).

/// The content of a datagram at port 4500.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NatDatagram<'a> {
    /// A NAT keepalive: one byte 0xff.
    Keepalive,
    /// An IKE message, without the non-ESP marker.
    Ike(&'a [u8]),
    /// An ESP packet, which may be [wrapped](crate::wesp::is_in).
    Esp(&'a [u8]),
    /// Unrecognised content.
    Unknown,
}

/// Classifies a datagram received on port 4500.
pub fn classify(datagram: &[u8]) -> NatDatagram<'_> {
    match datagram {
        [0xff] => NatDatagram::Keepalive,
        [0, 0, 0, 0, message @ ..] => NatDatagram::Ike(message),
        esp if esp.len() > 8 => NatDatagram::Esp(esp),
        _ => NatDatagram::Unknown,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn datagrams_are_told_apart() {
        assert_eq!(classify(&[0xff]), NatDatagram::Keepalive);
        assert_eq!(classify(&[0, 0, 0, 0, 7, 8]), NatDatagram::Ike(&[7, 8]));
        let esp = [0, 0, 1, 0, 0, 0, 0, 1, 9];
        assert_eq!(classify(&esp), NatDatagram::Esp(&esp));
        for unknown in [&[][..], &[0], &[0xff, 0xff], &esp[..8]] {
            assert_eq!(classify(unknown), NatDatagram::Unknown);
        }
    }
}
