//! `[portal]`: the settings of the portal that all members share.

use crate::{
    PolicyTable, PresentTables, Severity,
    exporter::Exporter,
    schema::{Defaults, Tracked, Value, durations, items, keywords, numbers, table, unplaced},
    validator::Validator,
    values::texts::{Domain, Host, Label, Origin, Ssid, strings, typed},
};
use evergate_ike::policy::{AccessPolicy, Connection, EapMethod, Policy, Resources};
use evergate_model::portal::{Admission, ConnectMode, OidcProvider, Portal, ProfileSettings};
use std::{ops::Range, time::Duration};
use toml::Spanned;

evergate_catalog::limits! {
    /// Trusted SSIDs in a profile of the portal, and trusted domains likewise. Each is part of
    /// every profile.
    const MAX_TRUSTED_NETWORKS: usize = 64;
}

/// The `sign_in_lifetime` below which people hardly get to use a sign-in.
const SHORT_SIGN_IN: Duration = Duration::from_secs(300);

table! {
    /// `[portal]`: the settings of the portal that all members share.
    pub(crate) struct PortalTable {
        /// The address at which people open the portal: `https://HOST` or `https://HOST:PORT`.
        #[absent("there is no portal")]
        url: Option<Spanned<Origin>>,
        /// The name that the pages and the profiles show.
        #[default(Label("Evergate VPN".to_owned()))]
        title: Label,
        /// The connection that devices get. It needs `access_rules`, and must take the passwords
        /// of local users (EAP-MSCHAPv2) in a single round.
        #[default("people".to_owned())]
        connection: String,
        /// The host name or address that devices connect to.
        #[absent("the connection's identity")]
        gateway_address: Option<Host>,
        /// The time for which a person's devices work after a sign-in.
        #[default(Tracked::unset(Duration::from_secs(12 * 3600)))]
        #[range(durations(Duration::from_secs(5)..=Duration::from_secs(366 * 86_400)))]
        sign_in_lifetime: Tracked<Duration>,
        /// The time after a sign-in has lapsed for which the person's devices may still connect,
        /// and reach what signing in needs. Then they are refused until the next sign-in.
        #[default(Portal::SIGN_IN_GRACE)]
        #[range(durations(Duration::ZERO..=Duration::from_secs(366 * 86_400)))]
        sign_in_grace: Duration,
        /// The same time after the provider has refused a person's token or sent a logout, unless
        /// `sign_in_grace` ends sooner.
        #[absent("12h")]
        #[range(durations(Duration::ZERO..=Duration::from_secs(366 * 86_400)))]
        refusal_grace: Option<Duration>,
        /// The number of devices that one person may have.
        #[default(5)]
        #[range(numbers(1..=100))]
        max_devices: u16,
        /// A new device cannot log in before an administrator has
        /// [approved](../people/sso.md#approve-new-devices) it.
        approve_devices: bool,
        /// When a device connects: when the person switches the VPN on, when a name in one of the
        /// pools' domains is looked up, or whenever the device has a network.
        #[default(ConnectMode::default())]
        connect: ConnectMode,
        /// The wireless networks in which a device does not connect by itself.
        #[range(items(0..=MAX_TRUSTED_NETWORKS))]
        trusted_ssids: Vec<Ssid>,
        /// The DNS suffixes of networks in which a device does not connect by itself.
        #[range(items(0..=MAX_TRUSTED_NETWORKS))]
        trusted_domains: Vec<Domain>,
    }
}

keywords!(ConnectMode, "a rule for connecting":
    "manual" => Manual, "on-demand" => OnDemand, "always" => Always);

/// The reason why the portal's devices cannot log in, if there is one.
pub(crate) fn unusable_connection(
    portal: &Portal,
    connections: &Resources<Connection>,
) -> Option<String> {
    let name = &portal.connection;
    let takes_passwords = |connection: &Connection| {
        let eap = connection.remote_eap().filter(|_| !connection.has_rounds());
        eap.is_some_and(|eap| eap.server.methods().contains(&EapMethod::Mschapv2))
    };
    let fault = match connections.get(name) {
        None => "does not exist, expected the name of a connection with access_rules",
        Some(connection) if !connection.access_rules => {
            "admits no devices, expected access_rules = true"
        }
        Some(connection) if !takes_passwords(connection) => {
            "does not take the passwords of devices, expected a single round with remote.auth = \
             \"eap-mschapv2\" or \"eap-dynamic\""
        }
        Some(connection) if !connection.admits_devices() => {
            "cannot know the identities of devices, expected no remote.id"
        }
        Some(_) => return None,
    };
    Some(format!("the portal's connection {name:?} {fault}"))
}

impl Validator<'_> {
    /// Reads `[portal]`. An empty table says that there is no portal.
    pub(crate) fn portal(&mut self, table: Spanned<PortalTable>) -> Option<Portal> {
        let span = table.span();
        let table = table.into_inner();
        let Some(url) = table.url.clone() else {
            if table.write(Defaults::Omitted) != Some(toml::Table::new().into()) {
                let what = "missing key `url`; an empty [portal] removes the portal";
                self.error(span, what);
            }
            return None;
        };
        self.names.push((("portal", String::new()), span.start));
        if table.sign_in_lifetime.value < SHORT_SIGN_IN {
            let what = "sign_in_lifetime is below 5m: people have to sign in all the time";
            self.problem(table.sign_in_lifetime.span(), Severity::Warning, what);
        }
        Some(Portal {
            url: url.into_inner().0,
            title: table.title.0,
            connection: table.connection,
            gateway_address: table.gateway_address.map(String::from),
            sign_in_lifetime: table.sign_in_lifetime.value,
            sign_in_grace: table.sign_in_grace,
            refusal_grace: table.refusal_grace,
            max_devices: table.max_devices,
            approve_devices: table.approve_devices,
            profile: ProfileSettings {
                connect: table.connect,
                trusted_ssids: strings(table.trusted_ssids),
                trusted_domains: strings(table.trusted_domains),
            },
        })
    }

    /// Checks the portal against its connection. If the document has only one of the two tables,
    /// the other is that of the policy in force.
    pub(crate) fn check_portal(&mut self, span: Range<usize>, given: &Policy, has: &PresentTables) {
        let tables = [PolicyTable::Portal, PolicyTable::Connections];
        let present = self
            .present
            .filter(|_| tables.iter().any(|table| has.contains(*table)));
        let sources = tables.map(|table| has.contains(table).then_some(given).or(present));
        if let [Some(of_portal), Some(of_connections)] = sources
            && let Some(portal) = &of_portal.access.portal
            && let Some(what) = unusable_connection(portal, &of_connections.connections)
        {
            self.error(span.clone(), what);
        }
        let of = |table| has.contains(table).then_some(given).or(self.present);
        let tables = [PolicyTable::Oidc, PolicyTable::Access];
        if let [Some(of_providers), Some(of_rules)] = tables.map(of)
            && tables.iter().any(|table| has.contains(*table))
            && let Some(what) = ambiguous_rule(&of_providers.access, &of_rules.access)
        {
            self.error(span, what);
        }
    }
}

/// Describes a rule by which either of two providers could give rights to the people of the other.
fn ambiguous_rule(of_providers: &AccessPolicy, of_rules: &AccessPolicy) -> Option<String> {
    let admits = |provider: &&OidcProvider| provider.admission != Admission::default();
    let mut providers = of_providers.providers.iter().filter(admits);
    let one = &providers.next()?.name;
    let other = &providers.next()?.name;
    let mut rules = of_rules.rules.iter();
    let rule = rules.find(|rule| !rule.audience.everybody && rule.audience.sources.is_empty())?;
    Some(format!(
        "rule {:?} does not say whether it means the users and groups of provider {one:?} or of \
         {other:?}, expected sources",
        rule.name
    ))
}

impl Exporter<'_> {
    pub(crate) fn portal(portal: &Portal) -> PortalTable {
        let Portal {
            url,
            title,
            connection,
            gateway_address,
            sign_in_lifetime,
            sign_in_grace,
            refusal_grace,
            max_devices,
            approve_devices,
            profile:
                ProfileSettings {
                    connect,
                    trusted_ssids,
                    trusted_domains,
                },
        } = portal.clone();
        PortalTable {
            url: Some(unplaced(Origin(url))),
            title: Label(title),
            connection,
            gateway_address: gateway_address.map(Host),
            sign_in_lifetime: Tracked::set(sign_in_lifetime),
            sign_in_grace,
            refusal_grace,
            max_devices,
            approve_devices,
            connect,
            trusted_ssids: typed(trusted_ssids, Ssid),
            trusted_domains: typed(trusted_domains, Domain),
        }
    }
}
