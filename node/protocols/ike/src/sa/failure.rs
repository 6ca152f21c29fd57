//! Failures and their operator-facing messages.

use super::{BadRedirect, Mismatch, MissingPairs, NotRedirectable, TicketError};
use crate::{
    certificate::CertificateError, crypto::BadPublicValue, eap::LoginFailure, identity::Identity,
    signature::SignatureError, wire::NotifyType,
};
use std::net::IpAddr;

/// A failure in an exchange with a peer.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Failure {
    /// The peer begins an IKEv1 exchange.
    #[error("the peer speaks IKEv1, and only IKEv2 is supported")]
    Ikev1,
    /// Nothing that the peer offers is acceptable for the IKE SA.
    #[error("no acceptable IKE proposal")]
    NoIkeProposal(Box<Mismatch>),
    /// Nothing that the peer offers is acceptable for the Child SA.
    #[error("no acceptable ESP proposal")]
    NoChildProposal(Box<Mismatch>),
    /// The child requires Wrapped ESP, which the peer neither asks for nor grants.
    #[error("the child requires WESP, and the peer does not use it")]
    NoWesp,
    /// No connection is configured for this pair of addresses.
    #[error("no connection is configured between {local} and {remote}")]
    NoConnection {
        /// Our address.
        local: IpAddr,
        /// The peer's address.
        remote: IpAddr,
    },
    /// No connection fits the identity of the peer.
    #[error(
        "no connection for {remote} matches the peer identity {id}{}",
        .asked.as_ref().map(|us| format!(" and {us}, which it wants us to be")).unwrap_or_default()
    )]
    UnknownIdentity {
        /// The peer's address.
        remote: IpAddr,
        /// The peer's identity.
        id: Box<Identity>,
        /// The identity that the peer expects of us, if it named one.
        asked: Option<Box<Identity>>,
    },
    /// There is no pre-shared key for the pair of identities.
    #[error("no pre-shared key for {local} and {remote}")]
    NoSecret {
        /// Our identity.
        local: Identity,
        /// The peer's identity.
        remote: Identity,
    },
    /// The peer's AUTH payload was not made with the pre-shared key that we have for it.
    #[error("{id} did not authenticate: its pre-shared key differs from secret {secret:?}")]
    KeysDiffer {
        /// The peer's identity.
        id: Identity,
        /// The name of the secret that fits both identities best.
        secret: String,
    },
    /// The peer's AUTH payload is wrong.
    #[error("{0} did not authenticate: its AUTH payload does not verify")]
    BadAuth(Identity),
    /// The peer uses a method that the connection does not accept.
    #[error("{0} authenticates with a method that is not accepted")]
    BadAuthMethod(Identity),
    /// The peer's AUTH payload is not a verifiable signature.
    #[error("{id} did not authenticate: {error}")]
    BadSignature {
        /// The peer's identity.
        id: Identity,
        /// The cause.
        error: SignatureError,
    },
    /// The peer's certificate is not accepted.
    #[error("the {} of {id} is not accepted: {error}", .error.subject())]
    Certificate {
        /// The peer's identity.
        id: Identity,
        /// The cause.
        error: Box<CertificateError>,
        /// A description of the certificate, if the peer sent one that can be parsed.
        presented: Option<Box<str>>,
    },
    /// A login by EAP, the peer's or ours, does not succeed.
    #[error("the login{} did not succeed: {why}", .user.as_ref().map(|user| format!(" of {user:?}")).unwrap_or_default())]
    Login {
        /// The name that was claimed.
        user: Option<Box<str>>,
        /// The cause.
        why: Box<LoginFailure>,
    },
    /// None of our keys can sign in a way that both the peer and the connection accept.
    #[error(
        "no local certificate can be used: no signature algorithm for it is acceptable to both the peer and the connection"
    )]
    NoScheme,
    /// Our only certificate is the ACME certificate of this name, which does not exist yet.
    #[error("our certificate has not been issued yet: acme.{0}")]
    NotIssued(String),
    /// A post-quantum pre-shared key is required, and there is none that both ends know.
    #[error(
        "a post-quantum pre-shared key is missing: it is required, or the peer named one that is not known"
    )]
    UnknownPpk,
    /// The peer offers a post-quantum pre-shared key with this key's identity, but with a different
    /// secret.
    #[error("the peer's post-quantum pre-shared key differs from ppks.{0}, and cannot be used")]
    PpkDiffers(String),
    /// The connection requires downgrade prevention, which the peer did not announce.
    #[error("downgrade prevention is required, but the peer did not announce it")]
    NoDowngradePrevention,
    /// The peer authenticates in fewer or more rounds than the connection wants (RFC 4739).
    #[error("the peer's number of authentication rounds does not match the connection")]
    Rounds,
    /// Signing with our private key failed.
    #[error("our private key cannot be used to sign")]
    Signing,
    /// No traffic selectors are acceptable.
    #[error("no acceptable traffic selectors")]
    NoSelectors(Box<Mismatch>),
    /// The peer narrows Child SAs so far that some packets match none.
    #[error(
        "the peer narrowed the traffic selectors: some protected packets have no Child SA and are dropped"
    )]
    Narrowed,
    /// The peer grants a child only some of its pairs of networks.
    #[error("the peer does not grant all networks: {0}")]
    Uncovered(Box<MissingPairs>),
    /// The peer deletes the Child SA of one pair of networks whenever it grants another pair.
    #[error("the peer keeps only one Child SA at a time: {0}")]
    SingleChildSa(Box<MissingPairs>),
    /// A client has deleted its IKE SA right after IKE_AUTH, and a granted selector has a protocol.
    /// Android refuses such a selector in that way.
    #[error("the client has left at once, after it got a traffic selector with a protocol")]
    LeftOverProtocol,
    /// The peer's selectors have a security label (RFC 9478), of which this is the beginning.
    #[error(
        "the peer's traffic selectors have the security label \"{0}\", and labels are not supported"
    )]
    SecurityLabel(String),
    /// The peer requested traffic for another party's address.
    #[error("the peer requests traffic for {0}, which is not its own address")]
    NotItsOwn(IpAddr),
    /// The peer already has an IKE SA and may have only one.
    #[error("the peer has an IKE SA already, which is kept")]
    NotUnique,
    /// A resumption ticket cannot be used.
    #[error("the ticket is not accepted: {0}")]
    Ticket(#[from] TicketError),
    /// The connection requires childless IKE_AUTH, which the peer does not support.
    #[error("the peer does not support IKE SAs without a Child SA, which the connection asks for")]
    NoChildless,
    /// The child is paced, and the peer does not agree to IP-TFS.
    #[error("the peer does not agree to IP-TFS, which iptfs_bandwidth requires")]
    NoIptfs,
    /// No virtual address is left, or none is configured.
    #[error("no virtual address for {0}")]
    NoAddress(Identity),
    /// The peer's fixed address is in use.
    #[error("{id} does not get its own address {address}, which is in use")]
    OwnAddressInUse {
        /// The peer's identity.
        id: Identity,
        /// The address.
        address: IpAddr,
    },
    /// The peer refused; the notify says why.
    #[error("the peer answered {0}")]
    PeerRefused(NotifyType),
    /// A Windows client sent this Win32 error code.
    #[error("the peer reports Windows error {0}")]
    Windows(u32),
    /// The peer's request collides with an exchange in progress, and may be repeated (RFC 7296
    /// §2.25).
    #[error("the peer has to ask again: {0}")]
    Busy(&'static str),
    /// The peer sent something malformed or out of place.
    #[error("the peer's message is invalid: {0}")]
    Invalid(&'static str),
    /// The peer sent something that cannot be parsed.
    #[error("the peer's message is malformed: {0}")]
    Malformed(#[from] crate::wire::ParseError),
    /// The peer's public value is not acceptable.
    #[error("{0}")]
    BadPublicValue(#[from] BadPublicValue),
    /// The message was not sealed with the SA's keys, or was modified in transit.
    #[error("the integrity check failed")]
    Integrity,
    /// The Message ID is outside the window.
    #[error("Message ID {given} where {expected} was expected")]
    MessageId {
        /// The received Message ID.
        given: u32,
        /// The expected Message ID.
        expected: u32,
    },
    /// The peer wants to use addresses that the connection does not allow.
    #[error("the peer moved to {remote} and uses our {local}, which the connection does not allow")]
    UnacceptableAddresses {
        /// Our address.
        local: IpAddr,
        /// The peer's address.
        remote: IpAddr,
    },
    /// A NAT was detected although the peer forbids it.
    #[error("a NAT changed the addresses of a message with NO_NATS_ALLOWED")]
    UnexpectedNat,
    /// The return routability check failed: COOKIE2 does not match.
    #[error("the peer returned the wrong COOKIE2")]
    Cookie2,
    /// The return routability check failed: COOKIE2 is missing.
    #[error("the peer did not return the COOKIE2 that it was sent")]
    NoCookie2,
    /// Reauthentication failed; the IKE SA stays up until it expires.
    #[error("reauthentication failed")]
    NotReauthenticated,
    /// We do not follow the peer's redirect.
    #[error("a redirect is not followed: {0}")]
    BadRedirect(#[from] BadRedirect),
    /// The IKE SA at the other gateway did not come up.
    #[error("the gateway that we were redirected to does not serve us; staying here")]
    NotRedirected,
    /// The peer cannot be redirected.
    #[error("{0}")]
    NotRedirectable(#[from] NotRedirectable),
    /// The peer does not answer.
    #[error("the peer does not answer")]
    Silent,
    /// The configuration that the SA came from is gone.
    #[error("connection {0:?} is no longer configured")]
    Unconfigured(String),
    /// The connection with this name is disabled.
    #[error("connection {0:?} is disabled")]
    Disabled(String),
    /// The command is not valid in the SA's current state.
    #[error("{0}")]
    Command(&'static str),
}

impl Failure {
    /// The peer's rekey names a Child SA that we have deleted, or never had.
    pub(super) const UNKNOWN_CHILD: Self =
        Self::Invalid("the peer wants to rekey a Child SA that does not exist");

    /// A command has reached an IKE SA after its replacement or deletion.
    pub(super) const SA_CLOSED: Self = Self::Command("the SA is closed");

    /// Our rekey of a Child SA comes after the peer's.
    pub(super) const CHILD_REPLACED: Self =
        Self::Command("the peer is replacing this Child SA already");

    /// Our rekey of a Child SA comes after its deletion.
    pub(super) const CHILD_GONE: Self = Self::Command("there is no such Child SA to rekey");

    /// Whether one end acted on an SA that the other had already replaced or deleted. This is an
    /// ordinary collision, which both ends resolve by themselves (RFC 7296 §2.25).
    pub fn is_rekey_collision(&self) -> bool {
        matches!(self, Self::PeerRefused(NotifyType::CHILD_SA_NOT_FOUND))
            || [
                Self::UNKNOWN_CHILD,
                Self::SA_CLOSED,
                Self::CHILD_REPLACED,
                Self::CHILD_GONE,
            ]
            .contains(self)
    }

    /// Whether this is a temporary local problem that affects a legitimate peer. Such requests are
    /// dropped rather than refused.
    pub(super) fn is_local(&self) -> bool {
        match self {
            Self::NoAddress(_) | Self::OwnAddressInUse { .. } => true,
            Self::Signing | Self::NotIssued(_) | Self::Unconfigured(_) => true,
            Self::Certificate { error, .. } => error.is_status_unknown(),
            _ => false,
        }
    }
}
