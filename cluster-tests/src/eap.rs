//! People who log in by EAP.

use crate::Result;
use crate::connection::{Auth, Connection};
use crate::duo::Setup;
use crate::lab::Family;
use crate::member::Pool;
use crate::pki::{Certificate, Key, Pki};

/// The user of most drills.
pub const USER: &str = "carol";

/// That user's password, fixed so that drills can search for leaks of it.
pub const PASSWORD: &str = "pässword of a person";

/// The plugins that strongSwan needs for EAP.
pub(crate) const PLUGINS: &str = "eap-identity eap-mschapv2 eap-tls";

/// One side's authentication by EAP.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Eap {
    /// Its `local.auth`.
    pub method: &'static str,
    /// Its EAP identity.
    pub user: String,
    /// Its password.
    pub password: String,
    /// Its certificate, for EAP-TLS.
    pub certificate: Option<Certificate>,
    /// The other side's `remote.auth`.
    pub served_by: &'static str,
    /// Further lines of `remote`, if the other side is a member.
    pub wanted: String,
    /// Whether such a member has the user in its file, in the group `staff`.
    pub is_listed: bool,
}

impl Eap {
    /// [`USER`] with [`PASSWORD`], by EAP-MSCHAPv2.
    #[must_use]
    pub fn password() -> Self {
        Self {
            method: "eap-mschapv2",
            user: USER.to_owned(),
            password: PASSWORD.to_owned(),
            certificate: None,
            served_by: "eap-mschapv2",
            wanted: String::new(),
            is_listed: true,
        }
    }

    /// The holder of a certificate for this name, by EAP-TLS.
    #[must_use]
    pub fn tls(name: &str, certificate: Certificate) -> Self {
        Self {
            method: "eap-tls",
            user: name.to_owned(),
            certificate: Some(certificate),
            served_by: "eap-tls",
            ..Self::password()
        }
    }

    /// Makes a connection, seen from the peer, that of a client which logs in like this. The
    /// gateway gets a certificate.
    pub fn log_in(self, peer: &mut Connection, pki: &Pki) -> Result<()> {
        peer.local_auth = Auth::Eap(self);
        peer.remote_auth = Auth::pubkey(pki.issue("gw.test", Key::P256)?);
        Ok(())
    }

    /// A client that logs in like this, and gets an address from 10.99.0.0/24.
    pub fn setup(self, pki: &Pki) -> Result<Setup> {
        let mut setup = Setup::new(Family::V4);
        self.log_in(&mut setup.peer, pki)?;
        setup.peer.local_ts.clear();
        setup.gateway = setup.peer.mirrored();
        setup.peer.vips = vec!["0.0.0.0".to_owned()];
        setup.gateway.pools = vec!["people".to_owned()];
        setup.pools = vec![Pool {
            name: "people".to_owned(),
            addrs: "10.99.0.0/24".to_owned(),
            dns: Vec::new(),
        }];
        Ok(setup)
    }

    /// Lines of a member's `local` or `remote`.
    pub(crate) fn toml(&self, remote: bool) -> String {
        match (remote, &self.certificate) {
            (true, _) if self.wanted.contains("eap_id") => self.wanted.clone(),
            (true, _) => format!("eap_id = '%any'\n{}", self.wanted),
            (false, Some(_)) => format!("eap_id = {:?}", self.user),
            (false, None) => format!("eap_id = {:?}\npassword = {:?}", self.user, self.password),
        }
    }

    /// The user's table at a member.
    pub(crate) fn user_toml(&self) -> Option<String> {
        let user = &self.user;
        let password = &self.password;
        // A group that no connection names is refused.
        let groups = self
            .wanted
            .contains("staff")
            .then_some("groups = ['staff']\n");
        let groups = groups.unwrap_or_default();
        let table = format!("[users.{user:?}]\npassword = {password:?}\n{groups}");
        self.is_listed.then_some(table)
    }

    /// Lines of strongSwan's `local`, which keeps its files under this name.
    pub(crate) fn swanctl(&self, files: &str) -> String {
        let certs = self
            .certificate
            .as_ref()
            .map(|_| format!("certs = {files}.pem"));
        format!("eap_id = {:?}\n {}", self.user, certs.unwrap_or_default())
    }

    /// The password in swanctl.conf.
    pub(crate) fn swanctl_secret(&self, name: &str) -> String {
        format!(
            "eap-{name} {{\n id = {:?}\n secret = {:?}\n}}\n",
            self.user, self.password
        )
    }
}
