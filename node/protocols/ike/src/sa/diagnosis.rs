//! Explains a [`Failure`] to an operator: its class, which end refused, what each end had, and what
//! to change.

use super::{
    Failure,
    auth::{allows, peer_credentials},
};
use crate::{
    certificate::{Certificate, CertificateError},
    eap::LoginFailure,
    identity::{IdPattern, Identity, dn},
    ipseckey::DnsKeyError,
    policy::{ChildConfig, Connection, LocalAuth, Policy},
    proposal::{self, Offered, differ_in_key_exchange_only},
    record::{AnyPhase, Record, Role},
    wire::{self, NotifyType, Payload},
};
use base16ct::HexDisplay;
use evergate_eap::EapError;
use evergate_model::{Endpoints, UnixMillis, selector::TrafficSelector};
use std::{
    fmt::{self, Display},
    time::Duration,
};
use x509_cert::der::DateTime;

/// Maximum number of items listed. A policy can have thousands of connections.
const MAX_LISTED: usize = 8;

/// Maximum number of items among which distinct ones are looked for. Thousands may be equal.
const MAX_COMPARED: usize = 256;

/// The parameters that the two ends could not agree on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Mismatch {
    /// The offer of an IKE_SA_INIT request. Anyone can send these at any rate, so it is described
    /// only on demand.
    FirstOffer(Vec<wire::Proposal>),
    /// Both sides, in the words of the configuration.
    Described {
        /// The peer's offer or answer.
        theirs: String,
        /// The values that we would have accepted.
        ours: String,
        /// Whether two proposals agree in all but their key exchange.
        only_key_exchange: bool,
    },
}

impl Mismatch {
    /// Compares the peer's proposals with those that are configured.
    pub(super) fn proposals<'a, P: Offered + 'a>(
        theirs: &[wire::Proposal],
        ours: impl IntoIterator<Item = &'a P>,
    ) -> Box<Self> {
        let ours = distinct(ours);
        Box::new(Self::Described {
            only_key_exchange: ours.iter().any(|p| differ_in_key_exchange_only(theirs, *p)),
            theirs: proposal::describe(theirs),
            ours: list(ours),
        })
    }

    /// Compares the peer's selectors, our side first, with a description of ours.
    pub(super) fn selectors(
        (local, remote): (&[TrafficSelector], &[TrafficSelector]),
        ours: String,
    ) -> Box<Self> {
        Box::new(Self::Described {
            theirs: sides(local, remote),
            ours,
            only_key_exchange: false,
        })
    }

    /// Describes both sides of a mismatch between these endpoints.
    fn diagnose(&self, policy: &Policy, ends: Endpoints) -> Diagnosis {
        match self {
            Self::FirstOffer(offer) => {
                let candidates = policy.distinct_candidates(ends.local, ends.remote);
                Self::proposals(offer, candidates.flat_map(|c| &c.proposals)).diagnose(policy, ends)
            }
            Self::Described {
                theirs,
                ours,
                only_key_exchange,
            } => Diagnosis {
                theirs: Some(theirs.clone()),
                ours: Some(ours.clone()),
                differs: only_key_exchange.then_some("only the key exchange"),
                advice: None,
            },
        }
    }
}

/// The first distinct items: one more than are listed, if there are that many.
fn distinct<T: PartialEq>(items: impl IntoIterator<Item = T>) -> Vec<T> {
    let mut distinct = Vec::new();
    for item in items.into_iter().take(MAX_COMPARED) {
        if !distinct.contains(&item) {
            distinct.push(item);
        }
        if distinct.len() > MAX_LISTED {
            break;
        }
    }
    distinct
}

/// Joins the first distinct items with commas.
fn list<T: Display + PartialEq>(items: impl IntoIterator<Item = T>) -> String {
    let mut texts: Vec<String> = distinct(items).iter().map(T::to_string).collect();
    if let Some(more) = texts.get_mut(MAX_LISTED) {
        "…".clone_into(more);
    }
    texts.join(", ")
}

/// Describes the selectors of both sides, always as this end would configure them.
pub(super) fn sides<T: Display + PartialEq>(local: &[T], remote: &[T]) -> String {
    format!("local_ts {} remote_ts {}", list(local), list(remote))
}

/// Describes the configured selectors of some children.
pub(super) fn configured_selectors<'a>(
    children: impl IntoIterator<Item = &'a ChildConfig>,
) -> String {
    let of = |c: &ChildConfig| {
        let remote_ts = c.aliases.translate_templates(&c.remote_ts);
        format!("{}: {}", c.name, sides(&c.local_ts, &remote_ts))
    };
    list(children.into_iter().map(of))
}

/// Describes the peer's own certificate, if it sent one that can be parsed.
pub(super) fn presented(payloads: &[Payload]) -> Option<Box<str>> {
    let credentials = peer_credentials(payloads).ok()?;
    let certificate = Certificate::parse(credentials.certificates.first()?).ok()?;
    let date = |at: UnixMillis| DateTime::from_unix_duration(Duration::from_millis(at.0)).ok();
    let name = |der| dn::to_text(der).unwrap_or_default();
    let text = format!(
        "serial {:x}, valid {} to {}, subject ({}), issuer ({}), names {}",
        HexDisplay(&certificate.serial),
        date(certificate.not_before)?,
        date(certificate.not_after)?,
        name(&certificate.subject),
        name(&certificate.issuer),
        list(certificate.names.iter().chain(&certificate.principals)),
    );
    Some(text.into())
}

macro_rules! failure_reasons {
    ($($(#[$doc:meta])* $name:ident = $label:literal,)*) => {
        /// The class of a [`Failure`], without anything that a peer chooses.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum FailureReason { $($(#[$doc])* $name,)* }

        impl FailureReason {
            /// All reasons, in the order of their discriminants.
            pub const ALL: &'static [Self] = &[$(Self::$name,)*];

            /// The name for metrics and logs.
            pub fn label(self) -> &'static str {
                match self { $(Self::$name => $label,)* }
            }
        }
    };
}

failure_reasons! {
    /// The peer speaks IKEv1.
    Version = "version",
    /// No connection is configured for the addresses.
    NoConnection = "no_connection",
    /// The ends have no IKE proposal in common.
    NoIkeProposal = "no_ike_proposal",
    /// The ends have no ESP proposal in common.
    NoChildProposal = "no_child_proposal",
    /// The traffic selectors do not fit.
    Selectors = "selectors",
    /// No connection is configured for the identities.
    UnknownIdentity = "unknown_identity",
    /// The peer's proof, or its kind, is not accepted.
    Authentication = "authentication",
    /// The peer's certificate is not accepted.
    Certificate = "certificate",
    /// A login by EAP failed.
    Login = "login",
    /// A login has to wait because of earlier failures.
    LoginThrottled = "login_throttled",
    /// A login waits for RADIUS, or starts over.
    LoginInterrupted = "login_interrupted",
    /// We lack a usable secret or private key.
    OwnCredentials = "own_credentials",
    /// No virtual address could be assigned.
    NoAddress = "no_address",
    /// The peer already has an IKE SA.
    NotUnique = "not_unique",
    /// A resumption ticket cannot be used.
    Ticket = "ticket",
    /// The peer answered with an error.
    PeerRefused = "peer_refused",
    /// The peer does not answer.
    PeerSilent = "peer_silent",
    /// The peer's message is malformed or out of place.
    InvalidMessage = "invalid_message",
    /// Anything else: redirects, address changes, commands.
    Other = "other",
}

/// Details that an operator needs besides the message of a [`Failure`].
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Diagnosis {
    /// The values that the peer offered or presented, where that is known and not in the message.
    pub theirs: Option<String>,
    /// The values that we offered or would have accepted.
    pub ours: Option<String>,
    /// The part of the two that differs, where that is easy to overlook.
    pub differs: Option<&'static str>,
    /// Advice on what to check or change.
    pub advice: Option<&'static str>,
}

/// Continues the message of the failure.
impl Display for Diagnosis {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let parts = [
            ("theirs", self.theirs.as_deref()),
            ("ours", self.ours.as_deref()),
            ("differs", self.differs),
            ("advice", self.advice),
        ];
        for (name, text) in parts {
            if let Some(text) = text {
                write!(f, "; {name}: {text}")?;
            }
        }
        Ok(())
    }
}

impl Failure {
    /// The class of this failure.
    pub fn reason(&self) -> FailureReason {
        match self {
            Self::Ikev1 => FailureReason::Version,
            Self::NoConnection { .. } | Self::Unconfigured(_) | Self::Disabled(_) => {
                FailureReason::NoConnection
            }
            Self::NoIkeProposal(_) => FailureReason::NoIkeProposal,
            Self::NoChildProposal(_) | Self::NoWesp => FailureReason::NoChildProposal,
            Self::NoSelectors(_)
            | Self::Narrowed
            | Self::Uncovered(_)
            | Self::SingleChildSa(_)
            | Self::LeftOverProtocol
            | Self::SecurityLabel(_)
            | Self::NotItsOwn(_) => FailureReason::Selectors,
            Self::UnknownIdentity { .. } => FailureReason::UnknownIdentity,
            Self::KeysDiffer { .. }
            | Self::BadAuth(_)
            | Self::BadAuthMethod(_)
            | Self::BadSignature { .. }
            | Self::UnknownPpk
            | Self::PpkDiffers(_)
            | Self::NoDowngradePrevention
            | Self::Rounds => FailureReason::Authentication,
            Self::Certificate { .. } => FailureReason::Certificate,
            Self::Login { why, .. } => match **why {
                LoginFailure::NotBegun | LoginFailure::Unfinished => FailureReason::PeerSilent,
                LoginFailure::Throttled => FailureReason::LoginThrottled,
                LoginFailure::NoServer | LoginFailure::Interrupted => {
                    FailureReason::LoginInterrupted
                }
                _ => FailureReason::Login,
            },
            Self::NoSecret { .. } | Self::NoScheme | Self::NotIssued(_) | Self::Signing => {
                FailureReason::OwnCredentials
            }
            Self::NoAddress(_) | Self::OwnAddressInUse { .. } => FailureReason::NoAddress,
            Self::NotUnique => FailureReason::NotUnique,
            Self::Ticket(_) => FailureReason::Ticket,
            Self::PeerRefused(_) | Self::Windows(_) => FailureReason::PeerRefused,
            Self::Silent => FailureReason::PeerSilent,
            Self::Invalid(_)
            | Self::Malformed(_)
            | Self::BadPublicValue(_)
            | Self::Integrity
            | Self::MessageId { .. } => FailureReason::InvalidMessage,
            _ => FailureReason::Other,
        }
    }

    /// The end that objected: `"peer"`, `"us"`, or `None` if the peer does not answer.
    pub fn refused_by(&self) -> Option<&'static str> {
        match self {
            Self::Silent => None,
            Self::Login { why, .. }
                if matches!(**why, LoginFailure::NotBegun | LoginFailure::Unfinished) =>
            {
                None
            }
            Self::Login { why, .. } if **why == EapError::Refused.into() => Some("peer"),
            Self::PeerRefused(_)
            | Self::Windows(_)
            | Self::Narrowed
            | Self::Uncovered(_)
            | Self::SingleChildSa(_)
            | Self::LeftOverProtocol => Some("peer"),
            _ => Some("us"),
        }
    }

    /// Explains this failure between two endpoints. `record` is the IKE SA after it, if there is
    /// one.
    pub fn diagnose(&self, policy: &Policy, ends: Endpoints, record: Option<&Record>) -> Diagnosis {
        let sa = record.and_then(|record| Some((record, policy.connection(&record.connection)?)));
        let advice = match (self, sa) {
            (Self::NoAddress(_), Some((_, connection))) => pool_advice(policy, connection),
            _ => super::windows_clients::advice(self),
        };
        let advice = advice.or_else(|| self.advice());
        let (theirs, ours) = match self {
            Self::NoIkeProposal(m) | Self::NoChildProposal(m) | Self::NoSelectors(m) => {
                return Diagnosis {
                    advice,
                    ..m.diagnose(policy, ends)
                };
            }
            Self::NoConnection { .. } => {
                let ours = list(policy.connections.iter().map(addresses));
                (None, (!ours.is_empty()).then_some(ours))
            }
            Self::Certificate { presented, .. } => (presented.as_deref().map(str::to_owned), None),
            Self::UnknownIdentity { id, asked, .. } => {
                let asked = asked.as_ref().map(|asked| format!("local.id {asked} "));
                let theirs = format!("{}remote.id {id}", asked.unwrap_or_default());
                let ours = match record {
                    Some(record) if record.role == Role::Responder => {
                        Some(candidates(policy, record, id))
                    }
                    _ => sa.map(identities),
                };
                (Some(theirs), ours)
            }
            Self::PeerRefused(kind) => (None, sa.and_then(|sa| offered(*kind, policy, sa))),
            _ => (None, None),
        };
        Diagnosis {
            theirs,
            ours,
            differs: None,
            advice,
        }
    }

    fn advice(&self) -> Option<&'static str> {
        Some(match self {
            Self::NoIkeProposal(_) => "give both ends a common entry in proposals",
            Self::NoChildProposal(_) => {
                "give both ends a common entry in esp_proposals; ESN and key exchange count too"
            }
            Self::NoSelectors(_)
            | Self::Narrowed
            | Self::Uncovered(_)
            | Self::PeerRefused(NotifyType::TS_UNACCEPTABLE) => {
                "make local_ts of each end the remote_ts of the other"
            }
            Self::LeftOverProtocol => {
                "Android needs a local_ts without protocols; access rules can limit ports instead"
            }
            Self::SingleChildSa(_) => {
                "give each side one network that contains the others, or use a route-based tunnel"
            }
            Self::SecurityLabel(_) => "remove label or policy-label at the peer",
            Self::NotItsOwn(_) => "take that address out of the peer's selectors",
            Self::NoConnection { .. } | Self::UnacceptableAddresses { .. } => {
                "add these addresses to local_addrs and remote_addrs"
            }
            Self::UnknownIdentity { .. } => "make local.id of each end the remote.id of the other",
            Self::NoSecret { .. } => "add a secret whose ids match both identities",
            Self::KeysDiffer { .. } => "give both ends the same key, and the same PPK if any",
            Self::Ikev1 => {
                "switch the peer to IKEv2 (swanctl.conf: version = 2; ipsec.conf: keyexchange=ikev2, for Libreswan 4 ikev2=insist)"
            }
            Self::BadAuthMethod(_) => "make remote.auth the method that the peer uses",
            Self::Certificate { error, .. } => certificate_advice(error),
            Self::Login { why, .. } => login_advice(why)?,
            Self::NoScheme => "widen local.auth, or use a key that the peer accepts",
            Self::NotIssued(_) => "`ctl certificates` shows the state of the order",
            Self::UnknownPpk => "give both ends the same entry in ppks, and see ppk_intermediate",
            Self::PpkDiffers(_) => "give both ends the same secret in ppks",
            Self::Rounds => "configure the same rounds on both ends",
            Self::NoAddress(_) => "enlarge the pool, or have the peer ask for a virtual address",
            Self::OwnAddressInUse { .. } => {
                "`ctl leases` shows who has the address; a user's further devices need a pool in the connection"
            }
            Self::PeerRefused(NotifyType::NO_PROPOSAL_CHOSEN) => {
                "compare with the peer's proposals, and check that it expects our address"
            }
            Self::PeerRefused(NotifyType::AUTHENTICATION_FAILED) => {
                "the peer's log says why: compare the identities, then the key or certificate"
            }
            Self::PeerRefused(_) => "the peer's log says why",
            Self::Silent => {
                "check that the peer runs, and that UDP 500 and 4500 are open both ways"
            }
            _ => return None,
        })
    }
}

/// The advice for a peer without an address, where a larger pool would not help.
fn pool_advice(policy: &Policy, connection: &Connection) -> Option<&'static str> {
    if connection.pools.is_empty() {
        return Some("give the connection a pool, or have the peer ask for no virtual address");
    }
    let mut pools = connection.pools.iter().filter_map(|name| policy.pool(name));
    pools
        .any(|pool| pool.dhcp.is_some())
        .then_some("the member's log says why DHCP gave no lease")
}

fn login_advice(why: &LoginFailure) -> Option<&'static str> {
    Some(match why {
        LoginFailure::Certificate(error) => certificate_advice(error),
        LoginFailure::Eap(EapError::NoMethod(_)) => "make remote.auth a method that the client has",
        LoginFailure::NotAdmitted => "compare the user with remote.eap_id and remote.groups",
        LoginFailure::OtherName => {
            "with RADIUS, the IPsec identifier of Android must be the user's name"
        }
        LoginFailure::NotBegun => {
            "the client may have refused our certificate: it must trust the CA, and ask for a name in the certificate; Android needs an RSA key"
        }
        LoginFailure::Throttled => "see `ctl blocked`; `ctl unblock` ends the wait",
        LoginFailure::NotRelayed(_) => {
            "compare `methods` of the RADIUS group with the methods of the client and the server"
        }
        LoginFailure::NoInnerName => "have the server return the inner name as User-Name",
        LoginFailure::Undecided => {
            "the user did not confirm the login, or the server is down; see conversation_timeout"
        }
        LoginFailure::BadAccept(_) => {
            "correct the reply attributes or the EAP method at the server"
        }
        LoginFailure::Rejected => "the RADIUS server's log says why",
        _ => return None,
    })
}

fn certificate_advice(error: &CertificateError) -> &'static str {
    match error {
        CertificateError::Missing | CertificateError::HashAndUrl => {
            "have the peer send its certificate, or name it in remote.certs"
        }
        CertificateError::UnknownIssuer => {
            "add the issuer to authorities or remote.cacerts, or have the peer send its chain"
        }
        CertificateError::Expired | CertificateError::NotYetValid => {
            "check our clock, then renew the certificate"
        }
        CertificateError::RevocationUnknown => "make the issuer's CRL or OCSP responder reachable",
        CertificateError::EmptyIdentity => "set the peer's id to one of its certificate's names",
        CertificateError::Identity(_) => "have the peer use an identity that its certificate names",
        CertificateError::NotPinned | CertificateError::NotNamedKey => {
            "update remote.certs or remote.pubkeys"
        }
        CertificateError::Algorithm(_) => {
            "have the certificate issued again with SHA-256 or better"
        }
        CertificateError::Scheme | CertificateError::ClassicalIssuer(_) => "widen remote.auth",
        CertificateError::Auth => "check that the peer's private key belongs to its certificate",
        CertificateError::Dns(error) => dns_key_advice(error),
        _ => "the peer needs another certificate",
    }
}

fn dns_key_advice(error: &DnsKeyError) -> &'static str {
    match error {
        DnsKeyError::Identity => "have the peer use its host name as its identity",
        DnsKeyError::Configured(_) => "update that connection's key, or remove the connection",
        DnsKeyError::NoKey | DnsKeyError::OtherKey => "publish the peer's current key",
        DnsKeyError::Insecure => "sign the peer's zone, and put its DS record into the parent zone",
        DnsKeyError::Bogus => {
            "check our clock, remote.trust_anchors, the zone's signatures, and that the name servers pass on DNSSEC records"
        }
        DnsKeyError::Unavailable(_) => {
            "check the name servers; one that validates reports a broken zone as a server failure"
        }
        DnsKeyError::Busy => "give important peers a connection with their exact remote.id",
    }
}

/// The outer addresses that a connection accepts.
fn addresses(connection: &Connection) -> String {
    let [local, remote] =
        [&connection.local_addrs, &connection.remote_addrs].map(|all| match all.is_empty() {
            true => "%any".to_owned(),
            false => list(all),
        });
    format!(
        "{}: local_addrs {local} remote_addrs {remote}",
        connection.name
    )
}

/// The identities that a connection expects, and the pre-shared key that we prove ours with.
fn credentials(policy: &Policy, (record, connection): (&Record, &Connection)) -> String {
    let local = connection.own_identity(0, record.path.local.ip());
    let secret = match (&connection.auth.local, &connection.remote_id) {
        (LocalAuth::Psk, IdPattern::Exact(remote)) => policy.shared_secret(&local, remote),
        _ => None,
    };
    let secret = secret.map(|secret| format!(" secret {}", secret.name));
    identities((record, connection)) + &secret.unwrap_or_default()
}

/// The identities that a connection expects.
fn identities((record, connection): (&Record, &Connection)) -> String {
    let local = connection.own_identity(0, record.path.local.ip());
    format!("local.id {local} remote.id {}", connection.remote_id)
}

/// The identities of the connections that an initiator could have meant, first those that accept
/// its own. The record's connection is only a guess from the addresses.
fn candidates(policy: &Policy, record: &Record, claimed: &Identity) -> String {
    let Endpoints { local, remote, .. } = record.path.ends();
    let describe = |c: &Connection| {
        let note = match record.phase.protection() {
            Some((suite, _)) if !allows(c, suite) => " (its proposals lack the negotiated one)",
            _ => "",
        };
        format!("{}: {}{note}", c.name, identities((record, c)))
    };
    let accepting = policy.candidates_for(local.ip(), remote.ip(), claimed);
    let all = policy.candidates(local, remote);
    let others = all.filter(|c| !c.remote_id.matches(claimed));
    list(accepting.chain(others).map(describe))
}

/// The part of our configuration that a peer's error notify is about.
fn offered(
    kind: NotifyType,
    policy: &Policy,
    (record, connection): (&Record, &Connection),
) -> Option<String> {
    let children = &connection.children;
    match kind {
        // An IKE SA that has keys is past its proposals.
        NotifyType::NO_PROPOSAL_CHOSEN if record.phase.protection().is_some() => {
            let all = children.iter().flat_map(|c| &c.esp_proposals);
            let is_responder = record.role == Role::Responder;
            Some(list(all.filter(|p| is_responder || !p.responder_only)))
        }
        NotifyType::NO_PROPOSAL_CHOSEN => Some(list(&connection.proposals)),
        NotifyType::TS_UNACCEPTABLE => Some(configured_selectors(children)),
        NotifyType::AUTHENTICATION_FAILED => Some(credentials(policy, (record, connection))),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_are_short_and_without_repetition() {
        assert_eq!(list([1, 2, 1]), "1, 2");
        assert_eq!(list(1..), "1, 2, 3, 4, 5, 6, 7, 8, …");
    }
}
