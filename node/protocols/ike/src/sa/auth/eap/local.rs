//! The methods that a responder runs itself, for the cluster's own users.

use super::{
    claimed_name, question,
    responder::{Candidate, LoginExchange, Next, Wait},
    tls_verification,
};
use crate::{
    certificate::{Certificate, CertificateError, VerifiedIdentity},
    eap::{EapAnswer, EapQuestion, LoginFailure, PasswordCheck},
    identity::Identity,
    policy::{
        EapMethod, EapServer, User, is_login_name, local_user, user_identity, without_domain,
    },
    record::{Entitlements, Evidence, Login, LoginStage, ProvenUser},
    sa::{auth::AuthInput, context::StepContext},
};
use evergate_eap::{EapError, Server, ServerEvent, TlsEvidence, TlsRole, TlsTurn};

/// Maximum number of CAs that we name in TLS, as in CERTREQ.
const MAX_AUTHORITIES: usize = 32;

/// The input that a local method waits for.
#[derive(Debug)]
pub(super) enum LocalWait {
    Password,
    Tls,
    /// The entry of the user that this certificate names.
    User(TlsTurn, TlsEvidence),
    /// The verdict on the certificate. The result of the user's admission is already known, and is
    /// withheld until then.
    Certificate(TlsTurn, Result<Box<(Identity, Login)>, LoginFailure>),
}

fn ask(asked: EapQuestion, wait: LocalWait) -> Next {
    Next::ask(question(asked), Wait::Local(wait))
}

/// The local users that a certificate may belong to: the one that the peer claims to be, then its
/// names and its subject, as it spells them. A disabled user thus cannot get in under another name,
/// nor under another spelling.
fn users_of(claimed: &str, evidence: &TlsEvidence) -> Result<Vec<String>, CertificateError> {
    let own = evidence.certificates.first();
    let certificate = Certificate::parse(own.ok_or(CertificateError::Missing)?)?;
    let names = certificate.users();
    Ok(std::iter::once(local_user(claimed)).chain(names).collect())
}

impl<'e> StepContext<'_, 'e> {
    /// Offers the first of the candidates' methods.
    pub(super) fn begin_method(
        &mut self,
        exchange: &mut LoginExchange,
        mut server: Server,
        candidates: &[Candidate<'e>],
        name: String,
    ) -> Result<Next, LoginFailure> {
        let mut methods = Vec::new();
        for (connection, eap) in candidates {
            let is_alone = connection.auth.local.eap().is_some();
            for method in eap.server.methods() {
                if !methods.contains(method) && (!is_alone || method.kind().is_safe_alone()) {
                    methods.push(*method);
                }
            }
        }
        let request = server.offer(&methods, self.challenge());
        exchange.progress.stage = LoginStage::Local {
            server,
            name,
            proven: None,
        };
        request.map(Next::Send).ok_or(LoginFailure::NotAdmitted)
    }

    /// Handles a response of the method.
    pub(super) fn local_response(
        &mut self,
        exchange: &mut LoginExchange,
        packet: &[u8],
    ) -> Result<Next, LoginFailure> {
        let LoginStage::Local {
            server,
            name,
            proven,
        } = &mut exchange.progress.stage
        else {
            return Err(EapError::OutOfOrder("no method has begun").into());
        };
        match server.receive(packet, self.challenge())? {
            ServerEvent::Send(request) => Ok(Next::Send(request)),
            ServerEvent::Password(response) => {
                let id_i = &exchange.progress.id_i;
                let in_method = claimed_name(&response.name, id_i)?;
                let user = local_user(&in_method);
                // A peer that has no EAP identity of its own, as Android, names its user only here.
                if claimed_name(&[], id_i).is_ok_and(|of_device| of_device == *name) {
                    *name = in_method;
                }
                if user != local_user(name) {
                    return Err(LoginFailure::OtherName);
                }
                let check = PasswordCheck { user, response };
                Ok(ask(EapQuestion::Password(check), LocalWait::Password))
            }
            ServerEvent::Tls { data, is_first } => {
                if is_first {
                    self.begin_tls_server()?;
                }
                let step = self.tls_step(exchange.id, data)?;
                Ok(Next::ask(step, Wait::Local(LocalWait::Tls)))
            }
            ServerEvent::Success(msk) => {
                let proven = proven.take().ok_or(LoginFailure::NotAdmitted)?;
                Ok(exchange.succeed(msk, proven))
            }
            ServerEvent::Identity(_) => Err(EapError::OutOfOrder("a second identity").into()),
        }
    }

    /// Continues the method once the caller has answered.
    pub(super) fn local_answered(
        &mut self,
        exchange: &mut LoginExchange,
        wait: LocalWait,
        answer: AuthInput,
    ) -> Result<Next, LoginFailure> {
        let device = Identity::from_wire(&exchange.progress.id_i);
        let LoginStage::Local {
            server,
            name,
            proven,
        } = &mut exchange.progress.stage
        else {
            return Err(LoginFailure::Interrupted);
        };
        match (wait, answer) {
            (LocalWait::Password, AuthInput::Eap(EapAnswer::Password(proof, entry))) => {
                *proven = Some(self.admit_by_password(local_user(name), entry, device)?);
                Ok(Next::Send(server.accept_password(proof)))
            }
            (
                LocalWait::Password,
                AuthInput::Eap(EapAnswer::DevicePassword(proof, owner, entry)),
            ) => {
                let device = Login::identity_of_enrolled(&local_user(name));
                *proven = Some(self.admit_by_password(owner, entry, device)?);
                Ok(Next::Send(server.accept_password(proof)))
            }
            (LocalWait::Tls, AuthInput::Eap(EapAnswer::Tls(mut turn))) => {
                let Some(evidence) = turn.evidence.take() else {
                    return Ok(Next::Send(server.send_tls(turn)));
                };
                let users = EapQuestion::User(users_of(name, &evidence)?);
                Ok(ask(users, LocalWait::User(turn, evidence)))
            }
            (LocalWait::User(turn, evidence), AuthInput::Eap(EapAnswer::User(found))) => {
                self.verify_user(name, device, found, (turn, evidence))
            }
            (LocalWait::Certificate(turn, admitted), AuthInput::Verified(verified)) => {
                *proven = Some(self.certified(&*verified?, *admitted?));
                Ok(Next::Send(server.send_tls(turn)))
            }
            _ => Err(LoginFailure::Interrupted),
        }
    }

    fn admit_by_password(
        &mut self,
        user: String,
        entry: User,
        device: Identity,
    ) -> Result<Box<ProvenUser>, LoginFailure> {
        let id = user_identity(&user);
        let login = self.local_login(user, Some(entry), device);
        let by_password = |s: &EapServer| s.methods().contains(&EapMethod::Mschapv2);
        let proven = self.admit((id, login), by_password)?;
        self.note_eap(Evidence::Password);
        Ok(proven)
    }

    fn local_login(&self, user: String, entry: Option<User>, device: Identity) -> Login {
        let account = entry.as_ref().map(User::digest);
        let entry = entry.unwrap_or_default();
        Login {
            user,
            device,
            radius: None,
            account,
            session: self.record.id.0,
            grant: Entitlements {
                groups: entry.groups,
                addresses: entry.addresses,
                ..Entitlements::default()
            },
        }
    }

    fn tls_candidates(&self) -> Vec<Candidate<'e>> {
        let mut all = self.candidates();
        all.retain(|(_, eap)| eap.server.methods().contains(&EapMethod::Tls));
        all
    }

    fn begin_tls_server(&mut self) -> Result<(), LoginFailure> {
        let policy = self.env.policy;
        let candidates = self.tls_candidates();
        let (first, _) = *candidates.first().ok_or(LoginFailure::NotAdmitted)?;
        let trusted = candidates
            .iter()
            .filter_map(|(c, _)| c.remote_auths().last());
        let mut subjects = Vec::new();
        for authority in trusted.flat_map(|auth| auth.anchors(policy)) {
            if subjects.len() < MAX_AUTHORITIES && !subjects.contains(&authority.subject) {
                subjects.push(authority.subject.clone());
            }
        }
        self.begin_tls(&first.auth.local, TlsRole::Server(subjects))
    }

    /// Asks whether the certificate proves the claimed name to a connection that admits its user.
    /// The certificate is verified even if there is no such connection, so that a forged
    /// certificate reveals nothing about users.
    fn verify_user(
        &self,
        claimed: &str,
        device: Identity,
        found: Option<(String, User)>,
        (turn, evidence): (TlsTurn, TlsEvidence),
    ) -> Result<Next, LoginFailure> {
        let claimed = without_domain(claimed);
        let id = user_identity(claimed);
        let (user, entry) = match (found, &id) {
            (Some((user, entry)), _) => (user, Some(entry)),
            // An entry that is added later to disable the user must still be found.
            (None, Identity::Dn(_)) => {
                let first = users_of(claimed, &evidence)?.into_iter().nth(1);
                let first = first.filter(|name| is_login_name(name));
                (first.unwrap_or_else(|| local_user(claimed)), None)
            }
            (None, _) => (local_user(claimed), None),
        };
        let is_disabled = entry.as_ref().is_some_and(|entry| entry.disabled);
        let login = self.local_login(user, entry, device);
        let mut candidates = self.tls_candidates();
        let admits = |(_, eap): &Candidate<'_>| eap.admits(&id, &login.grant.groups);
        let admitted = if is_disabled {
            Err(LoginFailure::Disabled)
        } else if candidates.iter().any(admits) {
            candidates.retain(admits);
            Ok(Box::new((id.clone(), login)))
        } else {
            Err(LoginFailure::NotAdmitted)
        };
        let round = self.login().map_or(0, |(half, _)| half.rounds.current());
        let names = candidates.iter().map(|(c, _)| c.name.clone()).collect();
        let verification = tls_verification(id, evidence, (names, round))?;
        let wait = LocalWait::Certificate(turn, admitted);
        Ok(Next::ask(verification, Wait::Local(wait)))
    }

    fn certified(
        &mut self,
        verified: &VerifiedIdentity,
        (id, login): (Identity, Login),
    ) -> Box<ProvenUser> {
        self.note_eap(Evidence::Tls(Box::new(verified.signer.clone())));
        Box::new(ProvenUser {
            connection: verified.connection.clone(),
            id,
            login,
        })
    }
}
