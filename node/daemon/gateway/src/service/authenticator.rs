//! Credential operations needed by IKE SAs.

use evergate_ike::{
    certificate::{CertificateError, Crl, Revalidation, Verification, VerifiedIdentity},
    eap::{EapAnswer, RelayAnswer, RelayRequest, TlsStep},
    policy::Policy,
    record::Record,
    signature::Scheme,
};
use evergate_model::UnixMillis;
use futures::future::BoxFuture;
use std::{collections::BTreeMap, sync::Arc};
use tokio::sync::watch;

/// The CRLs in use from each URI.
pub type FetchedCrls = BTreeMap<String, Vec<Arc<Crl>>>;

/// Creates our signatures and verifies peers. Both may be slow, and neither blocks the caller.
pub trait Authenticator: Send + Sync {
    /// The number of signatures and verifications that wait for a CPU.
    fn backlog(&self) -> usize;

    /// Signs with the named private key. Logs the error and returns `None` on failure.
    fn sign(
        &self,
        policy: Arc<Policy>,
        key: String,
        scheme: Scheme,
        octets: Vec<u8>,
    ) -> BoxFuture<'static, Option<Vec<u8>>>;

    /// Verifies a peer's identity. Certificates are validated at time `now`.
    fn verify(
        &self,
        policy: Arc<Policy>,
        now: UnixMillis,
        question: Verification,
    ) -> BoxFuture<'static, Result<Box<VerifiedIdentity>, CertificateError>>;

    /// Checks that the certificates of a resumed session have not been revoked.
    fn revalidate(
        &self,
        policy: Arc<Policy>,
        now: UnixMillis,
        question: Revalidation,
    ) -> BoxFuture<'static, Result<(), CertificateError>>;

    /// Asks again about the certificates and the keys in DNS of an established SA's peer. A
    /// revocation is committed, and every owner then finds it in the state. The result is an error
    /// only if DNS no longer has a key.
    fn recheck(
        &self,
        policy: Arc<Policy>,
        now: UnixMillis,
        record: Arc<Record>,
    ) -> BoxFuture<'static, Result<(), CertificateError>>;

    /// Changes whenever an operator wants all that asked at once.
    fn reloads(&self) -> watch::Receiver<()>;

    /// Parses the CRLs that are part of a policy.
    fn held_crls(&self, policy: &Policy) -> BoxFuture<'static, Vec<Arc<Crl>>>;

    /// The CRLs that were fetched so far, for any purpose.
    fn fetched_crls(&self) -> watch::Receiver<FetchedCrls>;

    /// Fetches those of these CRLs that are due at time `now`, and resolves when the next CRL is
    /// due.
    fn follow_crls(&self, uris: Vec<String>, now: UnixMillis) -> BoxFuture<'static, ()>;

    /// Runs a step of EAP-TLS.
    fn tls(&self, step: TlsStep) -> BoxFuture<'static, EapAnswer>;

    /// Passes a peer's EAP packet to a RADIUS server.
    fn relay(&self, policy: Arc<Policy>, request: RelayRequest) -> BoxFuture<'static, RelayAnswer>;
}
