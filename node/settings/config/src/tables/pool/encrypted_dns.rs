//! `[[pools.NAME.encrypted_dns]]`: the resolvers that a pool announces by RFC 9464.

use super::values::Domain;
use crate::{
    exporter::Exporter,
    schema::{items, table, unplaced},
    stored::StoredValue,
    validator::Validator,
};
use aws_lc_rs::digest::{SHA256, digest};
use evergate_ike::wire::{EncryptedResolver, MAX_RESOLVER_ADDRESSES, MAX_RESOLVER_PROTOCOLS};
use std::{net::IpAddr, num::NonZeroU16, path::PathBuf};
use toml::Spanned;

/// The protocols that need a path (RFC 9461 §5).
const HTTP: [&str; 3] = ["http/1.1", "h2", "h3"];

table! {
    /// `[[pools.NAME.encrypted_dns]]`: a resolver that speaks DNS over TLS, HTTPS or QUIC.
    pub(crate) struct EncryptedDnsTable {
        /// The name in the resolver's certificate.
        name: Domain,
        /// The addresses of the resolver, of either family.
        #[range(items(1..=MAX_RESOLVER_ADDRESSES))]
        addrs: Spanned<Vec<IpAddr>>,
        /// The protocols: `"dot"` for TLS, `"doq"` for QUIC, `"h2"` or `"h3"` for HTTPS.
        #[default(vec!["dot".into()])]
        #[range(items(1..=MAX_RESOLVER_PROTOCOLS))]
        alpn: Vec<String>,
        /// The port of the resolver.
        #[absent("that of the protocol")]
        port: Option<NonZeroU16>,
        /// The URI template that HTTPS needs, such as `"/dns-query{?dns}"`.
        dohpath: Option<String>,
        /// Clients prefer resolvers with lower numbers.
        #[absent("the resolver's place in the array")]
        priority: Option<NonZeroU16>,
        /// The resolver's certificate, first in the file. Clients are sent the hash of its key, and
        /// then accept only that key, whoever certified it.
        cert: Option<Spanned<PathBuf>>,
    }
}

impl Validator<'_> {
    /// Validates a pool's resolvers. Their order is their priority, unless they have one.
    pub(crate) fn encrypted_dns(
        &mut self,
        tables: Vec<Spanned<EncryptedDnsTable>>,
    ) -> Vec<EncryptedResolver> {
        let mut all: Vec<EncryptedResolver> = Vec::new();
        for (place, table) in (1..u16::MAX).zip(tables) {
            let span = table.span();
            let table = table.into_inner();
            let resolver = EncryptedResolver {
                priority: table.priority.map_or(place, NonZeroU16::get),
                name: table.name.0,
                addresses: table.addrs.into_inner(),
                alpn: table.alpn,
                port: table.port.map(NonZeroU16::get),
                doh_path: table.dohpath,
                spki_sha256: table.cert.and_then(|file| self.key_hash(&file)),
            };
            if let Some(what) = fault(&resolver, &all, self.lacks_stored_values()) {
                self.error(span, what);
            }
            all.push(resolver);
        }
        all
    }

    /// The SHA-256 of the public key of a file's first certificate.
    fn key_hash(&mut self, file: &Spanned<PathBuf>) -> Option<[u8; 32]> {
        self.stored(file, StoredValue::key_hash).unwrap_or_else(|| {
            let own = self.certificates(file).into_iter().next()?;
            digest(&SHA256, &own.spki).as_ref().try_into().ok()
        })
    }
}

/// Returns the problem with a resolver, alone or beside the earlier ones.
fn fault(
    resolver: &EncryptedResolver,
    earlier: &[EncryptedResolver],
    lacks_hashes: bool,
) -> Option<String> {
    let addresses = &resolver.addresses;
    let alpn = &resolver.alpn;
    let is_http = alpn.iter().any(|protocol| HTTP.contains(&&protocol[..]));
    let is_path = |path: &String| EncryptedResolver::is_doh_path(path) && path.contains("dns}");
    let contradicts = |other: &EncryptedResolver| {
        other.name == resolver.name && other.spki_sha256 != resolver.spki_sha256
    };
    if addresses.iter().any(IpAddr::is_unspecified) {
        Some(format!(
            "invalid addrs, expected 1 to {MAX_RESOLVER_ADDRESSES} addresses of the resolver"
        ))
    } else if !alpn.iter().all(|p| EncryptedResolver::is_protocol(p)) {
        Some(format!(
            "invalid alpn, expected 1 to {MAX_RESOLVER_PROTOCOLS} protocols such as \"dot\", \"doq\", \"h2\" or \"h3\""
        ))
    } else if is_http != resolver.doh_path.is_some() || !resolver.doh_path.iter().all(is_path) {
        Some("invalid dohpath, expected one such as \"/dns-query{?dns}\" with \"h2\" or \"h3\" in alpn, and none otherwise".to_owned())
    } else if !lacks_hashes && earlier.iter().any(contradicts) {
        Some("an earlier resolver of this name has another cert, expected the same".to_owned())
    } else {
        None
    }
}

impl Exporter<'_> {
    pub(super) fn encrypted_dns(
        &mut self,
        resolvers: Vec<EncryptedResolver>,
    ) -> Vec<Spanned<EncryptedDnsTable>> {
        let tables = (1..u16::MAX).zip(resolvers).map(|(place, resolver)| {
            let EncryptedResolver {
                priority,
                name,
                addresses,
                alpn,
                port,
                doh_path,
                spki_sha256,
            } = resolver;
            unplaced(EncryptedDnsTable {
                name: Domain(name),
                addrs: unplaced(addresses),
                alpn,
                port: port.and_then(NonZeroU16::new),
                dohpath: doh_path,
                priority: self.unless(priority, &place).and_then(NonZeroU16::new),
                cert: spki_sha256.map(|hash| self.store(StoredValue::KeyHash(hash))),
            })
        });
        tables.collect()
    }
}
