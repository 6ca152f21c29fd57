//! A shell script that adds a connection for NetworkManager's strongSwan plugin.

use super::{ProfileFile, ProfileLogin, plan::Plan, strongswan::identity};
use crate::files::{base64_lines, pem};
use evergate_ike::policy::user_identity;

/// A word of the shell.
fn quoted(text: &str) -> String {
    format!("'{}'", text.replace('\'', r"'\''"))
}

/// An entry of `vpn.data`, as a word of the shell.
fn entry(key: &str, value: &str) -> String {
    quoted(&format!(
        "{key}={}",
        value.replace('\\', r"\\").replace(',', r"\,")
    ))
}

pub(super) fn files(plan: &Plan<'_>) -> Vec<ProfileFile> {
    let slug = plan.slug();
    let title = quoted(&plan.title);
    let uuid = plan.uuid("nmcli");
    let mut script = format!(
        r#"#!/bin/sh
# Adds a VPN connection to NetworkManager, which needs its plugin for strongSwan.
set -eu
umask 077
directory=$HOME/.cert/{slug}
mkdir -p "$directory"
listed=$(printf %s "$directory" | sed 's/[\\,]/\\&/g')
"#
    );
    let mut more = String::new();
    if plan.has_split_dns() {
        // With search domains alone, other names would go to the resolver of the local network.
        let all_names = if plan.is_full_tunnel() { ",~." } else { "" };
        let domains = quoted(&(plan.gateway.domains.join(",") + all_names));
        more += &format!("ipv4.dns-search {domains} ");
    }
    let user = identity(&user_identity(plan.user));
    let mut data = vec![
        entry("address", &plan.address),
        entry("remote-identity", &identity(&plan.remote_id)),
        entry("virtual", "yes"),
        entry("proposal", "yes"),
        entry("ike", &plan.ike.text()),
        entry("esp", &plan.esp.text()),
    ];
    data.extend(plan.local_id().map(|_| entry("local-identity", &user)));
    data.push(entry(
        "method",
        match plan.gateway.login {
            ProfileLogin::Password => "eap",
            ProfileLogin::EapTls => "eap-tls",
            ProfileLogin::Signature => "cert",
        },
    ));
    if let Some(authority) = &plan.gateway.authority {
        script += &format!("cat >\"$directory/ca.pem\" <<'.'\n{}.\n", pem(authority));
        data.push(r#""certificate=$listed/ca.pem""#.to_owned());
    }
    match plan.certificate {
        // The plugin reads no PKCS #12.
        Some(own) => {
            script += &format!(
                "cat >\"$directory/user.pem\" <<'.'\n{}.\n\
                 base64 -d >\"$directory/user.p12\" <<'.'\n{}.\n\
                 openssl pkcs12 -in \"$directory/user.p12\" -nocerts -nodes -out \"$directory/user.key\"\n",
                pem(&own.certificate),
                base64_lines(&own.pkcs12)
            );
            data.push(entry("cert-source", "file"));
            data.push(r#""usercert=$listed/user.pem,userkey=$listed/user.key""#.to_owned());
        }
        None => {
            // NetworkManager keeps a given password for this user, and the keyring a typed one.
            let flags = plan.password.map_or("1", |_| "0");
            data.extend([entry("user", &user), entry("password-flags", flags)]);
            if let Some(password) = plan.password {
                more += r#"connection.permissions "user:${SUDO_USER:-$(id -un)}" "#;
                more += &format!("vpn.secrets {} ", entry("password", password));
            }
        }
    }
    for (at, entry) in data.iter().enumerate() {
        let before = if at == 0 { "" } else { "$data," };
        script += &format!("data={before}{entry}\n");
    }
    script += &format!(
        "nmcli connection delete uuid {uuid} >/dev/null 2>&1 || true\n\
         nmcli connection add type vpn vpn-type strongswan con-name {title} \\\n    \
         connection.uuid {uuid} connection.autoconnect no {more}vpn.data \"$data\"\n"
    );
    vec![ProfileFile::new(plan.stem() + ".sh", script)]
}
