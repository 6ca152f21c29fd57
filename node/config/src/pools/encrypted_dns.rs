//! `[[pools.NAME.encrypted_dns]]`: the resolvers that a pool announces by RFC 9464.

use crate::{document::EncryptedDnsTable, validate::Validator};
use aws_lc_rs::digest::{SHA256, digest};
use evergate_ike::wire::{EncryptedResolver, MAX_RESOLVER_ADDRESSES, MAX_RESOLVER_PROTOCOLS};
use std::num::NonZeroU16;
use toml::Spanned;

/// The protocols that need a path (RFC 9461 §5).
const HTTP: [&str; 3] = ["http/1.1", "h2", "h3"];

impl Validator<'_> {
    /// Validates a pool's resolvers. Their order is their priority, unless they have one.
    pub(super) fn encrypted_dns(
        &mut self,
        tables: Vec<Spanned<EncryptedDnsTable>>,
    ) -> Vec<EncryptedResolver> {
        let mut all: Vec<EncryptedResolver> = Vec::new();
        for (place, table) in (1..u16::MAX).zip(tables) {
            let (span, table) = (table.span(), table.into_inner());
            let certificates = table.cert.map(|file| self.certificates(&file));
            let own = certificates.unwrap_or_default().into_iter().next();
            let resolver = EncryptedResolver {
                priority: table.priority.map_or(place, NonZeroU16::get),
                name: table.name.0.0,
                addresses: table.addrs.into_iter().map(|t| t.0).collect(),
                alpn: table.alpn.unwrap_or_else(|| vec!["dot".to_owned()]),
                port: table.port.map(NonZeroU16::get),
                doh_path: table.dohpath,
                spki_sha256: own.and_then(|c| digest(&SHA256, &c.spki).as_ref().try_into().ok()),
            };
            if let Some(what) = fault(&resolver, &all) {
                self.error(span, what);
            }
            all.push(resolver);
        }
        all
    }
}

/// Returns the problem with a resolver, alone or beside the earlier ones.
fn fault(resolver: &EncryptedResolver, earlier: &[EncryptedResolver]) -> Option<String> {
    let (addresses, alpn) = (&resolver.addresses, &resolver.alpn);
    let is_http = alpn.iter().any(|protocol| HTTP.contains(&&protocol[..]));
    let is_path = |path: &String| EncryptedResolver::is_doh_path(path) && path.contains("dns}");
    let contradicts = |other: &EncryptedResolver| {
        other.name == resolver.name && other.spki_sha256 != resolver.spki_sha256
    };
    if !(1..=MAX_RESOLVER_ADDRESSES).contains(&addresses.len())
        || addresses.iter().any(std::net::IpAddr::is_unspecified)
    {
        Some(format!(
            "invalid addrs, expected 1 to {MAX_RESOLVER_ADDRESSES} addresses of the resolver"
        ))
    } else if !(1..=MAX_RESOLVER_PROTOCOLS).contains(&alpn.len())
        || !alpn.iter().all(|p| EncryptedResolver::is_protocol(p))
    {
        Some(format!(
            "invalid alpn, expected 1 to {MAX_RESOLVER_PROTOCOLS} protocols such as \"dot\", \"doq\", \"h2\" or \"h3\""
        ))
    } else if is_http != resolver.doh_path.is_some() || !resolver.doh_path.iter().all(is_path) {
        Some("invalid dohpath, expected one such as \"/dns-query{?dns}\" with \"h2\" or \"h3\" in alpn, and none otherwise".to_owned())
    } else if earlier.iter().any(contradicts) {
        Some("an earlier resolver of this name has another cert, expected the same".to_owned())
    } else {
        None
    }
}
