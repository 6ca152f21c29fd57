//! Client profiles: what a device needs to connect, in the format of its client.

mod algorithms;
mod android;
mod apple;
mod client_settings;
mod network_manager;
mod plan;
mod strongswan;
#[cfg(test)]
mod tests;
mod windows;

pub use client_settings::SettingsError;

use evergate_ike::{
    certificate::Certificate,
    identity::Identity,
    proposal::{EspProposal, IkeProposal},
};
use evergate_model::portal::ProfileSettings;
use ipnet::IpNet;
use plan::Plan;
use std::{net::IpAddr, path::PathBuf};
use zeroize::Zeroizing;

/// A client, and the format of its profile.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    /// A `.mobileconfig` for iOS, iPadOS and macOS.
    Apple,
    /// A `.sswan` for strongSwan's app. Android's own client has no profiles.
    Android,
    /// A PowerShell script for Windows 10 and 11.
    Windows,
    /// A shell script around an `nmcli` command.
    NetworkManager,
    /// A file for `conf.d` of swanctl, with its certificates.
    StrongSwan,
}

impl Format {
    /// All formats.
    pub const ALL: [Self; 5] = [
        Self::Apple,
        Self::Android,
        Self::Windows,
        Self::NetworkManager,
        Self::StrongSwan,
    ];

    /// The format that has this [label](Self::label).
    pub fn from_label(label: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|format| format.label() == label)
    }

    /// The format's name on the command line.
    pub fn label(self) -> &'static str {
        match self {
            Self::Apple => "apple",
            Self::Android => "android",
            Self::Windows => "windows",
            Self::NetworkManager => "networkmanager",
            Self::StrongSwan => "strongswan",
        }
    }
}

/// The user's authentication method.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProfileLogin {
    /// With a password, by EAP-MSCHAPv2.
    Password,
    /// With a certificate, by EAP-TLS.
    EapTls,
    /// With a certificate, by a signature in IKE.
    Signature,
}

/// A connection of the gateway, as far as its clients need to know it.
#[derive(Clone, Debug)]
pub struct Gateway {
    /// The name of the connection.
    pub connection: String,
    /// The user's login method.
    pub login: ProfileLogin,
    /// Whether the connection accepts any IKE identity.
    pub any_peer: bool,
    /// The gateway's identity; `None` if it answers to every name in its certificate.
    pub id: Option<Identity>,
    /// The certificate that clients get.
    pub certificate: Certificate,
    /// The root of the certificate's chain; `None` if devices must know the root already.
    pub authority: Option<Certificate>,
    /// The IKE proposals.
    pub proposals: Vec<IkeProposal>,
    /// The ESP proposals.
    pub esp_proposals: Vec<EspProposal>,
    /// The networks behind the gateway.
    pub networks: Vec<IpNet>,
    /// The domains of split DNS.
    pub domains: Vec<String>,
    /// The DNS servers.
    pub dns: Vec<IpAddr>,
}

/// A user's certificate.
#[derive(Clone, Debug)]
pub struct UserCertificate {
    /// The certificate.
    pub certificate: Certificate,
    /// The PKCS #12 file with the certificate and its encrypted key.
    pub pkcs12: Vec<u8>,
}

/// A request for a profile, naming its user.
pub struct Request {
    /// The user's name.
    pub user: String,
    /// The name that the device shows; the address by default.
    pub title: Option<String>,
    /// The gateway's host name or address; by default its identity, or its certificate's first.
    pub address: Option<String>,
    /// Needed unless the login is by password.
    pub certificate: Option<UserCertificate>,
    /// The user's password, or that of the PKCS #12 file, if the profile is to contain it.
    pub password: Option<Zeroizing<String>>,
    /// When and where the client connects by itself.
    pub settings: ProfileSettings,
}

/// One file of a profile.
pub struct ProfileFile {
    /// The file's relative path.
    pub path: PathBuf,
    /// The file's content, which may include a password.
    pub content: Zeroizing<Vec<u8>>,
}

impl ProfileFile {
    fn new(path: String, content: impl Into<Vec<u8>>) -> Self {
        Self {
            path: path.into(),
            content: Zeroizing::new(content.into()),
        }
    }
}

/// A profile.
pub struct Profile {
    /// The profile's files, the main one first.
    pub files: Vec<ProfileFile>,
    /// Possible obstacles to the client's connecting, and remaining steps.
    pub warnings: Vec<String>,
    /// The name of the connection and of its child in `swanctl.conf`.
    pub name: String,
    /// The gateway's host name or address, for a client that is set up by hand.
    pub server: String,
    /// The identity that such a client must expect of the gateway.
    pub remote_id: String,
}

/// Error from creating a profile.
#[derive(Debug, thiserror::Error)]
pub enum ProfileError {
    /// The gateway and the client have no algorithms in common.
    #[error(
        "connection {connection:?} has no algorithms that this client supports: add {example:?} to its {key}"
    )]
    NoAlgorithms {
        /// The connection.
        connection: String,
        /// The setting to change.
        key: &'static str,
        /// A proposal that would do.
        example: String,
    },
    /// The gateway's address is unknown.
    #[error("the gateway's certificate has no host name or address: name one with --address")]
    NoAddress,
    /// The address is malformed.
    #[error("{0:?} is neither a host name nor an IP address")]
    Address(String),
    /// A name or the password is empty or has control characters.
    #[error("the {0} is empty or has control characters")]
    Unprintable(&'static str),
    /// The client cannot express the gateway's identity.
    #[error(
        "this client cannot ask for the identity {0}: make local.id a name in the gateway's certificate, or leave it out"
    )]
    Identity(Identity),
    /// The login needs a certificate, and there is none for this user.
    #[error("a certificate is needed that has {0} among its subject alternative names")]
    Certificate(String),
    /// The user's key is of a kind that the client cannot use.
    #[error("this client cannot use a certificate with an {0} key")]
    Key(evergate_ike::signature::KeyKind),
    /// Apple's profiles name the root of the gateway's certificate, unless the user's key is RSA.
    #[error(
        "with an ECDSA key, this client needs the common name of the gateway's root CA: name the root with --authority, or give the user an RSA key"
    )]
    NoIssuerName,
    /// The property list cannot be written.
    #[error(transparent)]
    Plist(#[from] plist::Error),
}

/// Makes a profile. `now_ms` is the Unix time, by which certificates are judged.
///
/// # Errors
/// If the client could not connect, or a name is malformed.
pub fn make(
    format: Format,
    gateway: &Gateway,
    request: &Request,
    now_ms: u64,
) -> Result<Profile, ProfileError> {
    let plan = Plan::new(format, gateway, request)?;
    let files = match format {
        Format::Apple => apple::files(&plan)?,
        Format::Android => android::files(&plan),
        Format::Windows => windows::files(&plan),
        Format::NetworkManager => network_manager::files(&plan),
        Format::StrongSwan => strongswan::files(&plan),
    };
    let warnings = plan.warnings(now_ms);
    Ok(Profile {
        files,
        warnings,
        name: plan.slug(),
        server: plan.address.clone(),
        remote_id: plan::bare(&plan.remote_id).unwrap_or_else(|| plan.remote_id.to_string()),
    })
}
