//! What DHCP servers answer to the relay agent.

use super::inform::{FIXED, option};
use dhcproto::{
    Decodable,
    v4::{DhcpOption, Message, MessageType, Opcode, OptionCode},
};
use evergate_gateway::dhcp::query::{DhcpError, DhcpGrant};
use std::{net::Ipv4Addr, time::Duration};

evergate_catalog::limits! {
    /// DNS servers of a DHCP lease. They are replicated.
    const MAX_DNS: usize = 8;
}

/// The options of an answer that are read: the wanted ones, the type, the server and its message.
pub(super) const READ: [u8; 6] = [6, 51, 58, 53, 54, 56];

/// An answer of a server (RFC 2131 §4.3).
#[derive(Debug)]
pub struct DhcpAnswer(Message);

impl DhcpAnswer {
    /// Decodes an answer in this transaction. The library drops all options behind one that it
    /// cannot decode, so it is given only the options that are needed.
    pub fn read(bytes: &[u8], xid: u32) -> Option<Self> {
        let (fixed, options) = bytes.split_at_checked(FIXED + 4)?;
        if fixed[4..8] != xid.to_be_bytes() {
            return None;
        }
        let mut plain = fixed.to_vec();
        for (code, value) in READ
            .iter()
            .filter_map(|code| Some((*code, option(options, *code)?)))
        {
            plain.extend([code, value.len().try_into().ok()?]);
            plain.extend(value);
        }
        plain.push(u8::MAX);
        let message = Message::from_bytes(&plain).ok()?;
        (message.opcode() == Opcode::BootReply).then_some(Self(message))
    }

    /// The offered address and the server, if this is a DHCPOFFER.
    pub fn offer(&self) -> Option<(Ipv4Addr, Ipv4Addr)> {
        let is_offer = self.0.opts().msg_type() == Some(MessageType::Offer);
        is_offer.then_some((self.0.yiaddr(), self.server()?))
    }

    fn server(&self) -> Option<Ipv4Addr> {
        match self.0.opts().get(OptionCode::ServerIdentifier)? {
            DhcpOption::ServerIdentifier(server) => Some(*server),
            _ => None,
        }
    }

    /// The meaning of an answer to a DHCPREQUEST. Any server may extend a lease, as the failover
    /// partner of a failed server does, but only the server that has leased the address may refuse.
    pub fn verdict(
        &self,
        address: Ipv4Addr,
        asked: Ipv4Addr,
    ) -> Option<Result<DhcpGrant, DhcpError>> {
        let server = self.server()?;
        let mut dns = Vec::new();
        let mut text = "";
        let mut lifetime = None;
        let mut renewal = None;
        for (_, option) in self.0.opts().iter() {
            match option {
                DhcpOption::DomainNameServer(all) => dns.extend(all.iter().take(MAX_DNS)),
                DhcpOption::AddressLeaseTime(s) => {
                    lifetime = Some(Duration::from_secs((*s).into()))
                }
                DhcpOption::Renewal(s) => renewal = Some(Duration::from_secs((*s).into())),
                DhcpOption::Message(message) => text = message,
                _ => {}
            }
        }
        match self.0.opts().msg_type()? {
            MessageType::Nak if server == asked => Some(Err(DhcpError::Refused(text.to_owned()))),
            MessageType::Ack if self.0.yiaddr() == address => {
                let lifetime = lifetime?;
                Some(Ok(DhcpGrant {
                    address,
                    server,
                    dns,
                    renewal: renewal.unwrap_or(lifetime).min(lifetime / 2),
                    lifetime,
                }))
            }
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEASED: Ipv4Addr = Ipv4Addr::new(10, 1, 0, 77);
    const SERVER: Ipv4Addr = Ipv4Addr::new(10, 1, 0, 2);

    /// An answer of this type from the server, with a domain name that is not UTF-8 in front.
    fn answer(kind: u8) -> Vec<u8> {
        let mut bytes = vec![0; FIXED];
        (bytes[0], bytes[7]) = (2, 9);
        bytes[16..20].copy_from_slice(&LEASED.octets());
        bytes.extend([
            99, 130, 83, 99, 15, 1, 0xfc, 53, 1, kind, 54, 4, 10, 1, 0, 2,
        ]);
        bytes.extend([51, 4, 0, 0, 0, 120, 6, 4, 10, 1, 0, 53, 255]);
        bytes
    }

    #[test]
    fn only_answers_about_this_lease_count() {
        let ack = DhcpAnswer::read(&answer(5), 9).unwrap();
        let grant = ack.verdict(LEASED, LEASED).unwrap().unwrap();
        assert_eq!(
            (grant.server, grant.renewal.as_secs(), grant.dns.len()),
            (SERVER, 60, 1)
        );
        assert!(ack.verdict(SERVER, SERVER).is_none(), "another address");
        assert!(
            DhcpAnswer::read(&answer(5), 8).is_none(),
            "another transaction"
        );
        let nak = DhcpAnswer::read(&answer(6), 9).unwrap();
        assert!(nak.verdict(LEASED, SERVER).unwrap().is_err());
        assert!(nak.verdict(LEASED, LEASED).is_none(), "another server");
    }
}
