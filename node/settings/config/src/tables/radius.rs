//! `[radius.NAME]`: groups of RADIUS servers.

use super::authentication::KnownCredentials;
use crate::{
    Severity,
    ambiguity::{Ambiguity, AmbiguousSetting},
    exporter::Exporter,
    schema::{
        Defaults, Reader, Shape, Textual, Tracked, Value, durations, items, keywords, numbers,
        table, unplaced,
    },
    stored::StoredValue,
    tree::Node,
    validator::Validator,
    values::OuterNets,
};
use evergate_ike::{
    policy::{
        Connection, DynamicAuthorization, EapServer, EapType, GroupAttribute, Policy, RadiusGroup,
        RadiusServer, RadiusTls, RemoteAuth,
    },
    wire::is_host_name,
};
use evergate_model::Secret;
use std::{net::IpAddr, num::NonZeroU16, ops::Range, path::PathBuf, time::Duration};
use toml::Spanned;

evergate_catalog::limits! {
    /// RADIUS servers in a group. If no server answers, a login waits for each in turn.
    const MAX_SERVERS: usize = 8;
}

/// The length in bytes below which a shared secret is easy to guess from one packet (RFC 2865 §3).
const SHORT_SECRET: usize = 16;

/// The shortest wait for an answer that can be configured.
const SHORTEST_WAIT: Duration = Duration::from_millis(100);

/// The longest `conversation_timeout`. An IKE SA waits 90 s for the next step of its login.
const LONGEST_CONVERSATION: Duration = Duration::from_secs(80);

/// The port for Disconnect and CoA requests (RFC 5176 §2.3).
const DAE_PORT: u16 = 3799;

table! {
    /// `[radius.NAME]`: a group of RADIUS servers that stand in for each other.
    pub(crate) struct RadiusTable {
        /// The servers, the preferred one first. Each is an address or a host name, or a table for
        /// a server with its own secret or ports.
        #[range(items(1..=MAX_SERVERS))]
        servers: Spanned<Vec<Spanned<ServerEntry>>>,
        /// The secret that all servers share with the cluster: at least 16 random bytes.
        secret: Option<Secret>,
        /// File with [the secret](#secrets).
        secret_file: Option<Spanned<PathBuf>>,
        /// The addresses to send from: the first of a server's family that the member has.
        #[absent("as the routes choose")]
        source_addrs: Vec<IpAddr>,
        /// Set for [RADIUS over TLS](radius.md#reaching-the-servers) (RadSec).
        tls: Option<TlsTable>,
        /// The attributes of an Access-Accept that name the user's groups.
        #[default(vec![GroupAttribute::FilterId])]
        group_attributes: Vec<GroupAttribute>,
        /// The [EAP methods that are relayed](radius.md#methods-and-names), the
        /// preferred one first: `mschapv2`, `tls`, `peap`, `ttls`, `fast`, `teap`, `pwd`, `sim`,
        /// `aka`, `aka-prime`.
        #[absent("`mschapv2`; with `checks_certificate_name` also `tls`")]
        #[range(items(1..=usize::MAX))]
        methods: Option<Spanned<Vec<EapType>>>,
        /// Your statement that the servers return the name which they have verified as User-Name.
        /// Every method but `mschapv2` and `tls` needs it.
        returns_inner_name: bool,
        /// Your statement that the servers compare the name of an EAP-TLS user with the
        /// certificate. The method `tls` needs it.
        checks_certificate_name: bool,
        /// The servers' port for authentication.
        #[absent("1812; 2083 with `tls`")]
        auth_port: Option<NonZeroU16>,
        /// The servers' port for accounting.
        #[absent("1813; 2083 with `tls`")]
        acct_port: Option<NonZeroU16>,
        /// The wait for an answer after each transmission.
        #[default(Duration::from_secs(2))]
        #[range(durations(SHORTEST_WAIT..=Duration::from_secs(60)))]
        timeout: Duration,
        /// Transmissions to one server before the next server is asked.
        #[default(3)]
        #[range(numbers(1..=30))]
        tries: u32,
        /// The wait for the server within a login, during which a person may have to confirm the
        /// login.
        #[default(Duration::from_secs(60))]
        #[range(durations(SHORTEST_WAIT..=LONGEST_CONVERSATION))]
        conversation_timeout: Duration,
        /// How long a server that does not answer is asked last, if Status-Server cannot tell that
        /// it is back.
        #[default(Duration::from_secs(60))]
        dead_time: Duration,
        /// Whether the servers answer Status-Server (RFC 5997). That request is sent to servers
        /// that do not answer, during long waits, and by `ctl doctor`.
        #[default(true)]
        status_server: bool,
        /// The cluster's NAS-Identifier.
        #[default(Tracked::unset("evergate".into()))]
        nas_identifier: Tracked<String>,
        /// The cluster's NAS-IP-Address or NAS-IPv6-Address.
        #[absent("the gateway's address that a peer has connected to")]
        nas_address: Option<IpAddr>,
        /// Whether the group does the accounting for the users whom it accepts.
        accounting: bool,
        /// Whether a new or restored cluster tells the servers that it has no sessions
        /// (Accounting-On).
        #[default(true)]
        accounting_on: bool,
        /// The time between interim updates; zero for none.
        #[absent("the Acct-Interim-Interval of the Access-Accept, or none")]
        interim_interval: Option<Duration>,
        /// Whether members take Disconnect and CoA requests for the group's sessions (dynamic
        /// authorization, RFC 5176).
        dae: bool,
        /// The UDP port for Disconnect and CoA requests.
        #[default(Tracked::unset(DAE_PORT))]
        #[range(numbers(1..=u16::MAX))]
        dae_port: Tracked<u16>,
        /// The hosts that may send Disconnect and CoA requests.
        #[absent("the servers")]
        dae_clients: Vec<OuterNets>,
        /// Whether Disconnect and CoA requests without Event-Timestamp are ignored.
        dae_require_timestamp: bool,
    }
}

table! {
    /// `[[radius.NAME.servers]]`: a server that differs from its group.
    pub(crate) struct ServerTable {
        /// The address or host name of the server.
        address: ServerHost,
        /// The secret that this server shares with the cluster.
        #[absent("that of the group")]
        secret: Option<Secret>,
        /// File with [the secret](#secrets).
        secret_file: Option<Spanned<PathBuf>>,
        /// The server's port for authentication.
        #[absent("that of the group")]
        auth_port: Option<NonZeroU16>,
        /// The server's port for accounting.
        #[absent("that of the group")]
        acct_port: Option<NonZeroU16>,
    }
}

table! {
    /// `[radius.NAME.tls]`: the credentials for RADIUS over TLS (RFC 6614).
    pub(crate) struct TlsTable {
        /// The CAs of the servers' certificates.
        cacert: Spanned<PathBuf>,
        /// Our certificate and its intermediates. Its key is in a `[secrets.NAME]` table.
        cert: Spanned<PathBuf>,
        /// The name that the servers' certificates have.
        #[absent("each server's own")]
        server_name: Option<ServerHost>,
    }
}

keywords!(GroupAttribute, "an attribute that names groups":
    "filter-id" | "Filter-Id" => FilterId, "class" | "Class" => Class);

/// An entry of `servers`: a table, or only its address.
#[derive(Clone, Debug)]
pub(crate) struct ServerEntry(ServerTable);

impl Value for ServerEntry {
    fn shape() -> Shape {
        Shape::TextOrTable(ServerTable::schema())
    }

    fn read(node: &Node<'_>, reader: &mut Reader) -> Option<Self> {
        if node.get_ref().is_table() {
            return ServerTable::read(node, reader).map(Self);
        }
        Some(Self(ServerTable {
            address: ServerHost::read(node, reader)?,
            secret: None,
            secret_file: None,
            auth_port: None,
            acct_port: None,
        }))
    }

    fn write(&self, defaults: Defaults) -> Option<toml::Value> {
        let table = self.0.write(defaults)?;
        match table.as_table()?.len() {
            1 => self.0.address.write(defaults),
            _ => Some(table),
        }
    }
}

/// A server: its address in canonical form, or its name.
#[derive(Clone, Debug)]
pub(crate) struct ServerHost(String);

impl Textual for ServerHost {
    const SHAPE: Shape = Shape::Text(["address or host name", "addresses or host names"]);
    const EXPECTED: &'static str = "an IP address or the name of a host, without a port";

    fn parse(text: &str) -> Result<Self, String> {
        match text.parse::<IpAddr>() {
            Ok(ip) if !ip.is_unspecified() && !ip.is_multicast() => {
                Ok(Self(ip.to_canonical().to_string()))
            }
            Err(_) if is_host_name(text) => Ok(Self(text.to_owned())),
            _ => Err(format!("{text:?} is not a server")),
        }
    }

    fn text(&self) -> String {
        self.0.clone()
    }
}

/// An EAP method that may be relayed.
impl Textual for EapType {
    const SHAPE: Shape = Shape::Text(["EAP method", "EAP methods"]);
    const EXPECTED: &'static str =
        "mschapv2, tls, peap, ttls, fast, teap, pwd, sim, aka or aka-prime";

    fn parse(text: &str) -> Result<Self, String> {
        let wanted = text.strip_prefix("eap-").unwrap_or(text);
        let found = Self::RELAYABLE.iter().find(|(name, _)| *name == wanted);
        let found = found.map(|(_, method)| *method);
        found.ok_or_else(|| format!("{text:?} is not a method that can be relayed"))
    }

    fn text(&self) -> String {
        let found = Self::RELAYABLE.iter().find(|(_, method)| method == self);
        found.map_or_else(|| self.0.to_string(), |(name, _)| (*name).to_owned())
    }
}

/// The default ports for authentication and accounting (RFC 2865 §3, RFC 2866 §3, RFC 6614 §2.1).
fn default_ports(has_tls: bool) -> [u16; 2] {
    match has_tls {
        true => [2083, 2083],
        false => [1812, 1813],
    }
}

/// The methods in which somebody is known to check the user's name.
pub(crate) fn default_methods(checks_certificate_name: bool) -> Vec<EapType> {
    match checks_certificate_name {
        true => vec![EapType::MSCHAPV2, EapType::TLS],
        false => vec![EapType::MSCHAPV2],
    }
}

/// Gives the only group to the connections that name none, so that they compare equal to those that
/// name it.
pub(crate) fn name_only_group(policy: &mut Policy) {
    let [only] = &policy.radius[..] else {
        return;
    };
    let has_login = |connection: &Connection| connection.remote_eap().is_some();
    policy
        .connections
        .update(has_login, |Connection { auth, .. }| {
            let last = auth.more_remote.last_mut().map(|round| &mut round.auth);
            if let RemoteAuth::Eap(eap) = last.unwrap_or(&mut auth.remote)
                && let EapServer::Radius(name) = &mut eap.server
                && name.is_empty()
            {
                name.clone_from(&only.name);
            }
        });
}

impl Validator<'_> {
    pub(crate) fn radius_group(
        &mut self,
        name: &Spanned<String>,
        table: RadiusTable,
        known: &KnownCredentials<'_>,
    ) -> RadiusGroup {
        self.name(name, "RADIUS group");
        let dae = self.dynamic_authorization(name, &table);
        let methods = self.relayed_methods(name.get_ref(), &table);
        let has_tls = table.tls.is_some();
        let [auth_port, acct_port] = default_ports(has_tls);
        let usual = RadiusServer {
            host: String::new(),
            auth_port: table.auth_port.map_or(auth_port, NonZeroU16::get),
            acct_port: table.acct_port.map_or(acct_port, NonZeroU16::get),
            secret: self.radius_secret(table.secret, table.secret_file, name.span()),
        };
        let servers = self.radius_servers(table.servers.into_inner(), &usual);
        let needs_own = dae.as_ref().is_some_and(|dae| !dae.clients.is_empty());
        let needs_each = !has_tls || (dae.is_some() && !needs_own);
        if (needs_own && usual.secret.is_none())
            || (needs_each && servers.iter().any(|s| s.secret.is_none()))
        {
            self.error(name.span(), "expected either \"secret\" or \"secret_file\"");
        }
        if !(1..=253).contains(&table.nas_identifier.value.len()) {
            let what = "nas_identifier does not fit an attribute, expected 1 to 253 bytes";
            self.error(table.nas_identifier.span(), what);
        }
        RadiusGroup {
            name: name.get_ref().clone(),
            servers,
            secret: usual.secret,
            source_addrs: table.source_addrs,
            tls: table.tls.and_then(|tls| self.radius_tls(tls, known)),
            group_attributes: table.group_attributes,
            returns_inner_name: table.returns_inner_name,
            conversation_timeout: table.conversation_timeout,
            accounting_on: table.accounting_on,
            methods,
            checks_certificate_name: table.checks_certificate_name,
            timeout: table.timeout,
            tries: table.tries,
            dead_time: table.dead_time,
            status_server: table.status_server,
            nas_identifier: table.nas_identifier.value,
            nas_address: table.nas_address,
            accounting: table.accounting,
            interim_interval: table.interim_interval,
            dae,
        }
    }

    fn relayed_methods(&mut self, group: &str, table: &RadiusTable) -> Vec<EapType> {
        let Some(given) = &table.methods else {
            self.unstated.methods.push(group.to_owned());
            return default_methods(table.checks_certificate_name);
        };
        if given.get_ref().contains(&EapType::TLS) && !table.checks_certificate_name {
            let found = Ambiguity {
                name: group.to_owned(),
                setting: AmbiguousSetting::CertificateName,
                text: "with tls the holder of a certificate can claim anybody's name, expected checks_certificate_name = true once the servers compare the name with the certificate".to_owned(),
            };
            self.ambiguous(given.span(), found);
        }
        let mut methods = Vec::new();
        for method in given.get_ref() {
            if method.has_inner_name() && !table.returns_inner_name {
                let what = format!(
                    "with {} a user can claim anybody's name, expected returns_inner_name = true once the servers return the name that they have verified",
                    method.text()
                );
                self.error(given.span(), what);
            }
            if !methods.contains(method) {
                methods.push(*method);
            }
        }
        methods
    }

    /// Reads a shared secret, if one is given. One that is refused counts as given.
    fn radius_secret(
        &mut self,
        secret: Option<Secret>,
        file: Option<Spanned<PathBuf>>,
        span: Range<usize>,
    ) -> Option<Secret> {
        if secret.is_none() && file.is_none() {
            return None;
        }
        let secret = self.secret(secret, file, span.clone());
        if secret.as_ref().is_some_and(|s| s.len() < SHORT_SECRET) {
            let what = format!(
                "the secret has fewer than {SHORT_SECRET} bytes: an attacker who sees one packet \
                 can guess at it, and then read the keys of logins"
            );
            self.problem(span, Severity::Warning, what);
        }
        Some(secret.unwrap_or_default())
    }

    fn radius_tls(&mut self, table: TlsTable, known: &KnownCredentials<'_>) -> Option<RadiusTls> {
        let authorities = self.ca_certificates(&table.cacert).into_iter();
        Some(RadiusTls {
            authorities: authorities.map(|certificate| certificate.der).collect(),
            credential: self.credential(&table.cert, known)?,
            server_name: table.server_name.map(|name| name.0),
        })
    }

    /// Reads the servers. A setting that a server omits is taken from `usual`.
    fn radius_servers(
        &mut self,
        given: Vec<Spanned<ServerEntry>>,
        usual: &RadiusServer,
    ) -> Vec<RadiusServer> {
        let mut servers: Vec<RadiusServer> = Vec::new();
        for entry in given.into_iter().take(MAX_SERVERS) {
            let span = entry.span();
            let ServerEntry(table) = entry.into_inner();
            let ServerHost(host) = table.address;
            if servers.iter().any(|server| server.host == host) {
                let what = format!("server {host:?} is named twice, expected once");
                self.error(span.clone(), what);
            }
            let own = self.radius_secret(table.secret, table.secret_file, span);
            servers.push(RadiusServer {
                host,
                auth_port: table.auth_port.map_or(usual.auth_port, NonZeroU16::get),
                acct_port: table.acct_port.map_or(usual.acct_port, NonZeroU16::get),
                secret: own.or_else(|| usual.secret.clone()),
            });
        }
        servers
    }

    fn dynamic_authorization(
        &mut self,
        name: &Spanned<String>,
        table: &RadiusTable,
    ) -> Option<DynamicAuthorization> {
        let is_tuned = table.dae_port.set_at.is_some() || !table.dae_clients.is_empty();
        if !table.dae && (is_tuned || table.dae_require_timestamp) {
            let what = "the settings that begin with dae_ have no effect, expected dae = true";
            self.problem(name.span(), Severity::Warning, what);
        }
        let clients = table.dae_clients.iter().cloned();
        table.dae.then(|| DynamicAuthorization {
            port: table.dae_port.value,
            clients: clients.flat_map(OuterNets::networks).collect(),
            require_timestamp: table.dae_require_timestamp,
        })
    }
}

impl Exporter<'_> {
    pub(crate) fn radius_group(&mut self, group: &RadiusGroup) -> RadiusTable {
        let RadiusGroup {
            name,
            servers,
            secret,
            source_addrs,
            tls,
            group_attributes,
            returns_inner_name,
            methods,
            checks_certificate_name,
            timeout,
            tries,
            conversation_timeout,
            dead_time,
            status_server,
            nas_identifier,
            nas_address,
            accounting,
            accounting_on,
            interim_interval,
            dae,
        } = group.clone();
        // The group gets the ports of its first server.
        let defaults = default_ports(tls.is_some());
        let ports = servers
            .first()
            .map_or(defaults, |s| [s.auth_port, s.acct_port]);
        let [auth_port, acct_port] = [0, 1].map(|at| {
            self.unless(ports[at], &defaults[at])
                .and_then(NonZeroU16::new)
        });
        let servers = servers
            .into_iter()
            .map(|s| unplaced(self.radius_server(group, ports, s)));
        let (dae_port, dae_clients, dae_require_timestamp) = match dae {
            Some(DynamicAuthorization {
                port,
                clients,
                require_timestamp,
            }) => (Tracked::set(port), clients, require_timestamp),
            None => (Tracked::unset(DAE_PORT), Vec::new(), false),
        };
        RadiusTable {
            servers: unplaced(servers.collect()),
            secret: None,
            secret_file: secret
                .map(|secret| self.store_secret(&["radius", &name], StoredValue::Secret(secret))),
            source_addrs,
            tls: tls.map(|tls| self.radius_tls(tls)),
            group_attributes,
            methods: self
                .unless(methods, &default_methods(checks_certificate_name))
                .map(unplaced),
            returns_inner_name,
            checks_certificate_name,
            auth_port,
            acct_port,
            timeout,
            tries,
            conversation_timeout,
            dead_time,
            status_server,
            nas_identifier: Tracked::set(nas_identifier),
            nas_address,
            accounting,
            accounting_on,
            interim_interval,
            dae: group.dae.is_some(),
            dae_port,
            dae_clients: dae_clients.into_iter().map(OuterNets::Net).collect(),
            dae_require_timestamp,
        }
    }

    /// A server, with only what sets it apart from its group.
    fn radius_server(
        &mut self,
        group: &RadiusGroup,
        ports: [u16; 2],
        server: RadiusServer,
    ) -> ServerEntry {
        let RadiusServer {
            host,
            auth_port,
            acct_port,
            secret,
        } = server;
        let own = secret.filter(|own| Some(own) != group.secret.as_ref());
        let place = ["radius", &group.name, &host];
        ServerEntry(ServerTable {
            secret: None,
            secret_file: own.map(|own| self.store_secret(&place, StoredValue::Secret(own))),
            auth_port: NonZeroU16::new(auth_port).filter(|port| port.get() != ports[0]),
            acct_port: NonZeroU16::new(acct_port).filter(|port| port.get() != ports[1]),
            address: ServerHost(host),
        })
    }

    fn radius_tls(&mut self, tls: RadiusTls) -> TlsTable {
        let RadiusTls {
            authorities,
            credential,
            server_name,
        } = tls;
        TlsTable {
            cacert: self.store(StoredValue::Certificates(authorities)),
            cert: self.store(StoredValue::Credential(credential)),
            server_name: server_name.map(ServerHost),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{NamedFiles, parse, parse_sent};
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
    fn eap_tls_is_relayed_only_if_the_servers_check_the_name_or_it_was_relayed_before() {
        let text = |lines: &str| format!("{SECRET}servers = ['::1']\n{lines}");
        let methods = |lines: &str, present: &Policy| {
            let files = NamedFiles::default();
            let config = parse_sent(&text(lines).into(), Path::new(""), &files, present);
            Some(config.ok()?.policy.radius[0].methods.clone())
        };
        let stored = |lines: &str| parse(&text(lines), Path::new(".")).unwrap().policy;
        let (both, checks) = (
            "methods = ['mschapv2', 'tls']",
            "checks_certificate_name = true",
        );
        let passwords = Some(vec![EapType::MSCHAPV2]);
        let with_tls = Some(vec![EapType::MSCHAPV2, EapType::TLS]);
        for present in [Policy::default(), stored(""), stored(checks)] {
            assert_eq!(methods("", &present), passwords);
            assert_eq!(methods(checks, &present), with_tls);
            assert_eq!(methods(both, &present), None);
        }
        let upgraded = stored(both);
        assert_eq!(methods("", &upgraded), with_tls);
        assert_eq!(methods(both, &upgraded), with_tls);
        assert_eq!(methods("methods = ['mschapv2']", &upgraded), passwords);
    }

    #[test]
    fn mistakes_are_named_where_they_are() {
        for (lines, line, part) in [
            ("servers = []", 3, "at least one"),
            ("servers = ['192.0.2.7:1812']", 3, "without a port"),
            ("servers = ['a.example', 'a.example']", 3, "named twice"),
            ("servers = ['::1']\ntimeout = '0'", 4, "100ms to 1m"),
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
