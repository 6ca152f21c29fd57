//! Fills a running member by the commands of its manual, with real peers.

use super::LOGINS;
use super::document::Document;
use super::logins::{Logins, call, connect, is_refused};
use super::stage::Stage;
use super::swanctl::{trust_the_users_ca, write_client, write_connection, write_password_login};
use crate::account::{Account, Device};
use crate::console::{Client, Console};
use crate::frozen::text;
use crate::oidc::{CLIENT_ID, Provider};
use crate::pki::{Certificate, Key, Pki};
use crate::portal::URL;
use crate::process::{Process, run};
use crate::sa::{Endpoint, Spis};
use crate::strongswan::StrongSwan;
use crate::{Result, secs, until};
use serde_json::json;
use std::fs;

const SECRET: &str = "a-secret-of-a-full-state";

/// The address of the DNS server and of the provider.
const SERVER: &str = "10.10.2.53";

/// The directory of the users' CA, for a release that cannot keep it in the state.
const USERS_CA: &str = "users-ca";

/// The portal and its provider. Fields are in drop order.
struct Web {
    _portal: Process,
    provider: Provider,
    anybody: Client,
}

/// The peers of a state that is being filled, and what they have got.
pub(super) struct Filling {
    web: Option<Web>,
    peer: StrongSwan,
    company: Pki,
    /// The sites' certificates that are revoked.
    revoked: Vec<Certificate>,
    /// Whether the release keeps the users' CA in its state.
    has_ca: bool,
    /// Whether it can have devices wait for an approval.
    has_approvals: bool,
    logins: Logins,
}

impl Filling {
    /// Turns on remote access and the portal.
    pub(super) fn begin(stage: &Stage) -> Result<Self> {
        let company = Pki::new("Company", Key::P256)?;
        let own = company.issue("gw.test", Key::P256)?;
        for (from, to) in [
            (&own.own, "gw.pem"),
            (&own.key, "gw.key"),
            (&own.between, "branches-ca.pem"),
        ] {
            fs::copy(from, stage.work.join(to))?;
        }
        own.install_root(&stage.logins(), "company")?;
        for directory in ["conf.d", "private", "x509"] {
            fs::create_dir(stage.logins().join(directory))?;
        }
        fs::write(stage.work.join("secret"), SECRET)?;

        let has_ca = stage.ctl("ca --help").is_ok();
        let mut enable = format!(
            "remote-access enable --name 192.0.2.2 --local-net 10.10.2.0/24 --dns {SERVER}"
        );
        if !has_ca {
            enable += &format!(" --ca-directory {USERS_CA}");
        }
        stage.ctl(&enable)?;
        Ok(Self {
            web: stage.has_portal.then(|| enable_portal(stage)).transpose()?,
            peer: stage.start_peer()?,
            company,
            revoked: Vec::new(),
            has_ca,
            has_approvals: stage.ctl("user approve-device --help").is_ok(),
            logins: Logins::default(),
        })
    }

    /// Adds some of everything, with names that end in `n`, and leaves its tunnels up.
    pub(super) fn add(&mut self, stage: &Stage, n: u8) -> Result<()> {
        self.add_callers(stage, n)?;
        let crl = self.issue_certificates(stage, n)?;
        let mut policy = Document::read(stage)?;
        policy.merge(&self.settings(n));
        policy.merge(&self.add_sites(stage, n)?);
        policy.merge(crl);
        policy.apply(stage)?;
        self.add_users(stage, n)?;
        self.add_people(stage, n)?;

        trust_the_users_ca(stage)?;
        stage.load(&self.peer)?;
        let logins = &mut self.logins;
        for tunnels in [&mut logins.tunnels, &mut logins.provider_tunnels] {
            for (name, address) in tunnels.iter_mut().filter(|(_, at)| at.is_empty()) {
                *address = connect(stage, &self.peer, name)?;
            }
        }
        // An SA that has ended, SAs that have replaced others, and a failed login.
        self.peer.terminate(&format!("holder{n}"))?;
        let site = format!("site{n}");
        self.rekey(|peer| peer.rekey_child(&site))?;
        self.rekey(|peer| peer.rekey_ike(&site))?;
        is_refused(&self.peer, &format!("disabled{n}"))?;
        stage.ctl("unblock 192.0.2.1").map(drop)
    }

    /// The tables of the policy for round `n`, without the sites.
    fn settings(&self, n: u8) -> String {
        let mut tables = String::new();
        if n == 1 {
            tables += include_str!("policy.toml");
        }
        if self.web.is_some() {
            tables += include_str!("portal.toml");
            tables += &format!(
                "[access.wiki{n}]\ngroups = ['staff']\nusers = ['bob']\nto = ['10.10.2.{n}0']\n\
                 [quotas.staff{n}]\ngroups = ['staff']\nrate = '{n}0Mbit'\nmonthly_volume = '{n}0G'\n"
            );
        }
        if self.has_approvals {
            tables += "[portal]\napprove_devices = true\nsign_in_grace = '10d'\n";
        }
        tables
    }

    /// Writes the credentials. The peers must outlast the members, or they would end their SAs.
    pub(super) fn write(&mut self, stage: &Stage) -> Result<()> {
        let sas = Spis::of(&self.peer.sas()?).mirrored();
        self.logins.ike_sas = sas.ike;
        self.logins.child_sas = sas.child;
        self.logins.write(stage)
    }

    fn rekey(&self, start: impl FnOnce(&StrongSwan) -> Result<()>) -> Result<()> {
        // An SA that was just terminated may still be listed.
        let of_sites = || {
            let mut sas = self.peer.sas()?;
            sas.retain(|sa| sa.name.starts_with("site"));
            anyhow::Ok(Spis::of(&sas))
        };
        let before = of_sites()?;
        start(&self.peer)?;
        until(secs(30), "the SA is replaced", || {
            let now = of_sites()?;
            let is_whole =
                (now.ike.len(), now.child.len()) == (before.ike.len(), before.child.len());
            Ok(is_whole && now != before)
        })
    }

    fn admit(&mut self, name: &str) {
        self.logins.tunnels.insert(name.to_owned(), String::new());
    }

    fn refuse(&mut self, name: &str) {
        self.logins.refused_tunnels.push(name.to_owned());
    }

    /// A site with a shared key, one with a certificate, and one whose certificate is revoked.
    /// Returns their tables.
    fn add_sites(&mut self, stage: &Stage, n: u8) -> Result<String> {
        let site = format!("site{n}");
        let network = format!("10.10.1.{n}0/32");
        let sides =
            format!("local {{\nauth = psk\nid = {site}.test\n}}\nremote {{\nauth = psk\n}}");
        let secret = format!("ike-{site} {{\nid = {site}.test\nsecret = {SECRET}\n}}");
        write_connection(stage, &site, &sides, &network, &secret)?;
        self.admit(&site);

        let (branch, closed) = (format!("branch{n}"), format!("closed{n}"));
        self.add_certified_site(stage, &branch, &format!("10.10.1.{n}1/32"))?;
        self.admit(&branch);
        let certificate = self.add_certified_site(stage, &closed, &format!("10.10.1.{n}2/32"))?;
        self.revoked.push(certificate);
        let [_, list] = self.company.revoke(&Vec::from_iter(&self.revoked))?;
        fs::copy(list, stage.work.join("branches.crl"))?;
        self.refuse(&closed);
        Ok(format!(
            "[connections.{site}]\nproposals = ['aes256-sha256-ecp256']\n\
             local = {{ auth = 'psk', id = '192.0.2.2' }}\n\
             remote = {{ auth = 'psk', id = '{site}.test' }}\n\
             [connections.{site}.children.net]\nesp_proposals = ['aes256gcm16-ecp256']\n\
             local_ts = ['10.10.2.0/24']\nremote_ts = ['{network}']\n\
             [secrets.{site}]\nids = ['{site}.test']\nsecret_file = 'secret'\n\
             [authorities.branches]\ncrl = 'branches.crl'\n"
        ))
    }

    fn add_certified_site(&self, stage: &Stage, name: &str, network: &str) -> Result<Certificate> {
        let id = format!("{name}.branch.test");
        let certificate = self.company.issue(&id, Key::P256)?;
        certificate.install(&stage.logins(), name)?;
        let sides = format!(
            "local {{\nauth = pubkey\nid = {id}\ncerts = {name}.pem\n}}\n\
             remote {{\nauth = pubkey\nid = gw.test\n}}"
        );
        write_connection(stage, name, &sides, network, "")?;
        Ok(certificate)
    }

    /// Users with passwords and with certificates, a disabled one, and one whose name is barred.
    fn add_users(&mut self, stage: &Stage, n: u8) -> Result<()> {
        let [user, disabled] = ["user", "disabled"].map(|name| format!("{name}{n}"));
        for name in [&user, &disabled] {
            stage.ctl(&format!(
                "user add {name} --password-file secret --group staff"
            ))?;
            write_password_login(stage, name, name, SECRET)?;
        }
        stage.ctl(&format!("user set {user} --address 10.99.0.{n}00"))?;
        self.admit(&user);
        stage.ctl(&format!("user disable {disabled}"))?;
        self.refuse(&disabled);

        for name in ["holder", "lost", "removed"] {
            stage.ctl(&format!(
                "user add {name}{n}@example.org --no-password --group staff"
            ))?;
        }
        stage.ctl(&format!("user remove removed{n}@example.org"))?;
        self.admit(&format!("holder{n}"));
        self.refuse(&format!("lost{n}"));
        self.refuse(&format!("removed{n}"));
        Ok(())
    }

    /// Has the users' CA issue certificates, and revoke one. Returns the table that the policy
    /// needs for that.
    fn issue_certificates(&self, stage: &Stage, n: u8) -> Result<&'static str> {
        for name in ["holder", "lost", "removed"] {
            self.certify_user(stage, &format!("{name}{n}"))?;
        }
        let lost = format!("lost{n}@example.org");
        if self.has_ca {
            stage.ctl(&format!("ca revoke {lost}"))?;
            return Ok("");
        }
        stage.evergate(&format!("pki user revoke {USERS_CA} --name {lost}"))?;
        Ok("[authorities.users]\ncrl = 'users-ca/crl.pem'")
    }

    fn certify_user(&self, stage: &Stage, name: &str) -> Result<()> {
        let user = format!("{name}@example.org");
        let directory = if self.has_ca {
            stage.ctl(&format!("ca issue {user} --password-file secret"))?;
            stage.work.clone()
        } else {
            stage.evergate(&format!(
                "pki user issue {USERS_CA} --name {user} --password-file secret"
            ))?;
            stage.work.join(USERS_CA).join("users")
        };
        let archive = directory.join(format!("{user}.p12"));
        let password = format!("pass:{SECRET}");
        let unpack = [
            "openssl", "pkcs12", "-legacy", "-nodes", "-passin", &password,
        ];
        for (part, file) in [
            (&["-nocerts"][..], format!("private/{name}.pem")),
            (&["-nokeys", "-clcerts"], format!("x509/{name}.pem")),
        ] {
            let said = run(&[&unpack, part, &["-in", text(&archive)?]].concat())?;
            let pem = &said[said.find("-----BEGIN").unwrap_or_default()..];
            fs::write(stage.logins().join(file), pem)?;
        }
        let local = format!("auth = eap-tls\nid = {user}\ncerts = {name}.pem");
        write_client(stage, name, &local, "")
    }

    /// Accounts of both kinds with their devices, and an open invitation.
    fn add_people(&mut self, stage: &Stage, n: u8) -> Result<()> {
        let Some(web) = &self.web else {
            return Ok(());
        };
        stage.ctl(&format!("user set user{n} --expires 203{n}-03-31"))?;
        let [person, invited] = ["person", "invited"].map(|name| format!("{name}{n}"));
        let invite = |name: &str| {
            let link = stage.ctl(&format!("user invite {name} --group staff"))?;
            anyhow::Ok(link.trim().to_owned())
        };
        let link = invite(&invited)?;
        self.logins.invitations.insert(invited, link);
        let browser = web.anybody.with_own_cookies(&stage.lab)?;
        let account = Account::accept(&browser, &person, &invite(&person)?, stage.calendar.now()?)?;
        let [device, stolen, waiting, laptop] =
            ["device", "stolen", "waiting", "laptop"].map(|name| format!("{name}{n}"));
        let own = add_device(stage, &browser, &device)?;
        let login = add_device(stage, &browser, &stolen)?;
        stage.ctl(&format!("user remove-device {login}"))?;
        // That has ended the session. The code of this period has accepted the invitation.
        account.sign_in(&browser, stage.calendar.now()? + secs(30))?;
        self.logins.accounts.push(account);
        let form = format!("csrf={}&format=strongswan", browser.csrf()?);
        browser.post("/devices/link", &form)?.has_status(200)?;

        let subject = format!("100{n}");
        let claims = json!({ "email": format!("employee{n}@example.org"), "groups": ["staff"] });
        web.provider.set_account(&subject, claims)?;
        let employee = web.anybody.with_own_cookies(&stage.lab)?;
        let start = "/oidc/start?provider=company";
        let callback = web.provider.authorize(&employee, start, &subject)?;
        employee.get(&callback)?.has_status(303)?;
        let of_employee = add_device(stage, &employee, &laptop)?;
        self.logins.provider_tunnels.insert(laptop, String::new());

        if self.has_approvals {
            for login in [own, of_employee] {
                stage.ctl(&format!("user approve-device {login}"))?;
            }
            add_device(stage, &browser, &waiting)?;
            self.refuse(&waiting);
        }
        self.admit(&device);
        self.refuse(&stolen);
        Ok(())
    }

    /// Tokens and certificates for the API, valid and revoked, and a session of the console.
    fn add_callers(&mut self, stage: &Stage, n: u8) -> Result<()> {
        let token = |name: &str| {
            let file = format!("{LOGINS}/{name}{n}.token");
            stage.ctl(&format!(
                "token create {name}{n} --role operator --valid-for 90d --out {file}"
            ))?;
            anyhow::Ok(format!("--token-file {file}"))
        };
        self.logins.tokens.push(token("program")?);
        self.logins.revoked_callers.push(token("leaked")?);
        stage.ctl(&format!("token revoke leaked{n}"))?;

        let certify = |name: &str| {
            stage.evergate(&format!("pki issue --name {name}{n} --role operator pki"))?;
            for file in [format!("{name}{n}.pem"), format!("{name}{n}.key")] {
                fs::copy(
                    stage.work.join("pki").join(&file),
                    stage.logins().join(file),
                )?;
            }
            anyhow::Ok(format!(
                "--cert {LOGINS}/{name}{n}.pem --key {LOGINS}/{name}{n}.key"
            ))
        };
        self.logins.operators.push(certify("operator")?);
        let former = certify("former")?;
        call(stage, &former)?;
        stage.evergate(&format!("pki revoke --name former{n} pki"))?;
        // The frozen files have the first list, so only the state knows of this revocation.
        let list = "pki/ca.crl";
        fs::copy(stage.work.join(list), stage.member().dir().join(list))?;
        until(secs(30), "the certificate is refused", || {
            Ok(call(stage, &former).is_err())
        })?;
        self.logins.revoked_callers.push(former);

        if stage.has_portal {
            let (member, n) = (stage.member(), stage.asked);
            let console = Console::start(&stage.lab, &stage.host(n), member, &stage.address(n))?;
            console.person(member, "admin", "administrator")?;
        }
        Ok(())
    }
}

fn enable_portal(stage: &Stage) -> Result<Web> {
    let lab = &stage.lab;
    lab.ip("host", &format!("addr add {SERVER}/24 dev eth0"))?;
    let provider = Provider::start_in(lab, SERVER, &[URL], &stage.calendar.environment())?;
    fs::copy(&provider.tls_root, stage.work.join("provider.pem"))?;
    fs::copy(&provider.secret_file, stage.work.join("client-secret"))?;
    stage.ctl(&format!(
        "portal enable --url {URL} --provider company --issuer {} --issuer-ca provider.pem \
         --client-id {CLIENT_ID} --client-secret-file client-secret --allow-group staff \
         --allow-domain example.org --allow {SERVER}[udp/53]",
        provider.issuer
    ))?;
    let (portal, anybody) = stage.start_portal()?;
    Ok(Web {
        _portal: portal,
        provider,
        anybody,
    })
}

/// Adds a device, with a connection of this name. Returns its login name.
fn add_device(stage: &Stage, browser: &Client, name: &str) -> Result<String> {
    let device = Device::add(browser)?;
    write_password_login(stage, name, &device.login, &device.password)?;
    Ok(device.login)
}
