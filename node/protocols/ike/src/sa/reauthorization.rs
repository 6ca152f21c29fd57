//! Continuous authorization: checks an established SA as if its peer were logging in now, with the
//! credentials that it has [proved](Proof) (invariant 11).
//!
//! The rules are those of IKE_AUTH, with these exceptions, for which a tunnel that works is not
//! ended (invariant 10): our own identity and credentials, the proposals of the SA's connection,
//! and an unknown revocation status. The algorithm profile is no exception. The end of a
//! certificate's validity is not judged either: the login makes it a
//! [deadline](crate::record::Basis).

use super::{
    auth::{allows, own_id::own_identity, ppk, transcript},
    child_client::offered_selectors,
};
use crate::{
    certificate::{CertificateError, KnownCrls, Trust},
    eap::EapAnswer,
    identity::Identity,
    policy::{
        ChildConfig, Connection, EapMethod, EapServer, Policy, Pool, PoolClient, RemoteAuth, User,
        barred_user,
    },
    proposal::{AlgorithmProfile, Objection},
    record::{
        AnyPhase, ChildRecord, Established, Evidence, Fingerprint, Login, Proof, ProvenCredential,
        Record,
    },
};
use evergate_model::{
    UnixMillis,
    selector::{SelectorTemplate, TrafficSelector},
};
use std::{collections::BTreeSet, net::IpAddr, sync::Arc};

/// The reason why an SA has lost its access.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Withdrawal {
    /// The SA's connection was removed or renamed.
    #[error("the SA's connection is not configured")]
    NoConnection,
    /// The SA's connection is disabled.
    #[error("the SA's connection is disabled")]
    Disabled,
    /// The check has panicked, so the SA may have lost its access.
    #[error("the SA's access could not be checked")]
    Unjudged,
    /// An earlier connection, with this name, now matches the peer.
    #[error("the peer now belongs to connection {0:?}")]
    OtherConnection(String),
    /// The SA's outer addresses do not match its connection.
    #[error("the connection does not allow the SA's addresses")]
    Addresses,
    /// The SA's connection does not accept the peer's identity.
    #[error("the connection does not accept the peer's identity")]
    Identity,
    /// The SA's connection requires another method, server or number of rounds.
    #[error("the connection requires another authentication")]
    Method,
    /// The pre-shared key for the SA's identities differs from the key that the peer used.
    #[error("the pre-shared key was removed or changed")]
    Psk,
    /// The SA's post-quantum pre-shared key was removed, or the SA has none and now needs one.
    #[error("the PPK was removed or changed, or the connection requires one")]
    Ppk,
    /// The peer's certificate or public key is not accepted.
    #[error("the peer's certificate or key is not accepted: {0}")]
    Certificate(CertificateError),
    /// A user matching one of the peer's names is barred, or no longer has the password used for
    /// the login.
    #[error(
        "the user was removed, disabled or suspended, has no password any more, or must sign in at the portal"
    )]
    User,
    /// The user has another password than at the login.
    #[error("the user's password was changed")]
    Password,
    /// The device of the portal that has logged in was removed.
    #[error("the device was removed")]
    Device,
    /// The connection's `eap_id` or `groups` exclude the user, or it no longer admits devices.
    #[error("the connection does not admit the user")]
    NotAdmitted,
    /// The peer would not get this virtual address.
    #[error("the peer may no longer use the virtual address {0}")]
    VirtualAddress(IpAddr),
    /// The child of this name was removed or renamed.
    #[error("the child {0:?} is not configured")]
    NoChild(String),
    /// A Child SA carries traffic that the child of this name does not allow its peer.
    #[error("the Child SA carries traffic that its child {0:?} does not allow")]
    Selectors(String),
    /// The SA is outside this algorithm profile.
    #[error("the SA does not fit the algorithm profile {0}: {1}")]
    Algorithms(AlgorithmProfile, Objection),
}

/// An SA that must end.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Loss {
    /// Our inbound SPI, if only this Child SA must end.
    pub child: Option<u32>,
    /// The reason.
    pub reason: Withdrawal,
}

/// Finds the local user of a name.
pub type Users<'a> = &'a dyn Fn(&str) -> Option<User>;

/// Checks established SAs against one policy and one set of CRLs.
#[derive(Debug)]
pub struct Judge {
    policy: Arc<Policy>,
    crls: KnownCrls,
    ppks: BTreeSet<Fingerprint>,
    crl_uris: BTreeSet<String>,
}

/// An SA that is being checked.
struct Case<'a> {
    record: &'a Record,
    sa: &'a Established,
    proof: &'a Proof,
    /// The SA's login, with the user's current entitlements.
    login: Option<&'a Login>,
    trust: Trust<'a>,
}

impl Judge {
    /// Prepares for many SAs.
    pub fn new(policy: Arc<Policy>, crls: KnownCrls) -> Self {
        let ppks = policy.ppks.iter();
        Self {
            ppks: ppks.map(|p| Fingerprint::of(p.secret.expose())).collect(),
            crl_uris: policy.crl_uris().cloned().collect(),
            crls,
            policy,
        }
    }

    /// The policy that SAs are checked against.
    pub fn policy(&self) -> &Arc<Policy> {
        &self.policy
    }

    /// The CRL URIs that the policy names.
    pub fn crl_uris(&self) -> &BTreeSet<String> {
        &self.crl_uris
    }

    /// The revocation data that SAs are checked against.
    pub fn crls(&self) -> &KnownCrls {
        &self.crls
    }

    /// The SAs of a record that must end: none, the IKE SA, or some of its Child SAs. `now` is the
    /// calendar time, and `owners` finds the owner of a device of the portal. The result is empty
    /// for an SA that is not established or was replaced.
    pub fn losses(
        &self,
        record: &Record,
        users: Users<'_>,
        owners: &dyn Fn(&str) -> Option<String>,
        now: UnixMillis,
    ) -> Vec<Loss> {
        let Some(sa) = record.identities().and(record.phase.established()) else {
            return Vec::new();
        };
        let judged = present_login(sa, users).and_then(|login| {
            if login.as_ref().is_some_and(|l| l.has_lost_device(owners)) {
                return Err(Withdrawal::Device);
            }
            let case = Case {
                record,
                sa,
                proof: &sa.proof,
                login: login.as_ref(),
                trust: Trust {
                    policy: &self.policy,
                    crls: &self.crls,
                    now,
                },
            };
            let connection = self.connection_of(&case)?;
            let profile = self.policy.algorithms;
            let fits = profile.check_ike_sa(sa, connection);
            fits.map_err(|objection| Withdrawal::Algorithms(profile, objection))?;
            case.check_virtual_addresses(connection)?;
            Ok(case.lost_children(connection))
        });
        let child = None;
        judged.unwrap_or_else(|reason| vec![Loss { child, reason }])
    }

    /// The SA's connection, if its peer would get that one again.
    fn connection_of(&self, case: &Case<'_>) -> Result<&Connection, Withdrawal> {
        let connections = &self.policy.connections;
        let own = connections.get(&case.record.connection);
        let own = own.ok_or(Withdrawal::NoConnection)?;
        if own.disabled {
            return Err(Withdrawal::Disabled);
        }
        if case.proof.ppk.is_some_and(|p| !self.ppks.contains(&p.key)) {
            return Err(Withdrawal::Ppk);
        }
        if !case.is_covered_by(own) {
            return Err(Withdrawal::Addresses);
        }
        case.meets(own)?;
        self.check_psks(case)?;
        // An initiator chooses its connection itself.
        let Some(first) = case
            .proof
            .credentials
            .first()
            .filter(|_| !case.sa.initiated)
        else {
            return Ok(own);
        };
        let is_earlier = |other: &&Connection| connections.precedes(&other.name, &own.name);
        let takes_peer = |other: &&Connection| case.is_taken_by(other, own);
        let rival = match first.round {
            0 => {
                let remote = case.record.path.remote.ip();
                let rivals = connections.for_peer(remote, [case.claimed(first)]);
                rivals.take_while(is_earlier).find(takes_peer)
            }
            _ => connections.iter().take_while(is_earlier).find(takes_peer),
        };
        match rival {
            Some(other) => Err(Withdrawal::OtherConnection(other.name.clone())),
            None => Ok(own),
        }
    }

    fn check_psks(&self, case: &Case<'_>) -> Result<(), Withdrawal> {
        let holds = |credential: &ProvenCredential| {
            let Evidence::Psk(proved) = credential.evidence else {
                return true;
            };
            let (local, remote) = case.identities(credential);
            let secret = self.policy.secret(local, remote);
            secret.is_some_and(|secret| Fingerprint::of(secret.expose()) == proved)
        };
        let all_hold = case.proof.credentials.iter().all(holds);
        all_hold.ok_or(Withdrawal::Psk)
    }
}

/// The login that the SA's user would get now. Entitlements granted by a RADIUS server are kept.
fn present_login(sa: &Established, users: Users<'_>) -> Result<Option<Login>, Withdrawal> {
    let is_barred = |name: &str| users(name).is_some_and(|user| user.disabled);
    if barred_user(&sa.remote_id, sa.login.as_deref(), &sa.proof, is_barred).is_some() {
        return Err(Withdrawal::User);
    }
    let Some(login) = sa.login.as_deref() else {
        return Ok(None);
    };
    let mut login = login.clone();
    if login.radius.is_some() {
        return Ok(Some(login));
    }
    let evidence = sa.proof.credentials.last().map(|c| &c.evidence);
    let mut names = vec![login.user.clone()];
    if let Some(Evidence::Tls(signer)) = evidence {
        names.extend(signer.chain().into_iter().flat_map(|c| c.users.clone()));
    }
    let entry = match EapAnswer::user_among(&names, users) {
        EapAnswer::User(Some((_, entry))) => entry,
        _ if login.account.is_none() => User::default(),
        _ => return Err(Withdrawal::User),
    };
    let has_password = entry.nt_hash.is_some() || login.enrolled_device().is_some();
    if evidence == Some(&Evidence::Password) && !has_password {
        return Err(Withdrawal::User);
    }
    let by_own_password = sa.basis.as_ref().is_some_and(|basis| basis.has_password)
        && login.enrolled_device().is_none();
    if by_own_password && !login.has_password_of(&entry) {
        return Err(Withdrawal::Password);
    }
    (login.grant.groups, login.grant.addresses) = (entry.groups, entry.addresses);
    Ok(Some(login))
}

impl Case<'_> {
    /// Our identity and the peer's in the round of a credential.
    fn identities<'c>(&'c self, of: &'c ProvenCredential) -> (&'c Identity, &'c Identity) {
        match of.identities.as_deref() {
            Some((local, remote)) => (local, remote),
            None => (&self.sa.local_id, &self.sa.remote_id),
        }
    }

    /// The SA's login, if a credential is that of EAP.
    fn login_of(&self, proven: &ProvenCredential) -> Option<&Login> {
        let by_auth = matches!(proven.evidence, Evidence::Psk(_) | Evidence::Signature(_));
        self.login.filter(|_| !by_auth)
    }

    /// The identity that the peer has sent in the round of a credential.
    fn claimed<'c>(&'c self, proven: &'c ProvenCredential) -> &'c Identity {
        self.login_of(proven)
            .map_or(self.identities(proven).1, |login| &login.device)
    }

    /// Whether the SA's own connection allows its outer addresses. A MOBIKE peer is restricted to
    /// the connection's addresses, so its current addresses count. For any other peer, we may have
    /// followed a NAT to an address outside the connection.
    fn is_covered_by(&self, own: &Connection) -> bool {
        let path = self.record.path;
        let is_held = self.sa.mobike.is_some() && !self.sa.initiated && !path.transport.is_tcp();
        let at_first = |(local, remote)| !is_held && own.covers(local, remote);
        own.covers(path.local.ip(), path.remote.ip()) || self.proof.ends.is_none_or(at_first)
    }

    /// Checks what the peer has proved against a connection, except the values of pre-shared keys,
    /// which do not choose among connections.
    fn meets(&self, connection: &Connection) -> Result<(), Withdrawal> {
        let mut rounds = 1;
        for credential in &self.proof.credentials {
            // The server of our own login is verified besides the responder's rounds.
            if let (true, Evidence::Tls(signer)) = (self.sa.initiated, &credential.evidence) {
                let checked = signer.check(connection, credential.round, self.trust);
                checked.map_err(Withdrawal::Certificate)?;
                continue;
            }
            self.check_round(connection, credential)?;
            rounds = credential.round + 1;
        }
        let last = connection.remote_id_in(rounds - 1);
        if self.login.is_none() && !last.matches(&self.sa.remote_id) {
            return Err(Withdrawal::Identity);
        }
        let is_protected = transcript::suffices(connection, self.sa.full_transcript);
        if rounds != connection.rounds().1 || !is_protected {
            return Err(Withdrawal::Method);
        }
        let is_early = self.proof.ppk.is_some_and(|ppk| ppk.is_early);
        let is_content = ppk::is_content(connection, is_early, || self.proof.ppk.is_some());
        is_content.ok_or(Withdrawal::Ppk)
    }

    fn check_round(&self, c: &Connection, proven: &ProvenCredential) -> Result<(), Withdrawal> {
        let round = proven.round;
        let wanted = c.remote_auth(proven.round);
        let login = self.login_of(proven);
        if !c.remote_id_in(round).matches(self.claimed(proven)) {
            return Err(Withdrawal::Identity);
        }
        let server = wanted.eap().map(|eap| &eap.server);
        let runs = |method| server.is_some_and(|s| s.methods().contains(&method));
        let (is_accepted, signer) = match &proven.evidence {
            Evidence::Psk(_) => (*wanted == RemoteAuth::Psk, None),
            // A responder that may authenticate by EAP-TLS alone may also sign (RFC 5998 §3).
            Evidence::Signature(signer) => (server.is_none() || self.sa.initiated, Some(signer)),
            Evidence::Tls(signer) => (runs(EapMethod::Tls), Some(signer)),
            Evidence::Password => (runs(EapMethod::Mschapv2), None),
            Evidence::Radius(method) => {
                let group = login.and_then(|login| login.radius.as_ref());
                let is_same = matches!(server, Some(EapServer::Radius(g)) if Some(g) == group);
                let group = group.and_then(|name| self.trust.policy.radius_group(name));
                let is_relayed = group.is_some_and(|group| group.methods.contains(method));
                (is_same && is_relayed, None)
            }
        };
        if !is_accepted || (signer.is_some() && *wanted == RemoteAuth::Psk) {
            return Err(Withdrawal::Method);
        }
        if let Some((eap, login)) = wanted.eap().zip(login)
            && (c.refuses_device(Some(login))
                || !eap.admits(&self.sa.remote_id, &login.grant.groups))
        {
            return Err(Withdrawal::NotAdmitted);
        }
        let checked = signer.map_or(Ok(()), |signer| signer.check(c, round, self.trust));
        checked.map_err(Withdrawal::Certificate)
    }

    /// Whether a connection that is tried before the SA's own would take its peer.
    fn is_taken_by(&self, other: &Connection, own: &Connection) -> bool {
        let proof = self.proof;
        let path = self.record.path;
        let (Some((local, remote)), Some(suite), Some(first)) =
            (proof.ends, proof.suite, proof.credentials.first())
        else {
            return false;
        };
        let has_refused = |credential: &ProvenCredential| match &credential.evidence {
            Evidence::Signature(signer) | Evidence::Tls(signer) => {
                signer.passed_over.contains(&other.name)
            }
            Evidence::Psk(_) | Evidence::Password | Evidence::Radius(_) => false,
        };
        let answers = || {
            let asked = self.identities(first).0;
            !proof.named_us || asked.is_equivalent(&own_identity(other, local, Some(asked.clone())))
        };
        // A peer that moves into the networks of another connection keeps its own.
        other.covers(local, remote)
            && !other.may_yield_to(own, remote)
            && other.covers(path.local.ip(), path.remote.ip())
            && !proof.credentials.iter().any(has_refused)
            && self.meets(other).is_ok()
            && allows(other, suite)
            && match self.login {
                Some(_) => other.begins_like(own),
                None => answers(),
            }
    }

    fn check_virtual_addresses(&self, connection: &Connection) -> Result<(), Withdrawal> {
        let client = PoolClient {
            policy: self.trust.policy,
            connection,
            gateway: self.record.gateway,
            identity: &self.sa.remote_id,
            login: self.login,
        };
        let is_leasable = |address: &IpAddr| {
            let offers = |pool: &&Pool| pool.spans(*address) && !pool.fixed.contains_key(address);
            client.pools(address.is_ipv4()).iter().any(offers)
                || (self.sa.has_dhcp_lease && client.dhcp_pool_of(*address).is_some())
        };
        let is_own = |address: &IpAddr| {
            let terms = client.terms();
            terms.granted.contains(address) || terms.fixed.contains(address)
        };
        let mut held = self.sa.peer_vips.iter();
        let lost = held.find(|address| !is_leasable(address) && !is_own(address));
        lost.map_or(Ok(()), |lost| Err(Withdrawal::VirtualAddress(*lost)))
    }

    /// Child SAs that were replaced count too, since they still receive.
    fn lost_children(&self, connection: &Connection) -> Vec<Loss> {
        let lacks_address = self.sa.lacks_address(connection);
        let profile = self.trust.policy.algorithms;
        let lost = self.sa.children.iter().filter_map(|child| {
            let reason = match connection.child(&child.name) {
                Some(own) if !lacks_address && self.is_within(child, own, &connection.vips) => {
                    Withdrawal::Algorithms(profile, profile.check_child_sa(child.suite).err()?)
                }
                Some(_) => Withdrawal::Selectors(child.name.clone()),
                None => Withdrawal::NoChild(child.name.clone()),
            };
            let child = Some(child.spi_in);
            Some(Loss { child, reason })
        });
        lost.collect()
    }

    /// Whether a Child SA carries only traffic of its child. Without virtual addresses `dynamic`
    /// may be any host, since selectors stay when an end moves (RFC 7296 §2.9.2). `wished` are the
    /// virtual addresses that we ask for.
    fn is_within(&self, child: &ChildRecord, config: &ChildConfig, wished: &[IpAddr]) -> bool {
        let within =
            |carried: &[TrafficSelector], allowed: &[SelectorTemplate], vips: &[IpAddr]| {
                carried.iter().all(|ts| {
                    let host = [ts.start];
                    let hosts = if vips.is_empty() { &host[..] } else { vips };
                    let mut allowed = allowed.iter().flat_map(|t| t.resolve(hosts));
                    allowed.any(|allowed| allowed.contains(ts))
                })
            };
        let mut local = self.trust.policy.local_ts(self.record, config);
        if !wished.is_empty() {
            let offered = offered_selectors(&config.local_ts, wished, self.record.path.local.ip());
            local.extend(offered.into_iter().map(SelectorTemplate::Fixed));
        }
        within(&child.local_ts, &local, &[])
            && within(&child.remote_ts, &config.remote_ts, &self.sa.peer_vips)
            && child.aliases.agree_on(&config.aliases, &child.remote_ts)
    }
}
