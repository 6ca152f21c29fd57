//! The files of strongSwan, with a connection for each credential.

use super::stage::Stage;
use crate::Result;
use anyhow::Context;
use std::fs;

/// Gives strongSwan the CA's certificate, which every release puts into a profile.
pub(super) fn trust_the_users_ca(stage: &Stage) -> Result<()> {
    const END: &str = "-----END CERTIFICATE-----";
    let profile = stage.ctl(
        "profile --connection people --user bob --format strongswan --password-file secret --out -",
    )?;
    let span = profile.find("-----BEGIN").zip(profile.find(END));
    let (start, end) = span.context("the profile has no certificate")?;
    let file = stage.logins().join("x509ca/users.pem");
    Ok(fs::write(file, format!("{}{END}\n", &profile[start..end]))?)
}

pub(super) fn write_password_login(
    stage: &Stage,
    name: &str,
    login: &str,
    password: &str,
) -> Result<()> {
    let local = format!("auth = eap-mschapv2\nid = {login}");
    let secret = format!("eap-{name} {{\nid = {login}\nsecret = \"{password}\"\n}}");
    write_client(stage, name, &local, &secret)
}

pub(super) fn write_client(stage: &Stage, name: &str, local: &str, secret: &str) -> Result<()> {
    let sides = format!(
        "vips = 0.0.0.0\nlocal {{\n{local}\n}}\nremote {{\nauth = pubkey\nid = 192.0.2.2\n}}"
    );
    write_connection(stage, name, &sides, "dynamic", secret)
}

/// Writes a file of strongSwan, with a connection and a child of this name.
pub(super) fn write_connection(
    stage: &Stage,
    name: &str,
    sides: &str,
    network: &str,
    secret: &str,
) -> Result<()> {
    let text = format!(
        "connections {{\n{name} {{\nremote_addrs = 192.0.2.2\nencap = yes\nmobike = no\n\
         proposals = aes256-sha256-ecp256\n{sides}\n\
         children {{\n{name} {{\nlocal_ts = {network}\nremote_ts = 10.10.2.0/24\n\
         esp_proposals = aes256gcm16-ecp256\n}}\n}}\n}}\n}}\nsecrets {{\n{secret}\n}}\n"
    );
    let file = stage.logins().join(format!("conf.d/{name}.conf"));
    Ok(fs::write(file, text)?)
}
