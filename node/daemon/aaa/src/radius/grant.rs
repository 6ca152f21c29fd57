//! The authorization granted by an Access-Accept.

use evergate_ike::{policy::GroupAttribute, record::Entitlements};
use evergate_radius::{Attribute, Attributes, Microsoft};
use std::{
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    time::Duration,
};

evergate_catalog::limits! {
    /// Values of the RADIUS attribute Class that are kept for a session. An accounting record must
    /// fit into a packet.
    pub(super) const MAX_CLASSES: usize = 8;
}

/// An attribute of this type has an invalid value. Ignoring the attribute could lift a limit, so
/// the Accept counts as a Reject (RFC 2865 §5).
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("has a malformed attribute {0}")]
pub(super) struct Malformed(pub(super) u8);

/// Reads an Access-Accept. Attributes that mean nothing here, Framed-MTU among them, are ignored.
pub(super) fn read(
    accept: &Attributes,
    groups: &[GroupAttribute],
) -> Result<Entitlements, Malformed> {
    let mut grant = Entitlements::default();
    let v4 = [Microsoft::PrimaryDnsServer, Microsoft::SecondaryDnsServer].into_iter();
    let v4 = v4.filter_map(|which| ipv4(accept.microsoft(which)?));
    grant.dns.extend(v4.map(IpAddr::from));
    for (attribute, value) in accept.iter() {
        take(&mut grant, attribute, value).ok_or(Malformed(attribute.0))?;
    }
    if !groups.contains(&GroupAttribute::FilterId) {
        grant.groups.clear();
    }
    if groups.contains(&GroupAttribute::Class) {
        // Servers also put values of their own there, which are not text.
        let names = grant.class.iter().filter_map(|v| str::from_utf8(v).ok());
        let names = names.filter(|name| !name.contains(char::is_control));
        grant.groups.extend(names.map(str::to_owned));
    }
    grant.dns.retain(|address| !address.is_unspecified());
    grant.class.truncate(MAX_CLASSES);
    Ok(grant)
}

fn take(grant: &mut Entitlements, attribute: Attribute, value: &[u8]) -> Option<()> {
    let text = || str::from_utf8(value).ok().map(str::to_owned);
    let seconds = || {
        let seconds = u32::from_be_bytes(value.try_into().ok()?);
        Some((seconds > 0).then(|| Duration::from_secs(seconds.into())))
    };
    match attribute {
        Attribute::FILTER_ID => grant.groups.push(text()?),
        Attribute::FRAMED_IP_ADDRESS => {
            // These two values leave the choice to the user or to us (RFC 2865 §5.8).
            let address = ipv4(value)?;
            if !matches!(address.octets(), [255, 255, 255, 254 | 255]) {
                fix_address(grant, address.into());
            }
        }
        Attribute::FRAMED_IPV6_ADDRESS => fix_address(grant, ipv6(value)?.into()),
        Attribute::FRAMED_POOL
        | Attribute::FRAMED_IPV6_POOL
        | Attribute::STATEFUL_IPV6_ADDRESS_POOL => grant.pools.push(text()?),
        Attribute::DNS_SERVER_IPV6_ADDRESS => grant.dns.push(ipv6(value)?.into()),
        Attribute::CLASS => grant.class.push(value.to_vec()),
        Attribute::SESSION_TIMEOUT => grant.session_timeout = seconds()?,
        Attribute::IDLE_TIMEOUT => grant.idle_timeout = seconds()?,
        Attribute::ACCT_INTERIM_INTERVAL => grant.interim_interval = seconds()?,
        _ => {}
    }
    Some(())
}

/// The first address of each family counts.
fn fix_address(grant: &mut Entitlements, address: IpAddr) {
    let mut fixed = grant.addresses.iter();
    if !address.is_unspecified() && fixed.all(|a| a.is_ipv4() != address.is_ipv4()) {
        grant.addresses.push(address);
    }
}

fn ipv4(value: &[u8]) -> Option<Ipv4Addr> {
    <[u8; 4]>::try_from(value).ok().map(Ipv4Addr::from)
}

fn ipv6(value: &[u8]) -> Option<Ipv6Addr> {
    <[u8; 16]>::try_from(value).ok().map(Ipv6Addr::from)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn granted(all: &[(u8, &[u8])]) -> Result<Entitlements, Malformed> {
        let mut attributes = Attributes::default();
        for (attribute, value) in all {
            attributes.push(Attribute(*attribute), value);
        }
        read(&attributes, &[GroupAttribute::FilterId])
    }

    #[test]
    fn an_accept_becomes_a_grant() {
        let v6: Ipv6Addr = "fd00::7".parse().unwrap();
        let grant = granted(&[
            (11, b"staff"),
            (11, b"admins"),
            (8, &[10, 9, 0, 7]),
            (8, &[10, 9, 0, 8]),
            (168, &v6.octets()),
            (88, b"four"),
            (100, b"six"),
            (169, &v6.octets()),
            (26, &[0, 0, 1, 55, 28, 6, 10, 0, 0, 53]),
            (25, &[0, 255]),
            (27, &[0, 0, 1, 0]),
            (28, &[0, 0, 0, 0]),
            (85, &[0, 0, 0, 90]),
            (12, &[0, 0, 3, 226]),
        ]);
        let expected = Entitlements {
            groups: vec!["staff".into(), "admins".into()],
            addresses: vec![[10, 9, 0, 7].into(), v6.into()],
            pools: vec!["four".into(), "six".into()],
            dns: vec![[10, 0, 0, 53].into(), v6.into()],
            class: vec![vec![0, 255]],
            session_timeout: Some(Duration::from_secs(256)),
            idle_timeout: None,
            interim_interval: Some(Duration::from_secs(90)),
        };
        assert_eq!(grant, Ok(expected));
        assert_eq!(
            granted(&[(8, &[255, 255, 255, 254])]),
            Ok(Entitlements::default())
        );
    }

    #[test]
    fn a_limit_that_cannot_be_read_is_not_ignored() {
        for attribute in [8, 11, 27, 28, 88, 168] {
            assert_eq!(granted(&[(attribute, &[255])]), Err(Malformed(attribute)));
        }
    }

    #[test]
    fn groups_come_only_from_the_attributes_that_are_named() {
        let mut accept = Attributes::default();
        accept.push(Attribute::FILTER_ID, "acl-7");
        accept.push(Attribute::CLASS, "vpnusers");
        accept.push(Attribute::CLASS, [0, 1, 55]);
        let groups = |from: &[GroupAttribute]| read(&accept, from).unwrap().groups;
        assert_eq!(groups(&[GroupAttribute::FilterId]), ["acl-7"]);
        assert_eq!(groups(&[GroupAttribute::Class]), ["vpnusers"]);
    }
}
