//! Remote access: its state, and the entries that turn it on.

use super::{
    DocumentError, PolicyCall,
    entries::{Entries, refused},
    sites::site::{
        Violations, host_networks, local_networks, outer, own_networks, route_advice, texts,
    },
};
use crate::{
    access::audit::{self, Audited},
    pki,
};
use evergate_api::{AdminError, blocking};
use evergate_config::{PolicyTable, edit::Edited};
use evergate_handle::MemberHandle;
use evergate_ike::policy::{AccessRule, Policy, groups_in};
use evergate_ike::proposal::AlgorithmProfile;
use evergate_model::selector::{SelectorTemplate, TrafficSelector};
use evergate_proto::admin::{
    ApplyConfigResponse, ChangeUsersCaRequest, EnableRemoteAccessRequest,
    EnableRemoteAccessResponse, GatewayCertificate, IssueCertificateRequest, RemoteAccess,
    change_users_ca_request::Change,
};
use evergate_provision::authority::{HolderKey, check_gateway_name};
use evergate_state::State;
use ipnet::IpNet;
use std::{collections::BTreeSet, net::IpAddr};
use toml::{Table, toml};

/// The name of the connection, and of its pool, key and ACME certificate.
pub(super) const NAME: &str = "people";

/// The name of the users' CA in the policy.
const AUTHORITY: &str = "users";

const DEFAULT_POOL: &str = "10.99.0.0/22";

/// The keys of the new entries, and the fields of the request that they come from.
const FIELDS: [(&str, &str); 6] = [
    ("pools.people.addrs", "pool"),
    ("pools.people.dns", "dns"),
    ("pools.people.domains", "domains"),
    ("acme.people.names", "name"),
    ("connections.people.local.id", "name"),
    ("connections.people.children.net.local_ts", "local_networks"),
];

evergate_catalog::limits! {
    /// Connections, networks and groups that the state of remote access lists, of each. They are
    /// part of one message.
    const MAX_LISTED: usize = 1000;
}

fn is_enabled(policy: &Policy) -> bool {
    policy.connection(NAME).is_some() || policy.authorities.iter().any(|ca| ca.name == AUTHORITY)
}

/// Answers GetRemoteAccess.
pub(crate) async fn get(node: &MemberHandle) -> Result<RemoteAccess, AdminError> {
    let policy = node.policy();
    Ok(RemoteAccess {
        devices_awaiting_approval: node.replica.read(State::unapproved_devices) as u64,
        ..blocking(move || describe(&policy)).await?
    })
}

pub(super) fn describe(policy: &Policy) -> RemoteAccess {
    fn listed(all: impl IntoIterator<Item = impl ToString>) -> Vec<String> {
        let first = all.into_iter().take(MAX_LISTED);
        first.map(|item| item.to_string()).collect()
    }
    let own = Vec::from_iter(policy.connections.remote_access());
    let children = own.iter().flat_map(|connection| &connection.children);
    let selectors = children.flat_map(|child| &child.local_ts);
    let mut networks = BTreeSet::from_iter(selectors.flat_map(SelectorTemplate::fixed_networks));
    if own.is_empty() {
        networks.extend(local_networks(policy, &[]).unwrap_or_default());
    }
    let wholes = Vec::from_iter(
        networks
            .iter()
            .take(MAX_LISTED)
            .copied()
            .map(TrafficSelector::network),
    );
    let is_open = |rule: &&AccessRule| {
        let has_whole = |to: &TrafficSelector| wholes.iter().any(|whole| to.contains(whole));
        rule.audience.everybody && rule.except.is_empty() && rule.to.iter().any(has_whole)
    };
    let open_rules = listed(
        policy
            .access
            .rules
            .iter()
            .filter(is_open)
            .map(|rule| &rule.name),
    );
    let portal = policy.access.portal.as_ref();
    RemoteAccess {
        enabled: is_enabled(policy),
        connections: listed(own.iter().map(|c| &c.name)),
        without_rules: listed(own.iter().filter(|c| !c.access_rules).map(|c| &c.name)),
        networks: listed(networks),
        groups: listed(groups_in(
            &policy.connections,
            &policy.pools,
            &policy.access,
        )),
        address: own_address(policy).unwrap_or_default(),
        portal_url: portal.map(|portal| portal.url.clone()).unwrap_or_default(),
        devices_awaiting_approval: 0,
        open_rules,
    }
}

fn own_address(policy: &Policy) -> Option<String> {
    Some(outer(policy).first()?.addr().to_string())
}

/// Checks a request, and returns its values with their defaults.
fn checked(
    present: &Policy,
    request: &EnableRemoteAccessRequest,
) -> Result<EnableRemoteAccessResponse, DocumentError> {
    if is_enabled(present) {
        return Err(refused(&format!(
            "remote access is enabled already: there is the connection {NAME:?} or the authority {AUTHORITY:?}. `ctl set` changes them"
        )));
    }
    if present.algorithms == AlgorithmProfile::Cnsa2 {
        return Err(refused(
            "the algorithm profile cnsa2 allows no login by password",
        ));
    }
    let mut wrong = Violations::default();
    let name = match &request.name[..] {
        "" if request.acme.is_some() => Err("a public CA needs a host name".to_owned()),
        "" => own_address(present)
            .ok_or_else(|| "the host name or address that devices connect to is needed".into()),
        name => {
            let permit = Some(request.permit.to_lowercase()).filter(|domain| !domain.is_empty());
            let checked = check_gateway_name(&name.to_lowercase(), permit.as_slice());
            checked.map(|()| name.to_owned()).map_err(|e| e.to_string())
        }
    };
    let name = wrong.check("name", name);
    let local = wrong.check(
        "local_networks",
        local_networks(present, &request.local_networks),
    );
    let pool = Some(&request.pool[..]).filter(|pool| !pool.is_empty());
    let pool = host_networks(&[pool.unwrap_or(DEFAULT_POOL).to_owned()]);
    let pool = pool.and_then(|pool| beside_hosts(present, local.as_deref(), pool));
    let pool = wrong.check("pool", pool);
    for server in &request.dns {
        let parsed = server.parse::<IpAddr>();
        wrong.check(
            "dns",
            parsed.map_err(|_| format!("{server:?} is not an address")),
        );
    }
    if !wrong.0.is_empty() {
        return Err(DocumentError::Fields(wrong.0));
    }
    let pool = texts(&pool.unwrap_or_default());
    // The connection needs its certificate, but the pool can be validated alone.
    let mut trial = Entries::default();
    trial.add(PolicyTable::Pools, NAME, pool_of(request, &pool.concat()));
    trial.apply(present, &FIELDS)?;
    Ok(EnableRemoteAccessResponse {
        applied: None,
        connection: NAME.to_owned(),
        name: name.unwrap_or_default(),
        local_networks: local.iter().flatten().map(IpNet::to_string).collect(),
        advice: match request.masquerade {
            true => String::new(),
            false => route_advice(present, &pool),
        },
        pool: pool.concat(),
    })
}

/// Refuses a pool that has a gateway's address, or all local networks. A pool may be a part of a
/// local network, or one of several.
fn beside_hosts(
    policy: &Policy,
    local: Option<&[IpNet]>,
    pool: Vec<IpNet>,
) -> Result<Vec<IpNet>, String> {
    let is_taken = |other: &IpNet| pool.iter().any(|net| net.contains(other));
    if let Some(own) = own_networks(policy)
        .map(IpNet::addr)
        .find(|own| is_taken(&IpNet::from(*own)))
    {
        Err(format!("the pool has {own}, the gateway's own address"))
    } else if local.is_some_and(|all| all.iter().all(is_taken)) {
        Err("the pool has all addresses of the networks that users are to reach".into())
    } else {
        Ok(pool)
    }
}

fn pool_of(request: &EnableRemoteAccessRequest, addresses: &str) -> Table {
    toml! {
        addrs = addresses
        masquerade = (request.masquerade)
        dns = (request.dns.clone())
        domains = (request.domains.clone())
    }
}

/// The policy with remote access.
fn enabled(
    present: &Policy,
    request: &EnableRemoteAccessRequest,
) -> Result<(Edited, EnableRemoteAccessResponse), DocumentError> {
    let values = checked(present, request)?;
    let name = &values.name[..];
    let mut entries = Entries::default();
    let mut connection = toml! {
        pools = [NAME]
        remote = { auth = "eap-mschapv2" }
        children = { net = { local_ts = (values.local_networks.clone()) } }
    };
    if let Some(order) = &request.acme {
        entries.order(NAME, name, order);
        connection.extend(toml! { local = { acme = NAME } });
    } else if let Some(given) = &request.certificate {
        let chain = entries.attach("certificate", &given.chain);
        connection.extend(toml! { local = { auth = "pubkey", id = name, certs = [chain] } });
        let key = entries.attach("key", &given.key);
        entries.add(PolicyTable::Secrets, NAME, toml! { file = key });
        if !given.users_ca.is_empty() {
            let cacert = entries.attach("CA", &given.users_ca);
            let crl = entries.attach("CRL", &given.crl);
            let cacerts = vec![cacert.clone()];
            connection.extend(toml! { remote = { auth = "eap-dynamic", cacerts = cacerts } });
            entries.add(
                PolicyTable::Authorities,
                AUTHORITY,
                toml! { cacert = cacert crl = crl },
            );
        }
    }
    entries.add(PolicyTable::Pools, NAME, pool_of(request, &values.pool));
    entries.add(PolicyTable::Connections, NAME, connection);
    Ok((entries.apply(present, &FIELDS)?, values))
}

impl PolicyCall<'_> {
    /// Answers EnableRemoteAccess.
    pub(crate) async fn enable_remote_access(
        &self,
        mut request: EnableRemoteAccessRequest,
    ) -> Result<(ApplyConfigResponse, EnableRemoteAccessResponse), DocumentError> {
        // This comes first, so that a wrong request creates no CA.
        let name = checked(&self.node.policy(), &request)
            .inspect_err(|error| {
                audit::refused(self.node, &self.call, &self.arguments, error.code(), error);
            })?
            .name;
        if request.acme.is_none() && request.certificate.is_none() {
            let audited = Audited::begin(self.node, &self.call, &self.arguments).await?;
            let certified = self.certify(name, &request.permit).await;
            audited.end_with(&certified);
            request.certificate = Some(certified?);
        }
        self.apply_harmless(move |present| enabled(present, &request))
            .await
    }

    /// Creates the users' CA unless an earlier attempt has, and has it certify a new key.
    async fn certify(&self, name: String, permit: &str) -> Result<GatewayCertificate, AdminError> {
        let domain = if permit.is_empty() { &name } else { permit };
        let change = Some(Change::Create(domain.to_owned()));
        pki::change(self.node, ChangeUsersCaRequest { change }).await?;
        let key = blocking(HolderKey::generate).await??;
        let terms = IssueCertificateRequest {
            name,
            gateway: true,
            public_key: key.spki(),
            ..IssueCertificateRequest::default()
        };
        let issued = pki::issue(self.node, terms).await?;
        Ok(GatewayCertificate {
            chain: issued.certificate,
            key: key.pkcs8().to_vec(),
            users_ca: issued.authority,
            crl: issued.crl,
        })
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use evergate_proto::admin::AcmeOrder;

    pub(crate) fn parsed(text: &str) -> Policy {
        evergate_config::parse(text, ".".as_ref()).unwrap().policy
    }

    pub(crate) fn request() -> EnableRemoteAccessRequest {
        EnableRemoteAccessRequest {
            name: "vpn.example.org".into(),
            local_networks: vec!["10.1.0.0/16".into()],
            acme: Some(AcmeOrder::default()),
            ..EnableRemoteAccessRequest::default()
        }
    }

    pub(crate) fn with_remote_access() -> Policy {
        enabled(&parsed(""), &request()).unwrap().0.policy
    }

    #[test]
    fn remote_access_is_enabled_once_and_at_first_without_rules() {
        let policy = with_remote_access();
        let state = describe(&policy);
        assert!(state.enabled && state.portal_url.is_empty());
        assert_eq!(state.without_rules, [NAME]);
        assert_eq!(state.networks, ["10.1.0.0/16"]);
        assert!(matches!(
            checked(&policy, &request()),
            Err(DocumentError::Other(_))
        ));
    }

    #[test]
    fn each_wrong_field_is_named_before_a_ca_is_made() {
        let wrong = EnableRemoteAccessRequest {
            name: "a b".into(),
            pool: "10.99".into(),
            dns: vec!["resolver".into()],
            ..EnableRemoteAccessRequest::default()
        };
        let fields = |request| match checked(&parsed(""), &request) {
            Err(DocumentError::Fields(all)) => Vec::from_iter(all.into_iter().map(|e| e.key)),
            _ => Vec::new(),
        };
        assert_eq!(fields(wrong), ["name", "local_networks", "pool", "dns"]);
        let wrong = EnableRemoteAccessRequest {
            dns: vec!["10.1.0.53".into()],
            domains: vec!["a b".into()],
            ..request()
        };
        assert_eq!(fields(wrong), ["domains"]);
        let wrong = EnableRemoteAccessRequest {
            permit: "example.com".into(),
            pool: "10.1.0.0/16".into(),
            ..request()
        };
        assert_eq!(fields(wrong), ["name", "pool"]);
    }
}
