//! The connection that admits a user, as far as the user's client must know it.

use evergate_api::{AdminError, blocking};
use evergate_handle::MemberHandle;
use evergate_ike::{
    certificate::Certificate,
    identity::IdPattern,
    policy::{
        ChildConfig, Connection, DowngradePrevention, EapMethod, EapServer, LocalAuth, Policy,
        Principal, PublicCredential, RemoteAuth, RemoteEap, SendCert, Unique, User,
        common_networks, user_identity, user_name,
    },
    signature::KeyKind,
};
use evergate_model::selector::SelectorTemplate;
use evergate_proto::admin::{ClientSettings, GetClientSettingsRequest, LoginMethod};
use std::collections::BTreeSet;

/// The settings of the first connection that admits a user.
pub async fn get(
    node: &MemberHandle,
    request: GetClientSettingsRequest,
) -> Result<ClientSettings, AdminError> {
    let name = user_name(&request.user);
    let user = name.and_then(|name| node.replica.read(|state| state.user_entry(&name).cloned()));
    let (policy, orders) = node.policy_and_orders();
    blocking(move || find(&orders.added_to(&policy), &request, user.as_ref())).await?
}

/// The settings for a device of the portal, which logs in with a password of its own.
///
/// # Errors
/// If the connection is unknown, or admits no devices or not their owner.
pub(crate) async fn for_device(
    node: &MemberHandle,
    owner: &str,
    connection: &str,
) -> Result<ClientSettings, AdminError> {
    let user = node.replica.read(|state| state.user_entry(owner).cloned());
    let user = user.ok_or_else(|| AdminError::NotFound(format!("there is no user {owner:?}")))?;
    let (policy, orders) = node.policy_and_orders();
    let owner = owner.to_owned();
    let name = connection.to_owned();
    blocking(move || of_device(&orders.added_to(&policy), &name, &owner, &user)).await?
}

fn of_device(
    policy: &Policy,
    name: &str,
    owner: &str,
    user: &User,
) -> Result<ClientSettings, AdminError> {
    let unknown = || AdminError::NotFound(format!("there is no connection {name:?}"));
    let connection = policy.connection(name).ok_or_else(unknown)?;
    if !connection.admits_devices() || connection.has_rounds() {
        return Err(AdminError::Refused(format!(
            "connection {name:?} admits no devices: it needs access_rules, the passwords of local \
             users in a single round, and no remote.id"
        )));
    }
    admits(connection, owner, Some(user))?;
    describe(policy, connection, LoginMethod::Password, owner, Some(user))
}

/// Describes the first connection that admits the user, or returns why the closest match does not.
fn find(
    policy: &Policy,
    request: &GetClientSettingsRequest,
    user: Option<&User>,
) -> Result<ClientSettings, AdminError> {
    let kind = match request.certificate {
        true => "certificates",
        false => "passwords",
    };
    let mut objection = None;
    let is_meant = |c: &&Connection| request.connection.as_ref().is_none_or(|n| *n == c.name);
    for connection in policy.connections.iter().filter(is_meant) {
        let Some(login) = login(policy, connection, request.certificate) else {
            continue;
        };
        let name = &request.user;
        let admitted = has_password(connection, login, name, user)
            .and_then(|()| admits(connection, name, user));
        match admitted.and_then(|()| describe(policy, connection, login, name, user)) {
            Ok(settings) => return Ok(settings),
            Err(error) => objection = objection.or(Some(error)),
        }
    }
    Err(objection.unwrap_or_else(|| match &request.connection {
        Some(name) if policy.connection(name).is_none() => {
            AdminError::NotFound(format!("there is no connection {name:?}"))
        }
        Some(name) => AdminError::Refused(format!(
            "connection {name:?} does not take {kind} in a single round"
        )),
        None => AdminError::Refused(format!("no connection takes {kind} in a single round")),
    }))
}

/// The method by which a connection takes a certificate, or else a password.
fn login(policy: &Policy, connection: &Connection, certificate: bool) -> Option<LoginMethod> {
    let (login, method) = match certificate {
        true => (LoginMethod::EapTls, EapMethod::Tls),
        false => (LoginMethod::Password, EapMethod::Mschapv2),
    };
    match &connection.auth.remote {
        // No built-in client authenticates twice.
        _ if connection.has_rounds() => None,
        RemoteAuth::Eap(eap) => match &eap.server {
            EapServer::Local { methods, .. } => methods.contains(&method).then_some(login),
            EapServer::Radius(_) => Some(login),
        },
        other => {
            (certificate && other.takes_certificates(policy)).then_some(LoginMethod::Signature)
        }
    }
}

/// The connection's EAP settings, if its users are local. The users and groups of a RADIUS server
/// are not known here.
fn local_eap(connection: &Connection) -> Option<&RemoteEap> {
    let eap = connection.remote_eap();
    eap.filter(|eap| matches!(eap.server, EapServer::Local { .. }))
}

/// Fails if the login needs the password of a local user, and there is none.
fn has_password(
    connection: &Connection,
    login: LoginMethod,
    name: &str,
    user: Option<&User>,
) -> Result<(), AdminError> {
    if local_eap(connection).is_some() && login == LoginMethod::Password {
        let unknown = || AdminError::NotFound(format!("there is no user {name:?}"));
        if user.ok_or_else(unknown)?.nt_hash.is_none() {
            return Err(AdminError::Refused(format!(
                "user {name:?} has no password"
            )));
        }
    }
    Ok(())
}

fn admits(connection: &Connection, name: &str, user: Option<&User>) -> Result<(), AdminError> {
    let id = user_identity(name);
    let eap = connection.remote_eap();
    let groups = user.map_or(&[][..], |user| &user.groups);
    let key = if !connection.remote_id.matches(&id) {
        "remote.id"
    } else if eap.is_some_and(|eap| !eap.id.matches(&id)) {
        "remote.eap_id"
    } else if local_eap(connection).is_some_and(|eap| !eap.admits(&id, groups)) {
        "remote.groups"
    } else {
        return Ok(());
    };
    Err(AdminError::Refused(format!(
        "user {name:?} does not match {key} of connection {:?}",
        connection.name
    )))
}

fn describe(
    policy: &Policy,
    connection: &Connection,
    login: LoginMethod,
    name: &str,
    user: Option<&User>,
) -> Result<ClientSettings, AdminError> {
    let lacks =
        |what| AdminError::Refused(format!("connection {:?} has no {what}", connection.name));
    let chain = chain(connection).ok_or_else(|| match connection.auth.local.acme() {
        Some(_) => lacks("certificate yet; `ctl certificates` shows the state of its order"),
        None => lacks("local.certs, which clients need"),
    })?;
    let principal = Principal::new(connection.source(), name);
    let own = user.filter(|_| principal.source.has_entries());
    let groups = own.map_or(&[][..], |user| &user.groups);
    let are_groups_known = connection.remote_eap().is_none() || local_eap(connection).is_some();
    let routes = policy.routes(connection, &principal, groups);
    let routes = routes.filter(|_| are_groups_known);
    let networks = |child: &ChildConfig| {
        let all = Vec::from_iter(
            child
                .local_ts
                .iter()
                .flat_map(SelectorTemplate::fixed_networks),
        );
        match &routes {
            Some(routes) => common_networks(&all, routes),
            None => all,
        }
    };
    let tunnels = connection.children.iter().filter(|child| !child.is_pass());
    let child = tunnels.min_by_key(|child| routes.is_some() && networks(child).is_empty());
    let child = child.ok_or_else(|| lacks("child"))?;
    let pools = || connection.pools.iter().filter_map(|name| policy.pool(name));
    Ok(ClientSettings {
        connection: connection.name.clone(),
        login: login.into(),
        any_peer: connection.remote_id == IdPattern::Any,
        id: connection.local_id.as_ref().map(ToString::to_string),
        certificate: chain.first().cloned().unwrap_or_default(),
        authority: chain.last().and_then(|top| root(policy, connection, top)),
        proposals: connection
            .proposals
            .iter()
            .map(ToString::to_string)
            .collect(),
        esp_proposals: child
            .esp_proposals
            .iter()
            .map(ToString::to_string)
            .collect(),
        networks: networks(child).iter().map(ToString::to_string).collect(),
        warnings: warnings(connection, user),
        domains: distinct(pools().flat_map(|pool| &pool.domains)),
        dns: distinct(pools().flat_map(|pool| &pool.dns)),
    })
}

/// The items as text, in their order. The pools of the two families often repeat each other.
fn distinct(items: impl Iterator<Item = impl ToString>) -> Vec<String> {
    let mut seen = BTreeSet::new();
    let texts = items.map(|item| item.to_string());
    texts.filter(|text| seen.insert(text.clone())).collect()
}

/// The chain for a client that requests no certificate: the first with an RSA key, or else the
/// first.
fn chain(connection: &Connection) -> Option<&Vec<Vec<u8>>> {
    let LocalAuth::Pubkey { credentials, .. } = &connection.auth.local else {
        return None;
    };
    let chains = credentials.iter().filter_map(|c| match &c.shown {
        PublicCredential::Chain(chain) => Some((c.key, chain)),
        PublicCredential::RawKey(_) => None,
    });
    let (_, chain) = chains.min_by_key(|(key, _)| *key != KeyKind::Rsa)?;
    Some(chain)
}

/// The authority of the policy that has issued a certificate. Two have the same subject while one
/// replaces the other, and then the signature decides.
fn root(policy: &Policy, connection: &Connection, top: &[u8]) -> Option<Vec<u8>> {
    let top = Certificate::parse(top).ok()?;
    let of_peers = connection.auth.remote.certificates().anchors(policy);
    let all = policy.authorities.iter().chain(of_peers);
    let has_signed = |der: &[u8]| Certificate::parse(der).is_ok_and(|c| top.is_signed_by(&c.spki));
    let named = all.filter(|authority| authority.subject == top.issuer);
    let found = named.min_by_key(|authority| !has_signed(&authority.certificate))?;
    Some(found.certificate.clone())
}

fn warnings(connection: &Connection, user: Option<&User>) -> Vec<String> {
    let auth = &connection.auth;
    let all = [
        (
            user.is_some_and(|user| user.disabled),
            "the user is disabled",
        ),
        (
            connection.pools.is_empty(),
            "the connection has no pools, and clients need an address",
        ),
        (
            matches!(auth.send_cert, SendCert::IfAsked | SendCert::Never),
            "Android and Apple's clients never ask for a certificate: leave out send_cert",
        ),
        (
            matches!(connection.unique, Unique::Keep | Unique::Replace),
            "the connection's unique setting lets a user have only one tunnel at a time",
        ),
        (
            auth.ppk.as_ref().is_some_and(|ppk| ppk.required),
            "the connection has ppk_required, and the profile has no such key",
        ),
        (
            auth.downgrade_prevention == DowngradePrevention::Require,
            "the connection requires downgrade_prevention, which these clients lack",
        ),
    ];
    let found = all.into_iter().filter(|(applies, _)| *applies);
    found.map(|(_, warning)| warning.to_owned()).collect()
}
