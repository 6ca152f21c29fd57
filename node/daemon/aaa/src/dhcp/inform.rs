//! DHCPINFORM and its DHCPACK (RFC 2131 §3.4, §4.3.5), as whole IPv4 packets.

use evergate_model::rights::DHCP_SERVER_PORT;
use ipnet::Ipv4Net;
use std::net::Ipv4Addr;

const CLIENT_PORT: u16 = 68;
const UDP: u8 = 17;
const IP_HEADER: usize = 20;
const UDP_HEADER: usize = 8;

/// The length of a message before its options, which begin with the cookie (RFC 2131 §2, §3).
pub(super) const FIXED: usize = 236;
const COOKIE: [u8; 4] = [99, 130, 83, 99];
/// The shortest message that every client accepts (RFC 1542 §2.1).
pub(super) const SHORTEST: usize = 300;
const BOOT_REQUEST: u8 = 1;
const BOOT_REPLY: u8 = 2;
const ACK: u8 = 5;
const INFORM: u8 = 8;

/// Options (RFC 2132, RFC 3442). The last route option is Microsoft's, with the same format.
const PAD: u8 = 0;
const DNS: u8 = 6;
const DOMAIN: u8 = 15;
const NBNS: u8 = 44;
const MESSAGE_TYPE: u8 = 53;
const SERVER: u8 = 54;
const REQUESTED: u8 = 55;
const ROUTES: u8 = 121;
const MICROSOFT_ROUTES: u8 = 249;
const END: u8 = 255;

evergate_catalog::limits! {
    /// Routes, and servers of one kind, in an answer to DHCPINFORM. With them it still fits the
    /// smallest MTU of the tunnel device.
    const MAX_ROUTES: usize = 64;
}
const MAX_SERVERS: usize = 8;

/// A client's request for its parameters.
#[derive(Debug)]
pub struct Inform<'a> {
    /// The source of the packet, which the tunnel's selectors have checked.
    pub client: Ipv4Addr,
    fixed: &'a [u8],
    /// The options that the client requests.
    requested: &'a [u8],
}

/// The parameters sent to a client.
#[derive(Debug)]
pub struct Parameters {
    /// The address that the answer comes from.
    pub server: Ipv4Addr,
    /// The networks behind the tunnel.
    pub routes: Vec<Ipv4Net>,
    /// The DNS servers.
    pub dns: Vec<Ipv4Addr>,
    /// The NetBIOS name servers.
    pub nbns: Vec<Ipv4Addr>,
    /// The client's domain.
    pub domain: Option<String>,
}

impl<'a> Inform<'a> {
    /// Reads a UDP packet. Returns `None` unless it is a DHCPINFORM about its own source.
    pub fn parse(packet: &'a [u8]) -> Option<Self> {
        let client = Ipv4Addr::from(*packet.get(12..)?.first_chunk::<4>()?);
        let datagram = packet.get(usize::from(packet[0] & 0xf) * 4..)?;
        let (udp, message) = datagram.split_at_checked(UDP_HEADER)?;
        let (fixed, options) = message.split_at_checked(FIXED)?;
        let options = options.strip_prefix(&COOKIE)?;
        let is_inform = udp[2..4] == DHCP_SERVER_PORT.to_be_bytes()
            && fixed[0] == BOOT_REQUEST
            && fixed[12..16] == client.octets()
            && option(options, MESSAGE_TYPE)? == [INFORM];
        is_inform.then(|| Self {
            client,
            fixed,
            requested: option(options, REQUESTED).unwrap_or_default(),
        })
    }

    /// The answer. The kernel completes its IP header.
    pub fn acknowledge(&self, told: &Parameters) -> Vec<u8> {
        let mut message = vec![0; FIXED];
        message[0] = BOOT_REPLY;
        // The hardware type, transaction, flags and both addresses of the client are echoed.
        for field in [1..3, 4..8, 10..16, 28..44] {
            message[field.clone()].copy_from_slice(&self.fixed[field]);
        }
        message.extend(COOKIE);
        let servers = |all: &[Ipv4Addr]| -> Vec<u8> {
            all.iter()
                .take(MAX_SERVERS)
                .flat_map(Ipv4Addr::octets)
                .collect()
        };
        let routes = classless(&told.routes, self.client);
        let mut options = vec![
            (MESSAGE_TYPE, vec![ACK]),
            (SERVER, told.server.octets().into()),
            (DNS, servers(&told.dns)),
            (DOMAIN, told.domain.clone().unwrap_or_default().into()),
            (NBNS, servers(&told.nbns)),
        ];
        // A long route list fits only once: in the standard option, if the client supports it.
        let codes: &[u8] = match (
            routes.len() > usize::from(u8::MAX),
            self.requested.contains(&ROUTES),
        ) {
            (false, _) => &[ROUTES, MICROSOFT_ROUTES],
            (true, true) => &[ROUTES],
            (true, false) => &[MICROSOFT_ROUTES],
        };
        options.extend(codes.iter().map(|code| (*code, routes.clone())));
        options.retain(|(_, value)| !value.is_empty());
        for (code, value) in options {
            // A long value goes on in further options (RFC 3396).
            for part in value.chunks(u8::MAX.into()) {
                message.extend([code, part.len().try_into().unwrap_or(u8::MAX)]);
                message.extend(part);
            }
        }
        message.push(END);
        message.resize(message.len().max(SHORTEST), PAD);
        packet(told.server, self.client, &message)
    }
}

/// The value of an option.
pub(super) fn option(mut options: &[u8], wanted: u8) -> Option<&[u8]> {
    loop {
        options = match options {
            [] | [END, ..] | [_] => return None,
            [PAD, rest @ ..] => rest,
            [code, len, rest @ ..] => match rest.split_at_checked((*len).into())? {
                (value, _) if *code == wanted => return Some(value),
                (_, rest) => rest,
            },
        };
    }
}

/// Routes in the format of RFC 3442. Their router is the client itself, so they are on its link.
fn classless(routes: &[Ipv4Net], router: Ipv4Addr) -> Vec<u8> {
    // Two /1 routes take precedence over the client's default route, whatever its metric.
    let parts = |net: &Ipv4Net| net.subnets(net.prefix_len().max(1)).into_iter().flatten();
    let mut value = Vec::new();
    for net in routes.iter().flat_map(parts).take(MAX_ROUTES) {
        let significant = usize::from(net.prefix_len().div_ceil(8));
        value.push(net.prefix_len());
        value.extend(&net.network().octets()[..significant]);
        value.extend(router.octets());
    }
    value
}

/// A UDP packet from server to client. It has no UDP checksum, since ESP protects the whole path.
fn packet(from: Ipv4Addr, to: Ipv4Addr, message: &[u8]) -> Vec<u8> {
    let len = u16::try_from(UDP_HEADER + message.len()).unwrap_or(u16::MAX);
    let mut packet = Vec::with_capacity(IP_HEADER + usize::from(len));
    packet.extend([0x45, 0, 0, 0, 0, 0, 0, 0, 64, UDP, 0, 0]);
    packet.extend([from.octets(), to.octets()].concat());
    packet.extend(
        [DHCP_SERVER_PORT, CLIENT_PORT, len, 0]
            .map(u16::to_be_bytes)
            .concat(),
    );
    packet.extend(message);
    packet
}

#[cfg(test)]
mod tests {
    use super::*;

    const CLIENT: Ipv4Addr = Ipv4Addr::new(10, 9, 0, 1);
    const OPTIONS: usize = IP_HEADER + UDP_HEADER + FIXED + COOKIE.len();

    fn request(options: &[u8]) -> Vec<u8> {
        let mut message = vec![0; FIXED];
        message[0] = BOOT_REQUEST;
        message[12..16].copy_from_slice(&CLIENT.octets());
        let mut all = packet(
            CLIENT,
            Ipv4Addr::BROADCAST,
            &[&message[..], &COOKIE[..], options].concat(),
        );
        all[IP_HEADER..IP_HEADER + 4].rotate_left(2);
        all
    }

    #[test]
    fn only_a_whole_inform_about_its_sender_is_understood() {
        let inform = request(&[PAD, MESSAGE_TYPE, 1, INFORM]);
        assert_eq!(Inform::parse(&inform).unwrap().client, CLIENT);
        assert!((0..inform.len()).all(|len| Inform::parse(&inform[..len]).is_none()));
        assert!(Inform::parse(&request(&[MESSAGE_TYPE, 1, 1])).is_none());
        assert!(Inform::parse(&request(&[END, MESSAGE_TYPE, 1, INFORM])).is_none());
        let mut about_another = inform;
        about_another[15] = 2;
        assert!(Inform::parse(&about_another).is_none());
    }

    #[test]
    fn everything_is_routed_in_halves_and_the_longest_answer_fits_the_tunnel() {
        let inform = request(&[
            MESSAGE_TYPE,
            1,
            INFORM,
            REQUESTED,
            2,
            MICROSOFT_ROUTES,
            ROUTES,
        ]);
        let inform = Inform::parse(&inform).unwrap();
        let mut told = Parameters {
            server: Ipv4Addr::new(10, 1, 0, 1),
            routes: vec![Ipv4Net::default()],
            dns: vec![CLIENT; 99],
            nbns: vec![CLIENT; 99],
            domain: Some("x".repeat(253)),
        };
        let halves = [1, 0, 10, 9, 0, 1, 1, 128, 10, 9, 0, 1];
        let answer = inform.acknowledge(&told);
        assert_eq!(option(&answer[OPTIONS..], ROUTES), Some(&halves[..]));
        told.routes = (0..200)
            .map(|n| Ipv4Addr::new(10, 2, n, 1).into())
            .collect();
        assert!((1100..=1280).contains(&inform.acknowledge(&told).len()));
    }
}
