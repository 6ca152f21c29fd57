//! Post-quantum pre-shared keys (RFC 8784). A PPK is mixed into the IKE SA's keys so that breaking
//! the key exchange later does not reveal them.

use crate::{
    policy::{Connection, Policy, PpkIntermediate, PpkUse},
    record::{Negotiated, UsedPpk},
    sa::{
        Failure,
        context::{Refused, find_notify, notify},
    },
    wire::{Auth, Message, NotifyType, Payload},
};

/// The only type of PPK_ID that we use: fixed (RFC 8784 §5.1).
pub(super) const FIXED: u8 = 2;

/// Whether an IKE_SA_INIT message announces PPK support.
pub(in crate::sa) fn announced(init: &[u8]) -> bool {
    Message::parse(init).is_ok_and(|m| find_notify(&m.payloads, NotifyType::USE_PPK).is_some())
}

/// The notify for our IKE_SA_INIT request, if we would use a PPK in IKE_AUTH.
pub(in crate::sa) fn announcement(connection: &Connection) -> Option<Payload> {
    let ppk = connection.auth.ppk.as_ref()?;
    (ppk.id.is_some() && ppk.allows_auth()).then(|| notify(NotifyType::USE_PPK, Vec::new()))
}

/// The notify that agrees to an IKE_SA_INIT request, if one of these connections may have a PPK.
pub(in crate::sa) fn agreement<'a>(
    request: &[Payload],
    mut connections: impl Iterator<Item = &'a Connection>,
) -> Option<Payload> {
    find_notify(request, NotifyType::USE_PPK)?;
    let has_one = connections.any(|c| c.auth.ppk.is_some());
    has_one.then(|| notify(NotifyType::USE_PPK, Vec::new()))
}

/// The keys of an IKE SA, and whether a PPK is mixed in.
#[derive(Debug)]
pub(in crate::sa) struct PpkKeys {
    pub(in crate::sa) negotiated: Negotiated,
    pub(in crate::sa) used: bool,
}

impl PpkKeys {
    /// The keys without a PPK.
    pub(in crate::sa) fn plain(negotiated: Negotiated) -> Self {
        Self {
            negotiated,
            used: false,
        }
    }

    /// Mixes in the PPK with this identity, if it is known.
    fn with(negotiated: &Negotiated, policy: &Policy, id: &[u8]) -> Option<Self> {
        let ppk = policy.ppk(id)?;
        let mut mixed = negotiated.clone();
        mixed.keys = mixed.keys.with_ppk(mixed.suite.prf, &ppk.secret);
        mixed.ppk = Some(UsedPpk::new(&ppk.secret, false));
        Some(Self {
            negotiated: mixed,
            used: true,
        })
    }
}

/// Selects the keys and the matching AUTH payload from the initiator's request (RFC 8784 §3).
pub(super) fn of_request(
    negotiated: &Negotiated,
    policy: &Policy,
    payloads: &[Payload],
    auth: Option<&Auth>,
) -> Result<(PpkKeys, Option<Auth>), Refused> {
    let plain = || PpkKeys::plain(negotiated.clone());
    // Both ends must have announced support.
    let both = || announced(&negotiated.init_request) && announced(&negotiated.init_response);
    let named = find_notify(payloads, NotifyType::PPK_IDENTITY).filter(|_| both());
    let (Some(named), Some(auth)) = (named, auth) else {
        return Ok((plain(), auth.cloned()));
    };
    let id = match named.data.split_first() {
        Some((&FIXED, id)) => Some(id),
        _ => None,
    };
    if let Some(mixed) = id.and_then(|id| PpkKeys::with(negotiated, policy, id)) {
        return Ok((mixed, Some(auth.clone())));
    }
    match find_notify(payloads, NotifyType::NO_PPK_AUTH) {
        Some(without) => {
            let auth = Auth {
                method: auth.method,
                data: without.data.clone(),
            };
            Ok((plain(), Some(auth)))
        }
        None => Err(Refused::new(
            NotifyType::AUTHENTICATION_FAILED,
            Failure::UnknownPpk,
        )),
    }
}

/// Whether these keys meet the connection's PPK requirement.
pub(in crate::sa) fn suffices(connection: &Connection, mixed: &PpkKeys) -> bool {
    is_content(connection, mixed.negotiated.has_ppk(), || mixed.used)
}

/// Whether an initiator that has named no PPK yet may still meet the connection's requirement.
pub(super) fn may_suffice(connection: &Connection, negotiated: &Negotiated) -> bool {
    is_content(connection, negotiated.has_ppk(), || {
        announced(&negotiated.init_request)
    })
}

/// Whether a connection's requirement is met. `is_early` tells whether IKE_INTERMEDIATE had a PPK,
/// and `in_auth` whether IKE_AUTH has one.
pub(in crate::sa) fn is_content(
    connection: &Connection,
    is_early: bool,
    in_auth: impl Fn() -> bool,
) -> bool {
    connection
        .auth
        .ppk
        .as_ref()
        .is_none_or(|ppk| !ppk.required || is_early || (ppk.allows_auth() && in_auth()))
}

impl PpkUse {
    /// Whether it is enough to mix the PPK in during IKE_AUTH.
    fn allows_auth(&self) -> bool {
        self.intermediate != PpkIntermediate::Require
    }
}

/// The initiator's keys with its PPK mixed in, and the PPK_IDENTITY notify; `None` if IKE_AUTH
/// adds no PPK.
pub(in crate::sa) fn of_initiator(
    negotiated: &Negotiated,
    policy: &Policy,
    connection: &Connection,
) -> Result<Option<(PpkKeys, Payload)>, Failure> {
    let ppk = connection.auth.ppk.as_ref();
    let Some(ppk) = ppk.filter(|_| !negotiated.has_ppk()) else {
        return Ok(None);
    };
    let id = ppk.id.as_deref();
    let id = id.filter(|_| ppk.allows_auth() && announced(&negotiated.init_response));
    let mixed = id.and_then(|id| Some((PpkKeys::with(negotiated, policy, id)?, id)));
    match mixed {
        Some((mixed, id)) => {
            let data = [&[FIXED], id].concat();
            Ok(Some((mixed, notify(NotifyType::PPK_IDENTITY, data))))
        }
        None if ppk.required => Err(Failure::UnknownPpk),
        None => Ok(None),
    }
}
