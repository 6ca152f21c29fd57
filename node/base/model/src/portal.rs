//! The portal, and the OpenID providers at which people sign in.

use crate::Secret;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// The settings of the portal that all members share.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Portal {
    /// The origin at which people reach the portal: `https://HOST` or `https://HOST:PORT`.
    pub url: String,
    /// The name that the pages and the profiles show.
    pub title: String,
    /// The connection that devices get, which has `access_rules` and takes passwords.
    pub connection: String,
    /// The host name or address that devices connect to; by default the connection's identity.
    pub gateway_address: Option<String>,
    /// The time for which a sign-in is fresh.
    pub sign_in_lifetime: Duration,
    /// The time after that for which devices may still connect, so that the person can sign in.
    #[serde(default = "Portal::default_sign_in_grace")]
    pub sign_in_grace: Duration,
    /// The time after a refusal by the provider for which devices may still connect; by default
    /// [`Self::REFUSAL_GRACE`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub refusal_grace: Option<Duration>,
    /// The number of devices that one person may have.
    pub max_devices: u16,
    /// Whether a new device cannot log in before an administrator has approved it.
    #[serde(default)]
    pub approve_devices: bool,
    /// The settings of the profiles.
    pub profile: ProfileSettings,
}

/// When a client connects.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum ConnectMode {
    /// When the person switches the VPN on.
    #[default]
    Manual,
    /// When a name in one of the pools' domains is looked up.
    OnDemand,
    /// Whenever the device has a network.
    Always,
}

/// What a profile says beside how to log in.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProfileSettings {
    /// When the client connects.
    pub connect: ConnectMode,
    /// The SSIDs of wireless networks in which the client does not connect by itself.
    pub trusted_ssids: Vec<String>,
    /// The DNS suffixes of networks in which the client does not connect by itself.
    pub trusted_domains: Vec<String>,
}

/// An OpenID provider, with the client that is registered there for the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OidcProvider {
    /// Unique name, which the button for signing in shows.
    pub name: String,
    /// The issuer's URL, exactly as tokens have it (OpenID Connect Discovery 1.0 §4.3).
    pub issuer: String,
    /// The client's identifier.
    pub client_id: String,
    /// The client's secret; `None` for a public client.
    pub client_secret: Option<Secret>,
    /// The CAs that are trusted for TLS with the provider, in DER; if empty, those of the host.
    pub authorities: Vec<Vec<u8>>,
    /// The scopes to ask for, `openid` among them.
    pub scopes: Vec<String>,
    /// The claim from which a person's user name is taken at the first sign-in.
    pub name_claim: String,
    /// The claim with a person's groups. Dots lead into nested objects.
    pub groups_claim: String,
    /// A claim without which no domain admits a person.
    pub domain_claim: Option<String>,
    /// Whether an e-mail address counts as verified, whatever the provider says.
    #[serde(default)]
    pub trust_email: bool,
    /// The parameters of the authorisation request that ask for a refresh token, each as
    /// `NAME=VALUE`; `None` for those of OpenID Connect Core 1.0 §11.
    pub offline_parameters: Option<Vec<String>>,
    /// The longest time since the person last authenticated at the provider (OpenID Connect Core
    /// 1.0 §3.1.2.1); `None` leaves that to the provider.
    pub max_age: Option<Duration>,
    /// The interval at which the provider is asked whether a sign-in still holds.
    pub check_interval: Duration,
    /// Whether a sign-in at the portal needs a refresh token, without which it cannot be checked.
    pub require_refresh_token: bool,
    /// The people who may sign in at the portal.
    pub admission: Admission,
    /// The people who may sign in at the console.
    pub console: ConsoleGroups,
}

/// The people of a provider who may use the portal. One matching part is enough.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Admission {
    /// People with one of these groups.
    pub groups: Vec<String>,
    /// People with a verified e-mail address in one of these domains, which are in lower case.
    pub domains: Vec<String>,
    /// Everybody whom the provider signs in.
    pub everybody: bool,
}

/// The groups that give each role of the console. A person gets the highest role.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConsoleGroups {
    /// The groups of readers.
    pub readers: Vec<String>,
    /// The groups of operators.
    pub operators: Vec<String>,
    /// The groups of administrators.
    pub administrators: Vec<String>,
}

impl Portal {
    /// The default of [`Self::sign_in_grace`].
    pub const SIGN_IN_GRACE: Duration = Duration::from_secs(30 * 86_400);

    /// The default of [`Self::refusal_grace`]. A provider refuses an expired session as it does a
    /// disabled person, so there must be time to sign in again.
    pub const REFUSAL_GRACE: Duration = Duration::from_secs(12 * 3600);

    fn default_sign_in_grace() -> Duration {
        Self::SIGN_IN_GRACE
    }
}
