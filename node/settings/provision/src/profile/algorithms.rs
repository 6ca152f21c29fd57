//! The choice of algorithms that both a client and the gateway have.

use super::{Format, Gateway, ProfileError};
use evergate_ike::{
    crypto::Group,
    proposal::{EspProposal, IkeProposal},
};

/// Our keyword for an algorithm, and the client's name for it.
pub(super) type Named = (&'static str, &'static str);

/// The algorithms of a client, the preferred ones first.
pub(super) struct ClientAlgorithms {
    pub(super) ike_ciphers: &'static [Named],
    /// Each is both the PRF and, without an AEAD, the integrity algorithm.
    pub(super) ike_hashes: &'static [Named],
    pub(super) groups: &'static [Named],
    /// ML-KEM as first additional key exchange (RFC 9370), which only its newer versions have.
    pub(super) hybrids: &'static [Named],
    pub(super) esp_ciphers: &'static [Named],
    pub(super) esp_hashes: &'static [Named],
    pub(super) pfs_groups: &'static [Named],
}

/// A client that has our keywords.
macro_rules! same {
    ($($keyword:literal)*) => { &[$(($keyword, $keyword)),*] };
}

const CIPHERS: &[Named] = same!(
    "aes256gcm16" "chacha20poly1305" "aes128gcm16" "aes192gcm16" "aes256" "aes128" "aes192"
);
const HASHES: &[Named] = same!("sha384" "sha256" "sha512" "sha1");
const GROUPS: &[Named] = same!(
    "x25519" "ecp256" "ecp384" "modp3072" "modp2048" "ecp521" "x448" "modp4096" "modp6144"
    "modp8192"
);

/// strongSwan, its app and its plugin for NetworkManager.
const STRONGSWAN: ClientAlgorithms = ClientAlgorithms {
    ike_ciphers: CIPHERS,
    ike_hashes: HASHES,
    groups: GROUPS,
    hybrids: same!("mlkem768" "mlkem1024"),
    esp_ciphers: CIPHERS,
    esp_hashes: HASHES,
    pfs_groups: GROUPS,
};

/// The algorithms of the IKE SA.
#[derive(Clone, Copy)]
pub(super) struct Ike {
    pub(super) cipher: Named,
    pub(super) hash: Named,
    pub(super) group: Named,
    /// The additional key exchange that the gateway accepts with these.
    pub(super) hybrid: Option<Named>,
    /// Whether the gateway accepts these algorithms only with the additional key exchange.
    pub(super) needs_hybrid: bool,
}

/// The algorithms of the Child SA.
#[derive(Clone, Copy)]
pub(super) struct Esp {
    pub(super) cipher: Named,
    /// `None` with an AEAD.
    pub(super) hash: Option<Named>,
    /// The key exchange of rekeys, if the gateway asks for one that the client has.
    pub(super) group: Option<Named>,
}

fn is_aead(cipher: Named) -> bool {
    cipher.0.contains("gcm") || cipher.0.contains("poly")
}

/// Whether every algorithm of `wanted` is in `ours`.
fn has<T: PartialEq>(ours: &[T], wanted: &[T]) -> bool {
    wanted.iter().all(|algorithm| ours.contains(algorithm))
}

impl Ike {
    /// The proposal in strongSwan's keywords, with this additional key exchange.
    fn text_with(self, hybrid: Option<Named>) -> String {
        let cipher = self.cipher.0;
        let hash = self.hash.0;
        let group = self.group.0;
        let prf = if is_aead(self.cipher) { "prf" } else { "" };
        let more = hybrid.map(|(method, _)| format!("-ke1_{method}"));
        format!("{cipher}-{prf}{hash}-{group}{}", more.unwrap_or_default())
    }

    /// The proposal for strongSwan. Before 6.0 it cannot read one with ML-KEM.
    pub(super) fn text(self) -> String {
        self.text_with(self.hybrid.filter(|_| self.needs_hybrid))
    }

    /// The proposals for strongSwan 6, if they differ: the hybrid one first.
    pub(super) fn hybrid_first(self) -> Option<String> {
        let hybrid = self.hybrid.filter(|_| !self.needs_hybrid)?;
        Some(format!("{},{}", self.text_with(Some(hybrid)), self.text()))
    }

    fn is_accepted(self, hybrid: Option<Named>, gateway: &Gateway) -> bool {
        let Ok(wanted) = self.text_with(hybrid).parse::<IkeProposal>() else {
            return false;
        };
        let allows =
            |(ours, wanted): (&Vec<Option<Group>>, &Vec<Option<Group>>)| match wanted.is_empty() {
                true => ours.is_empty() || ours.contains(&None),
                false => has(ours, wanted),
            };
        gateway.proposals.iter().any(|ours| {
            has(&ours.encryption, &wanted.encryption)
                && has(&ours.integrity, &wanted.integrity)
                && has(&ours.prf, &wanted.prf)
                && has(&ours.groups, &wanted.groups)
                && ours.additional.iter().zip(&wanted.additional).all(allows)
        })
    }
}

impl Esp {
    /// The proposal in strongSwan's keywords.
    pub(super) fn text(self) -> String {
        let all = [Some(self.cipher), self.hash, self.group];
        let keywords: Vec<&str> = all.into_iter().flatten().map(|named| named.0).collect();
        keywords.join("-")
    }

    /// A key exchange is only a preference of the gateway, so its absence is accepted.
    fn is_accepted(self, gateway: &Gateway) -> bool {
        let Ok(wanted) = self.text().parse::<EspProposal>() else {
            return false;
        };
        gateway.esp_proposals.iter().any(|ours| {
            has(&ours.encryption, &wanted.encryption)
                && has(&ours.integrity, &wanted.integrity)
                && has(&ours.groups, &wanted.groups)
                && has(&ours.esn, &wanted.esn)
        })
    }
}

impl ClientAlgorithms {
    pub(super) fn of(format: Format) -> &'static Self {
        match format {
            Format::Apple => &super::apple::ALGORITHMS,
            Format::Windows => &super::windows::ALGORITHMS,
            Format::Android | Format::NetworkManager | Format::StrongSwan => &STRONGSWAN,
        }
    }

    /// The client's best IKE suite that the gateway accepts; if possible one that every version of
    /// the client has.
    pub(super) fn ike(&self, gateway: &Gateway) -> Result<Ike, ProfileError> {
        let mut all = Vec::new();
        for &cipher in self.ike_ciphers {
            for &hash in self.ike_hashes {
                all.extend(self.groups.iter().map(|&group| Ike {
                    cipher,
                    hash,
                    group,
                    hybrid: None,
                    needs_hybrid: false,
                }));
            }
        }
        let completed = all.iter().map(|ike| {
            let mut hybrids = self.hybrids.iter().copied();
            Ike {
                hybrid: hybrids.find(|&method| ike.is_accepted(Some(method), gateway)),
                needs_hybrid: !ike.is_accepted(None, gateway),
                ..*ike
            }
        });
        let accepted = completed.filter(|ike| !ike.needs_hybrid || ike.hybrid.is_some());
        let best = accepted.min_by_key(|ike| ike.needs_hybrid);
        best.ok_or_else(|| none(gateway, "proposals", all.first().map(|ike| ike.text())))
    }

    /// The client's best ESP suite that the gateway accepts.
    pub(super) fn esp(&self, gateway: &Gateway) -> Result<Esp, ProfileError> {
        let mut all = Vec::new();
        for &cipher in self.esp_ciphers {
            let hashes = match is_aead(cipher) {
                true => vec![None],
                false => self.esp_hashes.iter().copied().map(Some).collect(),
            };
            let group = None;
            all.extend(hashes.into_iter().map(|hash| Esp {
                cipher,
                hash,
                group,
            }));
        }
        let best = all.iter().find(|esp| esp.is_accepted(gateway));
        let example = || all.first().map(|esp| esp.text());
        let best = *best.ok_or_else(|| none(gateway, "esp_proposals", example()))?;
        let mut with_pfs = self.pfs_groups.iter().map(|&group| Esp {
            group: Some(group),
            ..best
        });
        Ok(with_pfs
            .find(|esp| esp.is_accepted(gateway))
            .unwrap_or(best))
    }
}

fn none(gateway: &Gateway, key: &'static str, example: Option<String>) -> ProfileError {
    ProfileError::NoAlgorithms {
        connection: gateway.connection.clone(),
        key,
        example: example.unwrap_or_default(),
    }
}
