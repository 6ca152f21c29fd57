//! The guard against a new user who would revive the certificates of a removed one (invariant 20).

use crate::Refused;
use evergate_ike::policy::{Authority, Connection, Policy, RemoteAuth};
use evergate_state::{Bar, State};

/// Refuses a user with a removed name, if a certificate of that name may exist and would be
/// admitted. The bar is all that keeps such a certificate out, and the new entry would lift it.
pub(crate) fn check(state: &State, after: &Policy) -> Result<(), Refused> {
    let changed = after.users.difference(&state.policy().users);
    for (user, _) in changed.filter(|(name, _)| state.bar(name) == Some(Bar::Removed)) {
        let may_have_issued = |ca: &Authority| may_have_issued(state, ca, user);
        let admits = |connection: &&Connection| {
            !connection.disabled && open_to(connection, after).any(may_have_issued)
        };
        if let Some(connection) = after.connections.representatives().find(admits) {
            let (user, connection) = (user.clone(), connection.name.clone());
            return Err(Refused::RemovedName { user, connection });
        }
    }
    Ok(())
}

/// The CAs whose certificates a connection admits under more than one name.
fn open_to<'a>(
    connection: &'a Connection,
    policy: &'a Policy,
) -> impl Iterator<Item = &'a Authority> {
    let rounds = connection.remote_auths().enumerate();
    rounds.flat_map(move |(round, auth)| {
        let id = (auth.eap()).map_or(connection.remote_id_in(round), |eap| &eap.id);
        match auth.certificates() {
            RemoteAuth::Pubkey {
                authorities,
                certificates,
                ipseckey: None,
                ..
            } if certificates.is_empty() && id.exact().is_none() => match authorities.is_empty() {
                true => &policy.authorities[..],
                false => &authorities[..],
            },
            _ => &[],
        }
    })
}

/// Only of the users' CA does the cluster know what it has issued.
fn may_have_issued(state: &State, ca: &Authority, user: &str) -> bool {
    let mut own = state.pki().issuers.iter();
    own.find(|issuer| issuer.own.certificate == ca.certificate)
        .is_none_or(|issuer| issuer.issued.iter().any(|record| record.name == user))
}
