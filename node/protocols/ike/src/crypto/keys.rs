//! Key schedule (RFC 7296 §2.14, §2.15, §2.17, §2.18).

use super::{EspSuite, IkeSuite, Prf};
use evergate_model::Secret;
use serde::{Deserialize, Serialize};

/// The nonces and SPIs that go into every key derivation.
#[derive(Clone, Copy)]
pub struct NoncesAndSpis<'a> {
    /// Nonce of the exchange's initiator.
    pub nonce_i: &'a [u8],
    /// Nonce of the exchange's responder.
    pub nonce_r: &'a [u8],
    /// SPI of the (new) IKE SA's initiator.
    pub spi_i: u64,
    /// SPI of the (new) IKE SA's responder.
    pub spi_r: u64,
}

/// The keys of an IKE SA. Each encryption key is followed by its salt and, for non-AEAD ciphers,
/// the integrity key (SK_ai, SK_ar).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IkeKeys {
    /// Derives keys of Child SAs and of the next IKE SA.
    pub d: Secret,
    /// Encrypts what the initiator sends (key, salt, integrity key).
    pub ei: Secret,
    /// Encrypts what the responder sends (key, salt, integrity key).
    pub er: Secret,
    /// Authenticates the initiator; empty once that is done.
    pub pi: Secret,
    /// Authenticates the responder; empty once that is done.
    pub pr: Secret,
}

/// The keys of a Child SA, each a key, its salt and, without an AEAD, its integrity key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChildKeys {
    /// For packets from the exchange's initiator to its responder.
    pub initiator_to_responder: Secret,
    /// For packets from the exchange's responder to its initiator.
    pub responder_to_initiator: Secret,
}

impl IkeKeys {
    /// Keys of a new IKE SA from IKE_SA_INIT (RFC 7296 §2.14).
    pub fn initial(suite: IkeSuite, shared: &Secret, exchanged: NoncesAndSpis<'_>) -> Self {
        let share = suite.prf.nonce_share();
        let nonces = [exchanged.nonce_i, exchanged.nonce_r]
            .map(|nonce| &nonce[..nonce.len().min(share)])
            .concat();
        let seed = suite.prf.compute(&nonces, &[shared.expose()]);
        Self::expand(suite, &seed, exchanged)
    }

    /// Keys of an IKE SA that replaces one whose SK_d is `old_d` and whose PRF is `old_prf`
    /// (RFC 7296 §2.18); `shared` are the secrets of all its key exchanges (RFC 9370 §2.2.4).
    pub fn rekeyed(
        suite: IkeSuite,
        old_prf: Prf,
        old_d: &Secret,
        shared: &[&Secret],
        exchanged: NoncesAndSpis<'_>,
    ) -> Self {
        let seed = old_prf.compute(
            old_d.expose(),
            &with_secrets(shared, exchanged.nonce_i, exchanged.nonce_r),
        );
        Self::expand(suite, &seed, exchanged)
    }

    /// Keys of an IKE SA that resumes one whose SK_d is `old_d` (RFC 5723 §5.1).
    pub fn resumed(suite: IkeSuite, old_d: &Secret, exchanged: NoncesAndSpis<'_>) -> Self {
        let parts = [b"Resumption", exchanged.nonce_i, exchanged.nonce_r];
        Self::expand(suite, &suite.prf.compute(old_d.expose(), &parts), exchanged)
    }

    /// Replacement keys after an additional key exchange during the initial exchanges (RFC
    /// 9370 §2.2.2).
    pub fn updated(&self, suite: IkeSuite, shared: &Secret, exchanged: NoncesAndSpis<'_>) -> Self {
        Self::rekeyed(suite, suite.prf, &self.d, &[shared], exchanged)
    }

    /// A copy without the AUTH keys, which are not needed once both ends are authenticated.
    pub fn of_established(&self) -> Self {
        Self {
            d: self.d.clone(),
            ei: self.ei.clone(),
            er: self.er.clone(),
            pi: Secret::default(),
            pr: Secret::default(),
        }
    }

    /// Cuts prf+ of SKEYSEED into keys. AEADs have no SK_ai and SK_ar (RFC 5282 §7).
    fn expand(suite: IkeSuite, skeyseed: &Secret, exchanged: NoncesAndSpis<'_>) -> Self {
        let prf_len = suite.prf.output_len();
        let integrity_len = suite.cipher().integrity_key_len();
        let cipher_len = suite.cipher().material_len() - integrity_len;
        let seed: [&[u8]; 4] = [
            exchanged.nonce_i,
            exchanged.nonce_r,
            &exchanged.spi_i.to_be_bytes(),
            &exchanged.spi_r.to_be_bytes(),
        ];
        let len = 3 * prf_len + 2 * (integrity_len + cipher_len);
        let material = suite.prf.expand(skeyseed.expose(), &seed, len);
        let mut rest = material.expose();
        let d = take(&mut rest, prf_len);
        let (ai, rest) = rest.split_at(integrity_len);
        let (ar, rest) = rest.split_at(integrity_len);
        let (ei, rest) = rest.split_at(cipher_len);
        let (er, mut rest) = rest.split_at(cipher_len);
        let joined = |e: &[u8], a: &[u8]| Secret::new([e, a].concat());
        Self {
            d,
            ei: joined(ei, ai),
            er: joined(er, ar),
            pi: take(&mut rest, prf_len),
            pr: take(&mut rest, prf_len),
        }
    }
}

impl ChildKeys {
    /// Keys of a Child SA (RFC 7296 §2.17); `shared` are the secrets of its own key exchanges, if
    /// any (RFC 9370 §2.2.4).
    pub fn derive(
        suite: EspSuite,
        prf: Prf,
        d: &Secret,
        shared: &[&Secret],
        nonce_i: &[u8],
        nonce_r: &[u8],
    ) -> Self {
        let len = suite.cipher().material_len();
        let seed = with_secrets(shared, nonce_i, nonce_r);
        let material = prf.expand(d.expose(), &seed, 2 * len);
        let mut rest = material.expose();
        Self {
            initiator_to_responder: take(&mut rest, len),
            responder_to_initiator: take(&mut rest, len),
        }
    }
}

/// The secret of the first key exchange, if any, the nonces, and the secrets of the others:
/// `SK(0) | Ni | Nr | SK(1) | …`.
fn with_secrets<'a>(shared: &[&'a Secret], nonce_i: &'a [u8], nonce_r: &'a [u8]) -> Vec<&'a [u8]> {
    let mut secrets = shared.iter().map(|s| s.expose());
    let mut parts: Vec<_> = secrets.next().into_iter().collect();
    parts.extend([nonce_i, nonce_r]);
    parts.extend(secrets);
    parts
}

impl IkeKeys {
    /// Mixes a post-quantum pre-shared key into SK_d and the AUTH keys (RFC 8784 §3).
    pub fn with_ppk(&self, prf: Prf, ppk: &Secret) -> Self {
        let mixed = |key: &Secret| prf.expand(ppk.expose(), &[key.expose()], key.len());
        Self {
            d: mixed(&self.d),
            pi: mixed(&self.pi),
            pr: mixed(&self.pr),
            ..self.clone()
        }
    }

    /// Derives all keys anew from a post-quantum pre-shared key and SK_d (RFC 9867 §3.1.1).
    pub fn renewed_with_ppk(
        &self,
        suite: IkeSuite,
        ppk: &Secret,
        exchanged: NoncesAndSpis<'_>,
    ) -> Self {
        let seed = suite
            .prf
            .expand(ppk.expose(), &[self.d.expose()], self.d.len());
        Self::expand(suite, &seed, exchanged)
    }
}

/// The octets covered by AUTH (RFC 7296 §2.15). `message` is the signer's whole IKE_SA_INIT
/// message, `nonce` the other end's nonce, `sk_p` the signer's key, and `id_body` its ID payload
/// without the generic header. `int_auth` is the contribution of IKE_INTERMEDIATE (RFC
/// 9242 §3.3.2).
pub fn signed_octets(
    prf: Prf,
    message: &[u8],
    nonce: &[u8],
    sk_p: &Secret,
    id_body: &[u8],
    int_auth: &[u8],
) -> Vec<u8> {
    let maced_id = prf.compute(sk_p.expose(), &[id_body]);
    [message, nonce, maced_id.expose(), int_auth].concat()
}

/// The AUTH data of a pre-shared key over these octets (RFC 7296 §2.15).
pub fn psk_auth(prf: Prf, psk: &Secret, octets: &[u8]) -> Secret {
    let key = prf.compute(psk.expose(), &[b"Key Pad for IKEv2"]);
    prf.compute(key.expose(), &[octets])
}

/// Moves the first `len` bytes of `rest` into a secret of their own.
fn take(rest: &mut &[u8], len: usize) -> Secret {
    let (head, tail) = rest.split_at(len);
    *rest = tail;
    Secret::new(head.to_vec())
}
