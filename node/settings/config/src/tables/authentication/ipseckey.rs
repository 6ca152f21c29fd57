//! Keys in DNS (RFC 4025): the settings for those of peers, and the records for ours.

use super::{AuthSetting, RemoteTable};
use crate::{Severity, validator::Validator};
use base64ct::{Base64, Encoding};
use evergate_ike::{
    certificate::Certificate,
    identity::{IdPattern, Identity},
    ipseckey::{DnsKeySource, TrustAnchor, owner_name, record_key},
    policy::{Connection, Credential, Policy, PublicCredential},
    wire::is_host_name,
};
use std::{net::IpAddr, path::PathBuf};
use toml::Spanned;

/// The DNSSEC algorithms of trust anchors: RSA with SHA-2, ECDSA and Ed25519.
const ALGORITHMS: [u8; 5] = [8, 10, 13, 14, 15];

/// The flags of a key that signs a zone, with and without the SEP bit. A revoked key has others.
const ZONE_KEY_FLAGS: [&str; 2] = ["256", "257"];

impl Validator<'_> {
    /// Checks that keys from DNS are the only way in which this round's peer authenticates.
    pub(super) fn check_ipseckey(&mut self, name: &Spanned<String>, remote: &RemoteTable) {
        if !remote.ipseckey {
            if !remote.trust_anchors.is_empty() || !remote.name_servers.is_empty() {
                let what = "trust_anchors and name_servers are for keys from DNS, expected ipseckey = true";
                self.error(name.span(), what);
            }
            return;
        }
        if remote.has_keys() || !matches!(remote.method(), AuthSetting::Pubkey(_)) {
            let what = "ipseckey is for a peer that signs and has no configured key, expected auth = \"pubkey\" without certs, cacerts or pubkeys";
            self.error(name.span(), what);
        }
        match &remote.id {
            Some(IdPattern::FqdnSuffix(_)) => {}
            Some(IdPattern::Exact(id)) if owner_name(id).is_some() => {}
            Some(IdPattern::Any) => {
                let what =
                    "ipseckey with id = \"%any\" accepts everybody who has a name in a signed zone";
                self.problem(name.span(), Severity::Warning, what);
            }
            _ => {
                let what = "ipseckey needs the peer's id, expected a host name, a pattern such as \"*.example.org\", or an address";
                self.error(name.span(), what);
            }
        }
    }

    /// Returns the DNS source of the peer's keys, if they are looked up.
    pub(super) fn dns_key_source(&mut self, remote: &RemoteTable) -> Option<Box<DnsKeySource>> {
        let files = remote.trust_anchors.iter();
        let source = DnsKeySource {
            trust_anchors: files.flat_map(|file| self.trust_anchors(file)).collect(),
            name_servers: remote.name_servers.clone(),
        };
        remote.ipseckey.then(|| Box::new(source))
    }

    fn trust_anchors(&mut self, file: &Spanned<PathBuf>) -> Vec<TrustAnchor> {
        let Some(bytes) = self.file(file) else {
            return Vec::new();
        };
        anchors_in(&evergate_files::lossy_text(&bytes)).unwrap_or_else(|why| {
            let what = format!(
                "{}: {why}, expected DNSKEY records such as \". IN DNSKEY 257 3 13 KEY\"",
                file.get_ref().display()
            );
            self.error(file.span(), what);
            Vec::new()
        })
    }
}

/// The DNSKEY records of a file in the format of zones (RFC 1035 §5.1), of which there must be one.
fn anchors_in(text: &str) -> Result<Vec<TrustAnchor>, String> {
    let mut anchors = Vec::new();
    let mut record = String::new();
    for (number, line) in (1_usize..).zip(text.lines()) {
        record.extend([line.split(';').next().unwrap_or_default(), " "]);
        if record.contains('(') && !record.contains(')') {
            continue;
        }
        let whole = std::mem::take(&mut record).replace(['(', ')'], " ");
        let words: Vec<&str> = whole.split_whitespace().collect();
        if !words.is_empty() {
            anchors.push(anchor(&words).map_err(|why| format!("line {number}: {why}"))?);
        }
    }
    match (record.is_empty(), anchors.is_empty()) {
        (false, _) => Err("a parenthesis is not closed".to_owned()),
        (_, true) => Err("the file has no record".to_owned()),
        _ => Ok(anchors),
    }
}

/// One DNSKEY record (RFC 4034 §2.2), with or without TTL and class.
fn anchor(words: &[&str]) -> Result<TrustAnchor, &'static str> {
    let at = words.iter().position(|w| w.eq_ignore_ascii_case("DNSKEY"));
    let (head, data) = words.split_at(at.ok_or("the entry is not a DNSKEY record")?);
    let ([zone, ..], [_, flags, "3", algorithm, key @ ..]) = (head, data) else {
        return Err("the record is incomplete");
    };
    if *zone != "." && !(zone.ends_with('.') && is_host_name(zone)) {
        return Err("the zone is not a name with a final dot");
    }
    if !ZONE_KEY_FLAGS.contains(flags) {
        return Err("the key is revoked, or not for a zone");
    }
    let algorithm = algorithm.parse().ok().filter(|n| ALGORITHMS.contains(n));
    let key = Base64::decode_vec(&key.concat()).ok();
    Ok(TrustAnchor {
        zone: zone.to_ascii_lowercase(),
        algorithm: algorithm.ok_or("the algorithm is none of 8, 10, 13, 14 and 15")?,
        key: key
            .filter(|key| !key.is_empty())
            .ok_or("the key is not in Base64")?,
    })
}

/// A record that reads back as this trust anchor.
pub(super) fn anchor_record(
    TrustAnchor {
        zone,
        algorithm,
        key,
    }: &TrustAnchor,
) -> String {
    format!(
        "{zone} DNSKEY 257 3 {algorithm} {}",
        Base64::encode_string(key)
    )
}

/// Lines for zone files with our public keys (RFC 4025 §3.1): a record for each identity and key
/// that a connection signs with, or a comment that says why there is none.
pub fn own_ipseckey_records(policy: &Policy, connection: &Connection) -> Vec<String> {
    let mut lines = Vec::new();
    for round in 0..connection.rounds().0 {
        let ids = own_identities(policy, connection, round);
        for credential in connection.local_auth(round).credentials() {
            lines.extend(ids.iter().map(|id| record(id, credential)));
        }
    }
    lines
}

/// Our identities in a round. If none is configured, they are our addresses.
fn own_identities(policy: &Policy, connection: &Connection, round: usize) -> Vec<Identity> {
    let named = connection.local_addrs.iter();
    let hosts = named.filter(|net| net.prefix_len() == net.max_prefix_len());
    let mut addresses: Vec<IpAddr> = hosts.map(ipnet::IpNet::addr).collect();
    if addresses.is_empty() {
        let outer = policy.gateways.iter().flat_map(|gateway| &gateway.outer);
        addresses.extend(outer.map(ipnet::IpNet::addr));
    }
    if addresses.is_empty() {
        addresses.push([0; 4].into());
    }
    let own = |address| connection.own_identity(round, address);
    let mut ids: Vec<Identity> = addresses.into_iter().map(own).collect();
    ids.dedup();
    ids
}

fn record(id: &Identity, credential: &Credential) -> String {
    if matches!(id, Identity::Address(address) if address.is_unspecified()) {
        return "; no record for an unknown address: set local.id or local_addrs".to_owned();
    }
    let Some(owner) = owner_name(id) else {
        return format!("; no record for {id}: the identity is neither a host name nor an address");
    };
    let key = match &credential.shown {
        PublicCredential::RawKey(spki) => record_key(spki),
        PublicCredential::Chain(chain) => {
            let own = chain.first().and_then(|der| Certificate::parse(der).ok());
            own.and_then(|own| record_key(&own.spki))
        }
    };
    match key {
        Some((algorithm, key)) => {
            let key = Base64::encode_string(&key);
            format!("{owner} IN IPSECKEY 10 0 {algorithm} . {key}")
        }
        None => format!(
            "; no record for {id}: DNS has no format for {}",
            credential.key
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::parse;
    use std::path::Path;

    #[test]
    fn trust_anchors_are_read_as_name_servers_write_them() {
        let text = "; the root\n. 172800 IN DNSKEY 257 3 8 AQID ; keytag 1\n\n\
                    Corp.Test. dnskey 256 3 13 (\n  AQID\n  BA== ) ; a comment\n";
        let found = anchors_in(text).unwrap().into_iter();
        let found: Vec<_> = found.map(|a| (a.zone, a.algorithm, a.key)).collect();
        let expected = [
            (".".to_owned(), 8, vec![1, 2, 3]),
            ("corp.test.".to_owned(), 13, vec![1, 2, 3, 4]),
        ];
        assert_eq!(found, expected);
        for (text, why) in [
            ("; nothing\n", "no record"),
            (
                "\n. IN DS 20326 8 2 E06D",
                "line 2: the entry is not a DNSKEY",
            ),
            (". DNSKEY 385 3 8 AQID", "revoked"),
            (". DNSKEY 257 3 5 AQID", "algorithm"),
            (". DNSKEY 257 3 8", "Base64"),
            ("DNSKEY 257 3 8 AQID", "incomplete"),
            ("corp.test DNSKEY 257 3 8 AQID", "final dot"),
            (". DNSKEY 257 3 8 ( AQID", "not closed"),
        ] {
            let said = anchors_in(text).unwrap_err();
            assert!(said.contains(why), "{text}: {said}");
        }
    }

    #[test]
    fn keys_from_dns_need_an_identity_and_exclude_other_keys() {
        let read = |remote: &str| {
            let text =
                format!("[connections.c]\nremote = {{ {remote} }}\n[connections.c.children.c]");
            match parse(&text, Path::new(".")) {
                Ok(config) => config.warnings,
                Err(problems) => problems,
            }
        };
        assert!(read("ipseckey = true, id = '*.peers.test'").is_empty());
        for (remote, why) in [
            ("ipseckey = true", "needs the peer's id"),
            ("ipseckey = true, id = 'a@b.test'", "needs the peer's id"),
            ("ipseckey = true, id = '%any'", "accepts everybody"),
            ("ipseckey = true, auth = 'psk'", "no configured key"),
            ("ipseckey = true, auth = 'eap-tls'", "no configured key"),
            ("ipseckey = true, pubkeys = ['a']", "no configured key"),
            ("name_servers = ['192.0.2.53']", "expected ipseckey = true"),
        ] {
            let said = read(remote);
            assert!(said.iter().any(|p| p.message.contains(why)), "{said:?}");
        }
    }
}
