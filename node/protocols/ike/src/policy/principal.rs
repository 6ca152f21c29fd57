//! Who a peer has proved to be: a name, and the source that vouches for it (invariant 14).

use super::{Connection, EapMethod, EapServer, canonical, local_user, name_of};
use crate::{identity::Identity, record::Login};
use serde::{Deserialize, Serialize};
use std::{fmt, str::FromStr};

/// The party that vouches for a name, and for the groups that come with it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Source {
    /// The cluster's own users, except those who sign in at a provider.
    Local,
    /// The OpenID provider of this name.
    Provider(String),
    /// The RADIUS server group of this name.
    Radius(String),
    /// The CAs, public keys or shared keys of the connection of this name. They give no groups.
    Connection(String),
}

impl Source {
    /// Whether the source's names are those of the users that have entries in the cluster.
    pub fn has_entries(&self) -> bool {
        matches!(self, Self::Local | Self::Provider(_))
    }
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Local => f.write_str("local"),
            Self::Provider(name) => write!(f, "oidc:{name}"),
            Self::Radius(name) => write!(f, "radius:{name}"),
            Self::Connection(name) => write!(f, "connection:{name}"),
        }
    }
}

/// A text that names no [`Source`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not local, oidc:NAME, radius:NAME or connection:NAME")]
pub struct UnknownSource(String);

impl FromStr for Source {
    type Err = UnknownSource;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text.split_once(':').filter(|(_, name)| !name.is_empty()) {
            None if text == "local" => Ok(Self::Local),
            Some(("oidc", name)) => Ok(Self::Provider(name.to_owned())),
            Some(("radius", name)) => Ok(Self::Radius(name.to_owned())),
            Some(("connection", name)) => Ok(Self::Connection(name.to_owned())),
            _ => Err(UnknownSource(text.to_owned())),
        }
    }
}

/// A name with its source. Namesakes of different sources share nothing but their bars.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Principal {
    /// The party that vouches for the name.
    pub source: Source,
    /// The name, in lower case.
    pub name: String,
}

impl Principal {
    /// The principal that a source knows by this name. A RADIUS server may serve several domains,
    /// so only the cluster's own users lose their `DOMAIN\`.
    pub fn new(source: Source, name: &str) -> Self {
        let name = match source.has_entries() {
            true => local_user(name),
            false => canonical(name),
        };
        Self { source, name }
    }

    /// The principal of a peer of this connection. Only the replicated state knows who signs in at
    /// a provider, so the source of such a person is [`Source::Local`] here.
    pub fn of(connection: &Connection, login: Option<&Login>, id: &Identity) -> Self {
        let radius = login.and_then(|login| login.radius.clone());
        let source = radius.map_or_else(|| connection.source(), Source::Radius);
        match login {
            Some(login) => Self::new(source, &login.user),
            None => Self {
                source,
                name: name_of(id),
            },
        }
    }

    /// The name of the user whose bar and expiry apply to the principal, whatever the source.
    pub fn namesake(&self) -> String {
        local_user(&self.name)
    }

    /// The name under which the principal's traffic is counted. Another spelling of the domain gets
    /// no second volume.
    pub fn counted_as(&self) -> String {
        match self.source.has_entries() {
            true => self.namesake(),
            false => format!("{}\\{}", self.source, self.namesake()),
        }
    }
}

impl fmt::Display for Principal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.source {
            Source::Local => f.write_str(&self.name),
            _ => write!(f, "{} of {}", self.name, self.source),
        }
    }
}

impl Connection {
    /// The source of the names of this connection's peers. A connection that takes the passwords of
    /// the cluster's users has these users by its other methods too. So does one with EAP-TLS and
    /// without `access_rules`: a login there has the entry of its name, and no rule counts.
    pub fn source(&self) -> Source {
        match self.remote_eap().map(|eap| &eap.server) {
            Some(EapServer::Radius(group)) => Source::Radius(group.clone()),
            Some(server) if server.methods().contains(&EapMethod::Mschapv2) => Source::Local,
            Some(_) if !self.access_rules => Source::Local,
            _ if self.local_users => Source::Local,
            _ => Source::Connection(self.name.clone()),
        }
    }
}
