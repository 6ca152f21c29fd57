//! Fuzzes the answers of DHCP servers, which anybody on the servers' network can forge.

use crate::allocations::within;
use evergate_aaa::dhcp::DhcpAnswer;
use std::net::Ipv4Addr;

/// The address that was asked for, and the server that has leased it.
const LEASED: Ipv4Addr = Ipv4Addr::new(10, 1, 0, 77);
const SERVER: Ipv4Addr = Ipv4Addr::new(10, 1, 0, 2);

/// Reads the input as the answer in the transaction that the input itself names.
///
/// # Panics
/// If the answer counts for another transaction or address, or a lease is renewed too late.
pub fn dhcp(input: &[u8]) {
    let Some(xid) = input.get(4..).and_then(<[u8]>::first_chunk) else {
        return;
    };
    let xid = u32::from_be_bytes(*xid);
    assert!(DhcpAnswer::read(input, !xid).is_none());
    let Some(answer) = within(64 << 10, || DhcpAnswer::read(input, xid)) else {
        return;
    };
    let verdict = answer.verdict(LEASED, SERVER);
    assert!(verdict.is_none() || answer.offer().is_none(), "two types");
    if let Some(Ok(grant)) = verdict {
        assert_eq!(input[16..20], LEASED.octets(), "another address");
        assert!(grant.renewal <= grant.lifetime / 2 && grant.dns.len() <= 8);
    }
}

/// A DHCPOFFER, a DHCPACK and a DHCPNAK.
pub(crate) fn seeds() -> [Vec<u8>; 3] {
    [2, 5, 6].map(|kind| {
        let mut bytes = vec![0; 236];
        bytes[0] = 2;
        bytes[16..20].copy_from_slice(&LEASED.octets());
        bytes.extend([99, 130, 83, 99, 53, 1, kind, 54, 4]);
        bytes.extend(SERVER.octets());
        bytes.extend([51, 4, 0, 0, 0, 120, 58, 4, 0, 0, 0, 50]);
        bytes.extend([6, 4, 10, 1, 0, 53, 56, 2, b'n', b'o', 255]);
        bytes
    })
}
