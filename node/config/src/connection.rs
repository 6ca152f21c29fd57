//! `[connections.NAME]`: validation of a connection and its references to other tables.

use super::{
    child::Reach,
    cluster,
    credentials::KnownCredentials,
    document,
    validate::Validator,
    values::{AuthSetting, Remote, Text},
};
use evergate_ike::{
    identity::IdPattern,
    policy::{
        Authentication, Childless, Connection, EnableTcp, Fragmentation, Pool, RedirectPolicy,
        Unique,
    },
    proposal::default_ike,
    signature::Constraint,
    wire::GatewayIdentity,
};
use ipnet::IpNet;
use std::{collections::HashMap, ops::RangeInclusive, time::Duration};
use toml::Spanned;

/// The TCP port that every implementation supports (RFC 9329 §2).
const TCP_PORT: u16 = 4500;
/// Allowed fragment sizes, in bytes. Every IPv4 host accepts a 576-byte packet (RFC 791 §3.1).
const FRAGMENT_SIZES: RangeInclusive<u16> = 576..=u16::MAX;
/// Allowed request window sizes. Each response in the window is kept in the IKE SA's record.
const WINDOW_SIZES: RangeInclusive<u8> = 1..=8;

evergate_catalog::limits! {
    /// IKE SAs of one user, unless `max_devices` says otherwise. One user must not empty a pool.
    const DEFAULT_DEVICES: u16 = 10;
}

/// The default of `max_devices`. Sites, which lease nothing, may have many connections between the
/// same identities, and `unique = "never"` says that many peers share one. A login is one person's.
fn default_devices<T>(auth: &Authentication, pools: &[T], unique: Unique) -> u16 {
    let last = auth.more_remote.last().map_or(&auth.remote, |r| &r.auth);
    match last.eap().is_some() || (!pools.is_empty() && unique != Unique::Never) {
        true => DEFAULT_DEVICES,
        false => 0,
    }
}

impl Validator<'_> {
    pub(super) fn connections(
        &mut self,
        connections: Vec<(Spanned<String>, Spanned<document::ConnectionTable>)>,
        pools: &[Pool],
        known: &KnownCredentials<'_>,
    ) -> Vec<Connection> {
        let mut done = Vec::new();
        for (name, connection) in connections {
            self.name(&name, "connection");
            let mut connection = connection.into_inner();
            imply_signatures(&mut connection);
            done.push(self.connection(&name, connection, pools, known));
        }
        done
    }

    fn connection(
        &mut self,
        name: &Spanned<String>,
        c: document::ConnectionTable,
        pools: &[Pool],
        known: &KnownCredentials<'_>,
    ) -> Connection {
        let certificates = (c.send_cert, c.send_certreq);
        let (locals, remotes) = (&c.local.0, &c.remote.0);
        let local_id = locals.first().and_then(|l| l.id.clone()).map(|id| id.0);
        let remote_id = remotes.first().and_then(|r| r.id.clone()).map(|id| id.0);
        let mut auth = self.authentication(name, locals, remotes, certificates, known);
        auth.strict_eku = c.strict_eku;
        self.check_eap(name, (locals, remotes), &auth);
        auth.send_supported_auth_methods = c.send_supported_auth_methods;
        let intermediate = c.ppk_intermediate.map(|t| t.0).unwrap_or_default();
        auth.ppk = self.ppk_use(c.ppk_id, c.ppk_required, intermediate, known);
        auth.downgrade_prevention = c.downgrade_prevention.map(|t| t.0).unwrap_or_default();
        self.references(&c.pools, pools);
        let proposals = self.proposals(c.proposals, default_ike);
        let times = self.ike_times(c.rekey_time, c.reauth_time, c.over_time, c.rand_time);
        let bytes = (c.rekey_bytes, c.reauth_bytes, c.over_bytes, c.rand_bytes);
        let bytes = self.ike_volume("bytes", bytes);
        let packets = (
            c.rekey_packets,
            c.reauth_packets,
            c.over_packets,
            c.rand_packets,
        );
        let packets = self.ike_volume("packets", packets);
        let (remote_addrs, remote_names) = remotes_of(c.remote_addrs);
        let remote_port = c.remote_port.unwrap_or(500);
        let reach = Reach::of(&remote_addrs, &remote_names, remote_port);
        let children = self.children(name, c.children, reach);
        let unique = c.unique.map_or_else(Unique::default, |u| u.0);
        let devices = default_devices(&auth, &c.pools, unique);
        Connection {
            name: name.get_ref().clone(),
            local_addrs: c.local_addrs.into_iter().flat_map(|t| t.0.0).collect(),
            remote_addrs,
            remote_names,
            remote_port,
            proposals,
            local_id,
            remote_id: remote_id.unwrap_or(IdPattern::Any),
            auth,
            encap: c.encap,
            vips: c.vips.into_iter().map(|t| t.0).collect(),
            pools: c.pools.into_iter().map(Spanned::into_inner).collect(),
            rekey_time: times.rekey,
            reauth_time: times.reauth,
            over_time: times.over,
            rand_time: times.rand,
            bytes,
            packets,
            accounting: c.accounting,
            dpd_delay: c.dpd_delay.map_or(Duration::ZERO, |t| t.0),
            crash_detection: c.crash_detection.map(|t| t.0).unwrap_or_default(),
            session_resumption: c.session_resumption,
            message_id_sync: c.message_id_sync,
            window_size: self.within(c.window_size, "window_size", WINDOW_SIZES, 1),
            keyingtries: c.keyingtries,
            enable_tcp: c.enable_tcp.map_or_else(EnableTcp::default, |e| e.0),
            tcp_remote_port: self.within(
                c.tcp_remote_port,
                "tcp_remote_port",
                1..=u16::MAX,
                TCP_PORT,
            ),
            mobike: c.mobike,
            return_routability: c.return_routability,
            redirect: c
                .redirect
                .map_or(RedirectPolicy::No, |to| self.redirect(&to)),
            redirect_in_auth: c.redirect_in_auth,
            follow_redirects: c.follow_redirects,
            childless: c.childless.map_or_else(Childless::default, |c| c.0),
            unique,
            max_devices: c.max_devices.unwrap_or(devices),
            fragmentation: c.fragmentation.map_or_else(Fragmentation::default, |f| f.0),
            fragment_size: self.within(
                c.fragment_size.filter(|size| *size.get_ref() != 0),
                "fragment_size",
                FRAGMENT_SIZES,
                0,
            ),
            children,
        }
    }

    /// Reads `redirect`. The document may lack the gateways, so any name without a dot is one.
    fn redirect(&mut self, to: &Spanned<String>) -> RedirectPolicy {
        match to.get_ref().as_str() {
            "no" => RedirectPolicy::No,
            "load" => RedirectPolicy::Load,
            name if !name.contains(['.', ':']) || self.has_table("gateway", name) => {
                RedirectPolicy::Gateway(cluster::number(name))
            }
            text => {
                let outside = GatewayIdentity::from_text(text);
                if outside.is_none() {
                    let expected = "\"no\", \"load\", a gateway, a unicast address or a host name";
                    let message = format!("cannot redirect to {text:?}, expected {expected}");
                    self.error(to.span(), message);
                }
                outside.map_or(RedirectPolicy::No, RedirectPolicy::Outside)
            }
        }
    }

    /// A connection's pools must exist, each once.
    fn references(&mut self, names: &[Spanned<String>], pools: &[Pool]) {
        let mut seen = HashMap::new();
        for name in names {
            let n = name.get_ref();
            if !self.has_pools && !self.is_of_member {
                let message =
                    format!("the file has no [pools], so pool {n:?} must be in the policy already");
                self.problem(name.span(), crate::Severity::Warning, message);
            } else if !pools.iter().any(|p| p.name == *n) {
                let message = format!("there is no pool {n:?}, expected {}", known(pools));
                self.error(name.span(), message);
            } else if seen.insert(n, ()).is_some() {
                self.error(
                    name.span(),
                    format!("pool {n:?} is named twice, expected once"),
                );
            }
        }
    }
}

/// Makes `auth` default to signatures for an end that names certificates or public keys, or DNS.
fn imply_signatures(connection: &mut document::ConnectionTable) {
    let imply = |auth: &mut Option<Text<AuthSetting>>, files: usize| {
        if auth.is_none() && files > 0 {
            *auth = Some(Text(AuthSetting::Pubkey(Constraint::default())));
        }
    };
    for local in &mut connection.local.0 {
        imply(&mut local.auth, local.certs.len() + local.pubkeys.len());
    }
    for remote in &mut connection.remote.0 {
        let files = remote.certs.len() + remote.cacerts.len() + remote.pubkeys.len();
        imply(&mut remote.auth, files + usize::from(remote.ipseckey));
    }
}

/// Splits a peer's addresses into networks and DNS names.
fn remotes_of(given: Vec<Text<Remote>>) -> (Vec<IpNet>, Vec<String>) {
    let (mut addresses, mut names) = (Vec::new(), Vec::new());
    for remote in given {
        match remote.0 {
            Remote::Nets(nets) => addresses.extend(nets),
            Remote::Name(name) => names.push(name),
        }
    }
    (addresses, names)
}

/// The names of the defined pools, for an error message.
fn known(pools: &[Pool]) -> String {
    if pools.is_empty() {
        return "a [pools.NAME] table for it".to_owned();
    }
    let names: Vec<String> = pools.iter().map(|p| format!("{:?}", p.name)).collect();
    format!("one of {}", names.join(", "))
}
