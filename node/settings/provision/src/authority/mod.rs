//! A small certification authority for gateways and users, kept in a directory.
//!
//! | file | content |
//! | --- | --- |
//! | `ca.pem`, `ca.key` | the authority |
//! | `crl.pem` | its revocation list |
//! | `gateways/NAME.pem`, `.key` | the newest certificate of a gateway, and its key |
//! | `users/NAME.pem`, `.p12` | the newest certificate of a user, and its encrypted key |
//! | `issued/SERIAL.pem` | every certificate that was issued |
//! | `revoked/SERIAL` | the Unix time at which one was revoked |

mod keys;
mod signer;
mod templates;
#[cfg(test)]
mod tests;

pub use keys::{HolderKey, KeyType};
pub use signer::{Signer, check_gateway_name};

use crate::{
    AuthorityError,
    error::invalid_name,
    files::{self, FileError, Readers, at, write_private, write_public},
    x509::{self, MAX_NAME},
};
use base16ct::lower::encode_string as hex;
use evergate_ike::{certificate::Certificate, identity::Identity};
use rcgen::{CertificateParams, KeyPair, RevokedCertParams};
use std::{
    fs::{self, File},
    io,
    net::IpAddr,
    path::{Path, PathBuf},
};
use time::OffsetDateTime;
use zeroize::Zeroizing;

/// Longest lifetime of a gateway's certificate in days. Apple's devices refuse more than 825.
pub const MAX_GATEWAY_DAYS: u16 = 820;

/// A certificate that the authority has issued.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Issued {
    /// The names of the certificate's holder.
    pub names: Vec<String>,
    /// Whether the holder is a gateway.
    pub is_gateway: bool,
    /// The certificate's serial number, in hexadecimal.
    pub serial: String,
    /// The end of the certificate's validity.
    pub expires: OffsetDateTime,
    /// Revocation time.
    pub revoked: Option<OffsetDateTime>,
}

impl Issued {
    /// Whether the certificate is neither expired nor revoked.
    pub fn is_valid(&self) -> bool {
        self.revoked.is_none() && OffsetDateTime::now_utc() < self.expires
    }

    /// The certificate's entry in the revocation list, if it is revoked.
    fn crl_entry(&self) -> Option<RevokedCertParams> {
        let serial = base16ct::lower::decode_vec(&self.serial).ok()?;
        Some(x509::crl_entry(&serial, self.revoked?))
    }
}

/// The terms of a new certificate.
#[derive(Clone, Copy, Debug)]
pub struct Terms {
    /// The certificate's lifetime.
    pub days: u16,
    /// Whether the certificate may be issued although its holder has a valid one.
    pub renew: bool,
}

/// An authority. No other process uses its directory while this exists.
pub struct Authority {
    directory: PathBuf,
    signer: Signer,
    _lock: File,
}

impl Authority {
    /// Creates an authority with an empty revocation list. Devices show its `name`. Its own key
    /// and all that it certifies are of the given type. With `permitted`, a domain or a gateway's
    /// address, it can certify no host name outside (RFC 5280 §4.2.1.10), and so only users with
    /// e-mail addresses.
    ///
    /// # Errors
    /// If the directory has one already, the name is invalid, or writing fails.
    pub fn create(
        directory: &Path,
        name: &str,
        keys: KeyType,
        permitted: Option<&str>,
    ) -> Result<Self, AuthorityError> {
        let permitted = permitted.map(domain).transpose()?;
        if !(1..=MAX_NAME).contains(&name.chars().count()) || name.contains(char::is_control) {
            return Err(invalid_name(name, "1 to 64 printable characters"));
        }
        if directory.join("ca.pem").exists() {
            return Err(AuthorityError::Exists(directory.to_owned()));
        }
        let key = keys.generate(rcgen::RsaKeySize::_3072)?;
        let certificate = templates::authority(name, permitted.as_deref())?.self_signed(&key)?;
        let secret = Zeroizing::new(key.serialize_pem());

        // The certificate comes last: it marks the directory as taken.
        write_private(&directory.join("ca.key"), secret.as_bytes())?;
        write_public(&directory.join("ca.pem"), certificate.pem().as_bytes())?;
        let authority = Self::open(directory)?;
        authority.write_revocation_list()?;
        Ok(authority)
    }

    /// Opens the authority of a directory, and waits while another process has it open.
    ///
    /// # Errors
    /// If there is none, or it cannot be read.
    pub fn open(directory: &Path) -> Result<Self, AuthorityError> {
        let certificate = directory.join("ca.pem");
        let key = directory.join("ca.key");
        if !certificate.exists() {
            return Err(AuthorityError::Missing(directory.to_owned()));
        }
        // The two kinds of directory differ in the name of their revocation list.
        if directory.join("ca.crl").exists() {
            return Err(AuthorityError::OfCluster(directory.to_owned()));
        }
        let lock = File::open(&key).and_then(|file| file.lock().map(|()| file));
        let lock = lock.map_err(at(&key))?;
        let key = files::read_key(&key)?;
        Ok(Self {
            directory: directory.to_owned(),
            signer: Signer::new(
                &files::read_certificate(&certificate)?.der,
                key.secret_der(),
            )?,
            _lock: lock,
        })
    }

    /// The CA's certificate and key.
    pub fn signer(&self) -> &Signer {
        &self.signer
    }

    /// Issues a certificate for the host names and addresses by which clients reach a gateway.
    /// Returns the files of the certificate and of its key.
    ///
    /// # Errors
    /// If a name is invalid or taken, or writing fails.
    pub fn issue_gateway(
        &self,
        names: &[String],
        terms: Terms,
    ) -> Result<[PathBuf; 2], AuthorityError> {
        let names: Vec<String> = names.iter().map(|name| canonical(name)).collect();
        let first = names.first().map_or("", String::as_str);
        let params = self
            .signer
            .gateway_params(&names, terms.days.min(MAX_GATEWAY_DAYS))?;
        self.check_holder(&names, true, terms)?;
        let (certificate, key) = self.sign(params)?;
        let paths =
            ["pem", "key"].map(|kind| self.directory.join(format!("gateways/{first}.{kind}")));
        let secret = Zeroizing::new(key.serialize_pem());
        files::write(&paths[1], secret.as_bytes(), Readers::Service)?;
        write_public(&paths[0], files::pem(&certificate).as_bytes())?;
        Ok(paths)
    }

    /// Issues a certificate for a user. Returns its file, and the PKCS #12 file that also has the
    /// key, encrypted with `password`.
    ///
    /// # Errors
    /// If the name is invalid or taken, or writing fails.
    pub fn issue_user(
        &self,
        name: &str,
        password: &str,
        terms: Terms,
    ) -> Result<[PathBuf; 2], AuthorityError> {
        let name = canonical(name);
        let params = self.signer.user_params(&name, terms.days)?;
        self.check_holder(std::slice::from_ref(&name), false, terms)?;
        let (certificate, key) = self.sign(params)?;
        let paths = ["pem", "p12"].map(|kind| self.directory.join(format!("users/{name}.{kind}")));
        write_private(
            &paths[1],
            &templates::pkcs12(&name, &certificate.der, &key, password)?,
        )?;
        write_public(&paths[0], files::pem(&certificate).as_bytes())?;
        Ok(paths)
    }

    /// Revokes all certificates of a name, or the one with this serial number, and writes the
    /// revocation list. Returns them.
    ///
    /// # Errors
    /// If there are none, or writing fails.
    pub fn revoke(&self, which: &str) -> Result<Vec<Issued>, AuthorityError> {
        let wanted = canonical(which);
        let mut all = self.list()?;
        all.retain(|c| c.revoked.is_none() && (c.serial == wanted || c.names.contains(&wanted)));
        let now = OffsetDateTime::now_utc();
        let seconds = now.unix_timestamp().to_string();
        for issued in &mut all {
            write_private(&self.revocation(&issued.serial), seconds.as_bytes())?;
            issued.revoked = Some(now);
        }
        // Also if there are none: an earlier attempt may have ended between the two steps.
        self.write_revocation_list()?;
        match all.is_empty() {
            true => Err(AuthorityError::Unknown(which.to_owned())),
            false => Ok(all),
        }
    }

    /// All certificates that were issued, by name and then by expiry.
    ///
    /// # Errors
    /// If a file cannot be read.
    pub fn list(&self) -> Result<Vec<Issued>, AuthorityError> {
        let directory = self.directory.join("issued");
        if !directory.exists() {
            return Ok(Vec::new());
        }
        let mut all = Vec::new();
        for entry in fs::read_dir(&directory).map_err(at(&directory))? {
            let path = entry.map_err(at(&directory))?.path();
            if path.extension().is_some_and(|extension| extension == "pem") {
                all.push(self.describe(&files::read_certificate(&path)?)?);
            }
        }
        all.sort_by(|a, b| (&a.names, a.expires).cmp(&(&b.names, b.expires)));
        Ok(all)
    }

    fn describe(&self, certificate: &Certificate) -> Result<Issued, FileError> {
        let serial = hex(&certificate.serial);
        let names = certificate.names.iter().filter_map(|name| match name {
            Identity::Fqdn(name) | Identity::Email(name) => Some(name.to_string()),
            // An address is a DNS name as well.
            _ => None,
        });
        let time = |seconds| {
            OffsetDateTime::from_unix_timestamp(seconds).unwrap_or(OffsetDateTime::UNIX_EPOCH)
        };
        let path = self.revocation(&serial);
        let revoked = match fs::read_to_string(&path) {
            Ok(text) => Some(time(text.trim().parse().unwrap_or_default())),
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            Err(error) => return Err(at(&path)(error)),
        };
        Ok(Issued {
            names: names.collect(),
            is_gateway: certificate.has_server_auth(),
            expires: time((certificate.not_after.0 / 1000).cast_signed()),
            serial,
            revoked,
        })
    }

    fn revocation(&self, serial: &str) -> PathBuf {
        self.directory.join("revoked").join(serial)
    }

    fn check_holder(
        &self,
        names: &[String],
        is_gateway: bool,
        terms: Terms,
    ) -> Result<(), AuthorityError> {
        // Revoked ones count for the other kind too, since clients see no revocation list.
        for issued in self.list()? {
            let Some(name) = names.iter().find(|name| issued.names.contains(name)) else {
                continue;
            };
            if issued.is_gateway != is_gateway {
                return Err(AuthorityError::Ambiguous(name.clone()));
            }
            if issued.is_valid() && !terms.renew && issued.names.first() == names.first() {
                return Err(AuthorityError::HasOne(name.clone()));
            }
        }
        Ok(())
    }

    /// Certifies a new key, and records that before anybody gets the certificate.
    fn sign(&self, params: CertificateParams) -> Result<(Certificate, KeyPair), AuthorityError> {
        let key = self
            .signer
            .issuer()
            .key()
            .certifies()
            .generate(rcgen::RsaKeySize::_2048)?;
        let certificate = self.signer.sign(params, &key)?;
        let record = format!("issued/{}.pem", hex(&certificate.serial));
        write_private(
            &self.directory.join(record),
            files::pem(&certificate).as_bytes(),
        )?;
        Ok((certificate, key))
    }

    fn write_revocation_list(&self) -> Result<(), AuthorityError> {
        let list =
            x509::revocation_list(self.list()?.iter().filter_map(Issued::crl_entry).collect())
                .signed_by(self.signer.issuer())?;
        Ok(write_public(
            &self.directory.join("crl.pem"),
            list.pem()?.as_bytes(),
        )?)
    }
}

/// A password for a PKCS #12 file that can be typed on a phone: 100 random bits.
///
/// # Errors
/// If the system has no randomness.
pub fn random_password() -> Result<Zeroizing<String>, AuthorityError> {
    const LETTERS: &[u8; 32] = b"abcdefghijkmnpqrstuvwxyz23456789";
    let random = Zeroizing::new(x509::random::<20>()?);
    let letters = random.iter().map(|byte| LETTERS[usize::from(byte % 32)]);
    Ok(Zeroizing::new(letters.map(char::from).collect()))
}

/// The canonical form of a domain or address to which a CA is limited.
fn domain(name: &str) -> Result<String, AuthorityError> {
    match crate::is_host(name) {
        true => Ok(canonical(name)),
        false => Err(invalid_name(name, "a domain or an IP address")),
    }
}

/// Whether a host name is this domain, or below it.
fn is_within(name: &str, domain: &str) -> bool {
    let rest = name.strip_suffix(domain);
    rest.is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
}

/// The one way in which a name or an address is written.
fn canonical(name: &str) -> String {
    let address = name.parse::<IpAddr>();
    address.map_or_else(|_| name.to_ascii_lowercase(), |address| address.to_string())
}

fn is_user(name: &str) -> bool {
    let (mailbox, domain) = match name.split_once('@') {
        Some((mailbox, domain)) => (mailbox, Some(domain)),
        None => (name, None),
    };
    let allowed = |c: char| c.is_ascii_alphanumeric() || "._-+".contains(c);
    name.len() <= MAX_NAME
        && mailbox.starts_with(|c: char| c.is_ascii_alphanumeric())
        && mailbox.chars().all(allowed)
        && domain.is_none_or(crate::is_host)
}
