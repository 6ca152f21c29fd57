//! `[radius.NAME]`: groups of RADIUS servers.

mod table;

pub(crate) use table::RadiusTable;

use super::{
    credentials::KnownCredentials,
    problem::Severity,
    validate::Validator,
    values::{Text, Textual},
};
use evergate_ike::{
    policy::{
        Connection, DynamicAuthorization, EapServer, EapType, GroupAttribute, RadiusGroup,
        RadiusServer, RadiusTls, RemoteAuth,
    },
    wire::is_host_name,
};
use evergate_model::Secret;
use std::{
    net::IpAddr,
    ops::{Range, RangeInclusive},
    path::PathBuf,
    time::Duration,
};
use table::{ServerEntry, TlsTable};
use toml::Spanned;

evergate_catalog::limits! {
    /// RADIUS servers in a group. A login that finds all silent waits for each in turn.
    const MAX_SERVERS: usize = 8;
}

/// The length in bytes below which a shared secret is easy to guess from one packet (RFC 2865 §3).
const SHORT_SECRET: usize = 16;

const PORTS: RangeInclusive<u16> = 1..=u16::MAX;

/// The port of RADIUS over TLS, for authentication and accounting (RFC 6614 §2.1).
const TLS_PORT: u16 = 2083;

/// The longest `conversation_timeout`. An IKE SA waits 90 s for the next step of its login.
const LONGEST_CONVERSATION: Duration = Duration::from_secs(80);

/// A server: its address in canonical form, or its name.
#[derive(Clone, Debug)]
pub(super) struct ServerHost(String);

impl Textual for ServerHost {
    const EXPECTED: &'static str = "an IP address or the name of a host, without a port";

    fn read(text: &str) -> Result<Self, String> {
        match text.parse::<IpAddr>() {
            Ok(ip) if !ip.is_unspecified() && !ip.is_multicast() => {
                Ok(Self(ip.to_canonical().to_string()))
            }
            Err(_) if is_host_name(text) => Ok(Self(text.to_owned())),
            _ => Err(format!("{text:?} is not a server")),
        }
    }
}

/// An EAP method that may be relayed, with its name.
#[derive(Clone, Debug)]
pub(super) struct RelayedMethod(&'static str, EapType);

impl Textual for RelayedMethod {
    const EXPECTED: &'static str =
        "mschapv2, tls, peap, ttls, fast, teap, pwd, sim, aka or aka-prime";

    fn read(text: &str) -> Result<Self, String> {
        let wanted = text.strip_prefix("eap-").unwrap_or(text);
        let mut all = EapType::RELAYABLE.into_iter();
        let found = all.find(|(name, _)| *name == wanted);
        let found = found.map(|(name, kind)| Self(name, kind));
        found.ok_or_else(|| format!("{text:?} is not a method that can be relayed"))
    }
}

/// Gives the only group to the connections that name none, so that they compare equal to those that
/// name it.
pub(super) fn name_only_group(connections: &mut [Connection], groups: &[RadiusGroup]) {
    let [only] = groups else {
        return;
    };
    for auth in connections.iter_mut().map(|c| &mut c.auth) {
        let last = auth.more_remote.last_mut().map(|round| &mut round.auth);
        if let RemoteAuth::Eap(eap) = last.unwrap_or(&mut auth.remote)
            && let EapServer::Radius(name) = &mut eap.server
            && name.is_empty()
        {
            name.clone_from(&only.name);
        }
    }
}

impl Validator<'_> {
    pub(super) fn radius_groups(
        &mut self,
        groups: Vec<(Spanned<String>, Spanned<RadiusTable>)>,
        known: &KnownCredentials<'_>,
    ) -> Vec<RadiusGroup> {
        let groups = groups.into_iter();
        let groups =
            groups.map(|(name, table)| self.radius_table(&name, table.into_inner(), known));
        groups.collect()
    }

    fn radius_table(
        &mut self,
        name: &Spanned<String>,
        mut table: RadiusTable,
        known: &KnownCredentials<'_>,
    ) -> RadiusGroup {
        self.name(name, "RADIUS group");
        let dae = self.dynamic_authorization(name, &mut table);
        let has_tls = table.tls.is_some();
        let (auth_port, acct_port) = if has_tls {
            (TLS_PORT, TLS_PORT)
        } else {
            (1812, 1813)
        };
        let usual = RadiusServer {
            host: String::new(),
            auth_port: self.within(table.auth_port, "auth_port", PORTS, auth_port),
            acct_port: self.within(table.acct_port, "acct_port", PORTS, acct_port),
            secret: self.radius_secret(table.secret, table.secret_file, name.span()),
        };
        let servers = self.radius_servers(table.servers, &usual);
        let needs_own = dae.as_ref().is_some_and(|dae| !dae.clients.is_empty());
        let needs_each = !has_tls || (dae.is_some() && !needs_own);
        if (needs_own && usual.secret.is_none())
            || (needs_each && servers.iter().any(|s| s.secret.is_none()))
        {
            self.error(name.span(), "expected either \"secret\" or \"secret_file\"");
        }
        let nas_identifier = table.nas_identifier.map(|given| {
            if !(1..=253).contains(&given.get_ref().len()) {
                let what = "nas_identifier does not fit an attribute, expected 1 to 253 bytes";
                self.error(given.span(), what);
            }
            given.into_inner()
        });
        let timeout = self.radius_wait(table.timeout, "timeout", Duration::from_secs(60));
        let (given, longest) = (table.conversation_timeout, LONGEST_CONVERSATION);
        let conversation_timeout = self.radius_wait(given, "conversation_timeout", longest);
        let attributes = (table.group_attributes).map(|all| all.iter().map(|t| t.0).collect());
        RadiusGroup {
            name: name.get_ref().clone(),
            servers,
            secret: usual.secret,
            source_addrs: table.source_addrs.iter().map(|t| t.0).collect(),
            tls: table.tls.and_then(|tls| self.radius_tls(tls, known)),
            group_attributes: attributes.unwrap_or_else(|| vec![GroupAttribute::FilterId]),
            returns_inner_name: table.returns_inner_name,
            conversation_timeout: conversation_timeout.unwrap_or(Duration::from_secs(60)),
            accounting_on: table.accounting_on.unwrap_or(true),
            methods: self.relayed_methods(table.methods, table.returns_inner_name),
            checks_certificate_name: table.checks_certificate_name,
            timeout: timeout.unwrap_or(Duration::from_secs(2)),
            tries: self.within(table.tries, "tries", 1..=30, 3),
            dead_time: table.dead_time.map_or(Duration::from_secs(60), |t| t.0),
            status_server: table.status_server.unwrap_or(true),
            nas_identifier: nas_identifier.unwrap_or_else(|| "evergate".to_owned()),
            nas_address: table.nas_address.map(|t| t.0),
            accounting: table.accounting,
            interim_interval: table.interim_interval.map(|t| t.0),
            dae,
        }
    }

    fn relayed_methods(
        &mut self,
        given: Option<Spanned<Vec<Text<RelayedMethod>>>>,
        returns_inner_name: bool,
    ) -> Vec<EapType> {
        let Some(given) = given else {
            return vec![EapType::MSCHAPV2, EapType::TLS];
        };
        let (span, mut methods) = (given.span(), Vec::new());
        for RelayedMethod(name, kind) in given.into_inner().into_iter().map(|t| t.0) {
            if kind.has_inner_name() && !returns_inner_name {
                let what = format!(
                    "with {name} a user can claim anybody's name, expected returns_inner_name = true once the servers return the name that they have verified"
                );
                self.error(span.clone(), what);
            }
            if !methods.contains(&kind) {
                methods.push(kind);
            }
        }
        if methods.is_empty() {
            self.error(span, "there are no methods, expected at least one");
        }
        methods
    }

    /// Reads a shared secret, if one is given. One that is refused counts as given.
    fn radius_secret(
        &mut self,
        secret: Option<Text<Secret>>,
        file: Option<Spanned<PathBuf>>,
        span: Range<usize>,
    ) -> Option<Secret> {
        if secret.is_none() && file.is_none() {
            return None;
        }
        let secret = self.secret(secret, file, span.clone());
        if secret.as_ref().is_some_and(|s| s.len() < SHORT_SECRET) {
            let what = format!(
                "the secret has fewer than {SHORT_SECRET} bytes: whoever sees one packet can guess at it, and then read the keys of logins"
            );
            self.problem(span, Severity::Warning, what);
        }
        Some(secret.unwrap_or_default())
    }

    fn radius_wait(
        &mut self,
        given: Option<Spanned<Text<Duration>>>,
        key: &str,
        longest: Duration,
    ) -> Option<Duration> {
        let given = given?;
        if !(Duration::from_millis(100)..=longest).contains(&given.get_ref().0) {
            let longest = longest.as_secs();
            let what = format!("{key} is out of range, expected 100ms to {longest}s");
            self.error(given.span(), what);
        }
        Some(given.into_inner().0)
    }

    fn radius_tls(&mut self, table: TlsTable, known: &KnownCredentials<'_>) -> Option<RadiusTls> {
        let authorities = self.ca_certificates(&table.cacert).into_iter();
        Some(RadiusTls {
            authorities: authorities.map(|certificate| certificate.der).collect(),
            credential: self.credential(&table.cert, known)?,
            server_name: table.server_name.map(|name| name.0.0),
        })
    }

    /// Reads the servers. What one of them does not say is as `usual`.
    fn radius_servers(
        &mut self,
        given: Spanned<Vec<Spanned<ServerEntry>>>,
        usual: &RadiusServer,
    ) -> Vec<RadiusServer> {
        let count = given.get_ref().len();
        if !(1..=MAX_SERVERS).contains(&count) {
            let what = format!("there are {count} servers, expected 1 to {MAX_SERVERS}");
            self.error(given.span(), what);
        }
        let mut servers: Vec<RadiusServer> = Vec::new();
        for entry in given.into_inner().into_iter().take(MAX_SERVERS) {
            let (span, ServerEntry(table)) = (entry.span(), entry.into_inner());
            let ServerHost(host) = table.address.0;
            if servers.iter().any(|server| server.host == host) {
                let what = format!("server {host:?} is named twice, expected once");
                self.error(span.clone(), what);
            }
            let own = self.radius_secret(table.secret, table.secret_file, span);
            servers.push(RadiusServer {
                host,
                auth_port: self.within(table.auth_port, "auth_port", PORTS, usual.auth_port),
                acct_port: self.within(table.acct_port, "acct_port", PORTS, usual.acct_port),
                secret: own.or_else(|| usual.secret.clone()),
            });
        }
        servers
    }

    fn dynamic_authorization(
        &mut self,
        name: &Spanned<String>,
        table: &mut RadiusTable,
    ) -> Option<DynamicAuthorization> {
        let is_tuned = table.dae_port.is_some() || !table.dae_clients.is_empty();
        if !table.dae && (is_tuned || table.dae_require_timestamp) {
            let what = "the settings that begin with dae_ have no effect, expected dae = true";
            self.problem(name.span(), Severity::Warning, what);
        }
        let clients = std::mem::take(&mut table.dae_clients).into_iter();
        table.dae.then_some(DynamicAuthorization {
            port: self.within(table.dae_port.take(), "dae_port", PORTS, 3799),
            clients: clients.flat_map(|t| t.0.0).collect(),
            require_timestamp: table.dae_require_timestamp,
        })
    }
}

#[cfg(test)]
mod tests {
    use crate::parse;
    use std::path::Path;

    const SECRET: &str = "[radius.corp]\nsecret = 'sixteen bytes or more'\n";

    #[test]
    fn a_group_needs_only_servers_and_a_secret() {
        let text = format!("{SECRET}servers = ['2001:DB8::0:7', 'aaa.example']\ndae = true");
        let config = parse(&text, Path::new(".")).unwrap();
        let group = config.policy.radius_group("").unwrap();
        let hosts: Vec<_> = group.servers.iter().map(|s| &s.host[..]).collect();
        assert_eq!(hosts, ["2001:db8::7", "aaa.example"]);
        let dae_port = group.dae.as_ref().unwrap().port;
        assert_eq!(
            [
                group.servers[1].auth_port,
                group.servers[1].acct_port,
                dae_port
            ],
            [1812, 1813, 3799]
        );
        assert!(config.warnings.is_empty() && !format!("{group:?}").contains("sixteen"));
    }

    #[test]
    fn mistakes_are_named_where_they_are() {
        for (lines, line, part) in [
            ("servers = []", 3, "expected 1 to 8"),
            ("servers = ['192.0.2.7:1812']", 3, "without a port"),
            ("servers = ['a.example', 'a.example']", 3, "named twice"),
            ("servers = ['::1']\ntimeout = '0'", 4, "100ms to 60s"),
            ("servers = ['::1']\nnas_identifier = ''", 4, "1 to 253"),
            ("servers = ['::1']\nmethods = []", 4, "at least one"),
            ("servers = ['::1']\nmethods = ['md5']", 4, "can be relayed"),
            (
                "servers = ['::1']\nmethods = ['peap']",
                4,
                "returns_inner_name",
            ),
            ("servers = ['::1']\nsecret_file = 'x'", 1, "either"),
        ] {
            let found = parse(&format!("{SECRET}{lines}"), Path::new(".")).unwrap_err();
            assert!(
                found[0].line == line && found[0].message.contains(part),
                "{found:?}"
            );
        }
        let text = "[radius.corp]\nservers = ['::1']\nsecret = 'testing123'\ndae_port = 1700";
        assert_eq!(parse(text, Path::new(".")).unwrap().warnings.len(), 2);
    }

    #[test]
    fn a_server_may_have_its_own_secret_and_ports() {
        let own = "{ address = '::2', secret = 'another of sixteen bytes', auth_port = 1645 }";
        let config = parse(&format!("{SECRET}servers = ['::1', {own}]"), Path::new(".")).unwrap();
        let servers = config.policy.radius[0].servers.iter();
        let read = servers.map(|s| (s.auth_port, s.acct_port, s.secret.as_ref().unwrap().len()));
        assert_eq!(Vec::from_iter(read), [(1812, 1813, 21), (1645, 1813, 24)]);
        let alone = |servers: &str| {
            parse(
                &format!("[radius.r]\nservers = [{servers}]"),
                Path::new("."),
            )
        };
        assert!(alone(own).is_ok() && alone(&format!("'::1', {own}")).is_err());
    }
}
