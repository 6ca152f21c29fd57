//! The identity with which we answer an initiator (RFC 7296 §3.5).

use super::AuthRequest;
use crate::{
    certificate::Certificate,
    identity::Identity,
    policy::{Connection, Credential, PublicCredential},
    sa::context::{StepContext, only},
    wire::{self, IdType, Payload},
};
use std::net::IpAddr;

impl StepContext<'_, '_> {
    /// Our identity in the first round, given the initiator's first IKE_AUTH request.
    ///
    /// A connection without `local.id` answers to every name in its certificates. Android and
    /// Apple's clients ask for the name or address that the user typed, and accept no other.
    pub(in crate::sa) fn own_identity_for(
        &self,
        connection: &Connection,
        payloads: &[Payload],
    ) -> Identity {
        let asked = only!(payloads, IdR).ok().map(Identity::from_wire);
        own_identity(connection, self.record.path.local.ip(), asked)
    }
}

impl AuthRequest {
    /// Our identity for IDr and AUTH: a name has the capitals with which this request asks for it,
    /// because Android compares the bytes.
    pub(super) fn spelling_of(&self, own: &Identity) -> Identity {
        let asked = only!(self.payloads, IdR)
            .ok()
            .filter(|id| id.kind == IdType::FQDN);
        let name = asked.and_then(|id| std::str::from_utf8(&id.data).ok());
        let spelt = name.map(|name| Identity::Fqdn(name.into()));
        let is_full = self.ppk_keys.negotiated.resumes.is_none();
        spelt
            .filter(|spelt| is_full && spelt.is_equivalent(own))
            .unwrap_or_else(|| own.clone())
    }
}

/// Our identity in the first round, at our address `local`, for an initiator that has `asked` for
/// one.
pub(in crate::sa) fn own_identity(
    connection: &Connection,
    local: IpAddr,
    asked: Option<Identity>,
) -> Identity {
    let usual = connection.own_identity(0, local);
    let asked = asked.filter(|id| !id.is_equivalent(&usual) && answers_to(connection, id));
    asked.unwrap_or(usual)
}

fn answers_to(connection: &Connection, id: &Identity) -> bool {
    let credentials = connection.auth.local.credentials();
    // Any of the credentials may be chosen to sign.
    let confirms = |credential: &Credential| match &credential.shown {
        PublicCredential::Chain(chain) => chain
            .first()
            .is_some_and(|der| Certificate::parse(der).is_ok_and(|own| own.confirms(id))),
        PublicCredential::RawKey(_) => false,
    };
    let is_open = connection.local_id.is_none() && !connection.has_rounds();
    is_open && !credentials.is_empty() && credentials.iter().all(confirms)
}
