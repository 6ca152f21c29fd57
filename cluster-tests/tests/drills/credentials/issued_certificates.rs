//! Certificates in the shapes that other authorities give them, made by OpenSSL.

use super::openssl::Files;
use crate::people::laptop::ctl;
use anyhow::ensure;
use evergate_cluster_tests::cluster::{Gateway, Trio};
use evergate_cluster_tests::lab::Lab;
use evergate_cluster_tests::member::Member;
use evergate_cluster_tests::sa::Endpoint;
use evergate_cluster_tests::strongswan::{Esp, StrongSwan};
use evergate_cluster_tests::{Result, secs, until};
use std::fmt::Write;

/// Let's Encrypt's short-lived profile, with a new key each time. `$1` is the serial number.
const ACME: &str = r#"
acme() {
    rm -f gw.key
    issue gw root / 'subjectAltName=critical,DNS:gw.test
keyUsage=critical,digitalSignature
extendedKeyUsage=serverAuth
basicConstraints=critical,CA:FALSE' -days "$2" -set_serial "$1"
}"#;

const CLIENTS: &str = r#"
authority root root
acme 1 6
upn='otherName:1.3.6.1.4.1.311.20.2.3;UTF8'
user='1.3.6.1.4.1.311.20.2=ASN1:BMP:User
keyUsage=critical,digitalSignature,keyEncipherment
extendedKeyUsage=1.3.6.1.4.1.311.10.3.4,emailProtection,clientAuth'
issue adcs root '/DC=org/DC=example/CN=Users/CN=Alice Example' \
    "$user"$'\n'"subjectAltName=$upn:alice@example.org,email:a.example@mail.example"
authority narrow root 'nameConstraints=critical,permitted;email:branch.example'
issue beyond narrow /CN=Bob "$user"$'\n'"subjectAltName=$upn:bob@example.org"
issue opnsense root '/C=NL/ST=ZH/L=Town/O=Example/emailAddress=it@example.org/CN=john' \
    $'basicConstraints=CA:FALSE\nnsComment=Generated Client Certificate\nextendedKeyUsage=clientAuth'
issue easyrsa root /CN=client1 \
    $'basicConstraints=CA:FALSE\nextendedKeyUsage=clientAuth\nkeyUsage=digitalSignature'
issue set root /O=Example/CN=branch+UID=4711 basicConstraints=CA:FALSE
"#;

/// Each client, the identity that it gives if not its subject, and the one that we expect.
const PEERS: [(&str, &str, &str); 5] = [
    ("adcs", "id = alice@example.org", "alice@example.org"),
    (
        "opnsense",
        "",
        "C=NL, ST=ZH, L=Town, O=Example, E=it@example.org, CN=john",
    ),
    ("easyrsa", "", "CN=client1"),
    ("set", "", "O=Example, UID=4711+CN=branch"),
    ("beyond", "id = bob@example.org", "bob@example.org"),
];

/// A connection that shows the gateway's certificate.
fn connection(files: &Files, name: &str, peer: &str) -> String {
    format!(
        "[connections.{name}]\nlocal = {{ id = 'gw.test', certs = [{:?}] }}\n\
         remote = {{ id = '{peer}', cacerts = [{:?}] }}\nchildren.net.local_ts = ['10.10.2.0/24']\n",
        files.path("gw.chain"),
        files.path("root.pem")
    )
}

/// Waits until a member has the gateway's certificate with this serial number.
fn shows(member: &Member, serial: &str) -> Result<()> {
    until(secs(30), "the certificate is in force", || {
        let all = ctl(member, "certificates")?;
        let mut listed = all.as_array().into_iter().flatten();
        Ok(listed.any(|c| c["serial"] == serial && c["names"][0] == "gw.test"))
    })
}

#[drill]
fn those_of_ad_cs_lets_encrypt_opnsense_and_easy_rsa_work() -> Result<()> {
    let files = Files::made_by(&format!("{ACME}{CLIENTS}"))?;
    let mut lab = Lab::new(1500)?;
    let mut policy = "[secrets.gw]\nfile = 'gw.key'\n".to_owned();
    let mut swanctl = String::new();
    let file = |name: &str| files.path(name).display().to_string();
    for (name, id, expected) in PEERS {
        policy += &connection(&files, name, expected);
        writeln!(
            swanctl,
            "connections {{ {name} {{ remote_addrs = 192.0.2.2\n send_cert = always\n\
             local {{ certs = {}\n {id} }}\n remote {{ id = gw.test }}\n\
             children {{ {name} {{ local_ts = 192.0.2.1[udp/9]\n remote_ts = 10.10.2.0/24 }} }} }} }}",
            file(&format!("{name}.pem"))
        )?;
        let key = format!("{name}.key");
        std::fs::copy(files.path(&key), lab.dir_of("peer1/private")?.join(key))?;
    }
    for name in ["root", "narrow"] {
        let certificate = file(&format!("{name}.pem"));
        writeln!(
            swanctl,
            "authorities {{ {name} {{ cacert = {certificate} }} }}"
        )?;
    }
    let (is_good, said) = files.check(&policy)?;
    ensure!(is_good && !said.contains("expires"), "{said}");
    let host = lab.add_peer(1)?;
    let member = files.member(&lab, "gw", &policy)?;
    let client = StrongSwan::shipped(&lab, &host, Esp::InUdp, &swanctl)?;
    for (name, ..) in &PEERS[..4] {
        client.initiate(name, name)?;
        client.terminate(name)?;
    }
    ensure!(client.initiate("beyond", "beyond").is_err());
    ensure!(member.log()?.contains("name constraints"));

    files.run(&format!("{ACME}\nacme 2 6"))?;
    member.ctl(&["reload"])?;
    shows(&member, "02")?;
    client.initiate("adcs", "adcs")?;
    lab.passed();
    Ok(())
}

#[drill]
fn a_reload_on_one_member_renews_the_certificate_of_the_cluster() -> Result<()> {
    let files = Files::made_by(&format!("{ACME}\nauthority root root\nacme 1 6"))?;
    let mut trio = Trio::unstarted(Esp::InUdp, Gateway::usual(), |_| {})?;
    let key = format!("[secrets.gw]\nfile = {:?}\n", files.path("gw.key"));
    let tables = key + &connection(&files, "people", "*.example");
    for member in &mut trio.members {
        member.reconfigure("[connections.c1]\n", &format!("{tables}[connections.c1]\n"))?;
        member.spawn(&[])?;
    }
    trio.all_serve()?;
    shows(&trio.members[1], "01")?;
    files.run(&format!(
        "{ACME}\ncp gw.key old.key; cp gw.chain old.chain; acme 2 7"
    ))?;
    trio.members[0].ctl(&["reload"])?;
    shows(&trio.members[1], "02")?;
    // The file of another member lags behind.
    files.run("cp old.key gw.key; cp old.chain gw.chain")?;
    let said = trio.members[1].ctl(&["reload"])?;
    ensure!(said.contains("unchanged"), "{said}");
    shows(&trio.members[1], "02")?;
    trio.lab.passed();
    Ok(())
}
