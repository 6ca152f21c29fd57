//! Protocol numbers and receive filters of the packet sockets that carry plain ESP.

use evergate_esp::protocol;
use socket2::SockFilter;

/// The Ethernet type of an IP version.
pub(crate) fn ethertype(ipv4: bool) -> u16 {
    if ipv4 { 0x0800 } else { 0x86dd }
}

/// Builds the packet socket's filter, which passes packets for this host that the outer header
/// parser accepts.
pub(crate) fn filter(ipv4: bool) -> Vec<SockFilter> {
    let op = |code: u32, yes, no, k| SockFilter::new(u16::try_from(code).unwrap_or(0), yes, no, k);
    let network = |at: u32| libc::SKF_NET_OFF.cast_unsigned() + at;
    let byte = |at| op(libc::BPF_LD | libc::BPF_B | libc::BPF_ABS, 0, 0, at);
    // Rejects the packet unless the value matches.
    let is = |value| {
        [
            op(libc::BPF_JMP | libc::BPF_JEQ | libc::BPF_K, 1, 0, value),
            op(libc::BPF_RET | libc::BPF_K, 0, 0, 0),
        ]
    };
    let kind = (libc::SKF_AD_OFF + libc::SKF_AD_PKTTYPE).cast_unsigned();
    let mut program = vec![byte(kind)];
    program.extend(is(u32::from(libc::PACKET_HOST)));
    let esp = u32::from(protocol::ESP);
    if ipv4 {
        program.push(byte(network(0)));
        program.extend(is(0x45));
        program.push(byte(network(9)));
        program.extend(is(esp));
        program.push(op(
            libc::BPF_LD | libc::BPF_H | libc::BPF_ABS,
            0,
            0,
            network(6),
        ));
        program.push(op(
            libc::BPF_ALU | libc::BPF_AND | libc::BPF_K,
            0,
            0,
            0x3fff,
        ));
        program.extend(is(0));
    } else {
        program.push(byte(network(6)));
        program.extend(is(esp));
    }
    program.push(op(libc::BPF_RET | libc::BPF_K, 0, 0, u32::MAX));
    program
}
