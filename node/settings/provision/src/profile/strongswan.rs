//! A file for `conf.d`, with the directories in which swanctl looks for certificates and keys.

use super::{
    ProfileFile, ProfileLogin,
    plan::{Plan, bare},
};
use crate::files::pem;
use base64ct::{Base64, Encoding};
use evergate_ike::{identity::Identity, policy::user_identity};
use evergate_model::portal::ConnectMode;
use std::net::IpAddr;

/// An identity in strongSwan's syntax, with its type where strongSwan would guess another.
pub(super) fn identity(id: &Identity) -> String {
    let is_plain = |name: &str| {
        let allowed = |c: char| c.is_ascii_alphanumeric() || ".-_+@".contains(c);
        let is_address = name.split('-').all(|part| part.parse::<IpAddr>().is_ok());
        !is_address && !name.starts_with('@') && name.chars().all(allowed)
    };
    let typed = |kind, data: &[u8]| format!("{kind}:#{}", base16ct::lower::encode_string(data));
    match id {
        Identity::Fqdn(name) if !is_plain(name) => typed("fqdn", name.as_bytes()),
        Identity::Email(name) if !is_plain(name) => typed("email", name.as_bytes()),
        Identity::Dn(der) => typed("asn1dn", der),
        _ => bare(id).unwrap_or_default(),
    }
}

/// A secret in Base64, since one that begins like an encoded value would be decoded.
fn secret(password: &str) -> String {
    format!("0s{}", Base64::encode_string(password.as_bytes()))
}

pub(super) fn files(plan: &Plan<'_>) -> Vec<ProfileFile> {
    let name = plan.slug();
    let text = format!("connections {{\n{}}}\n{}", connection(plan), secrets(plan));
    let mut files = vec![ProfileFile::new(format!("conf.d/{name}.conf"), text)];
    if let Some(authority) = &plan.gateway.authority {
        files.push(ProfileFile::new(
            format!("x509ca/{name}.pem"),
            pem(authority),
        ));
    }
    if let Some(own) = plan.certificate {
        files.push(ProfileFile::new(
            format!("pkcs12/{name}.p12"),
            own.pkcs12.clone(),
        ));
    }
    files
}

/// Every text in it is a host, a slug or an [`identity`], and needs no escaping.
fn connection(plan: &Plan<'_>) -> String {
    let name = plan.slug();
    let address = &plan.address;
    let user = identity(&user_identity(plan.user));
    let mut local = match plan.gateway.login {
        ProfileLogin::Password => format!("auth = eap-mschapv2\n            eap_id = \"{user}\""),
        ProfileLogin::EapTls => "auth = eap-tls".to_owned(),
        ProfileLogin::Signature => "auth = pubkey".to_owned(),
    };
    if plan.local_id().is_some() {
        local += &format!("\n            id = \"{user}\"");
    }
    let mut remote = format!("id = \"{}\"", identity(&plan.remote_id));
    if plan.gateway.authority.is_some() {
        remote += &format!("\n            cacerts = {name}.pem");
    }
    let has = |family: fn(&IpAddr) -> bool| plan.routes().any(|net| family(&net.addr()));
    let vips = match (has(IpAddr::is_ipv4), has(IpAddr::is_ipv6)) {
        (true, true) => "0.0.0.0, ::",
        (false, true) => "::",
        (_, false) => "0.0.0.0",
    };
    let ike = plan.ike.text();
    let esp = plan.esp.text();
    let hybrid = plan.ike.hybrid_first().map_or(String::new(), |all| {
        format!("\n        # Post-quantum, for strongSwan 6; older versions refuse this line:\n        # proposals = {all}")
    });
    let (tries, actions) = match plan.connect() {
        ConnectMode::Always => (
            "\n        keyingtries = 0",
            "\n                start_action = start\n                close_action = start",
        ),
        _ => ("", ""),
    };
    format!(
        "    {name} {{
        version = 2
        remote_addrs = {address}
        vips = {vips}
        proposals = {ike}{hybrid}
        dpd_delay = 30s{tries}
        local {{
            {local}
        }}
        remote {{
            auth = pubkey
            {remote}
        }}
        children {{
            {name} {{
                remote_ts = 0.0.0.0/0, ::/0
                esp_proposals = {esp}
                dpd_action = restart{actions}
            }}
        }}
    }}
"
    )
}

fn secrets(plan: &Plan<'_>) -> String {
    let name = plan.slug();
    let (section, subject) = match plan.certificate {
        Some(_) => ("pkcs12", format!("file = {name}.p12")),
        None => (
            "eap",
            format!("id = \"{}\"", identity(&user_identity(plan.user))),
        ),
    };
    let secret = match (plan.password, plan.certificate) {
        (Some(password), None) => secret(password),
        // The passphrase of a file is taken as it is written.
        (Some(password), Some(_)) => {
            format!(
                "\"{}\"",
                password.replace('\\', "\\\\").replace('"', "\\\"")
            )
        }
        (None, None) => "\"YOUR PASSWORD\"".to_owned(),
        // swanctl asks for the secret.
        (None, Some(_)) => return String::new(),
    };
    format!(
        "secrets {{
    {section}-{name} {{
        {subject}
        secret = {secret}
    }}
}}
"
    )
}
