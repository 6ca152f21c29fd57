//! FreeRADIUS as its package ships it, in the places and roles that companies have for it.

use super::laptop::{Laptop, policy};
use crate::credentials::openssl::Files;
use anyhow::ensure;
use evergate_cluster_tests::Result;
use evergate_cluster_tests::connection::SECRET as PSK;
use evergate_cluster_tests::freeradius::{FreeRadius, SECRET};
use evergate_cluster_tests::lab::Lab;
use evergate_cluster_tests::pki::{Key, Pki};
use evergate_cluster_tests::strongswan::{Esp, StrongSwan};

const USERS: &str = r#"
carol Cleartext-Password := "password of carol"
	Class = "vpnusers"
dave Cleartext-Password := "password of dave"
	Class = "guests"
"#;

const PEOPLE: &str = "remote.auth = 'eap-radius'\npools = ['p']";
const POOL: &str = "[pools.p]\naddrs = '10.99.0.0/24'\n";

#[drill]
fn at_headquarters_behind_a_tunnel_with_groups_in_class() -> Result<()> {
    let files = Files::made_by("")?;
    let mut lab = Lab::new(1500)?;
    let mut server = FreeRadius::shipped(&mut lab, 5, USERS)?;
    let branch = "client branch {\nipaddr = 10.10.2.1\nsecret = \"of the branch\"\n}";
    server.insert("clients.conf", "", branch)?;
    server.start()?;
    let swanctl = format!(
        "connections {{ branch {{ local {{ auth = psk }}\n remote {{ auth = psk }}\n\
         children {{ net {{ local_ts = 10.10.5.0/24\n remote_ts = 10.10.2.0/24 }} }} }} }}\n\
         secrets {{ ike {{ secret = \"{PSK}\" }} }}"
    );
    let _headquarters = StrongSwan::shipped(&lab, "peer5", Esp::InUdp, &swanctl)?;
    // A request in the clear would come from the outer address, for which the secret is another.
    lab.ip("gw", "route add default via 192.0.2.5")?;
    let tables = format!(
        "[connections.hq]\nremote_addrs = ['192.0.2.5']\n\
         children.net = {{ local_ts = ['10.10.2.0/24'], remote_ts = ['10.10.5.0/24'], start_action = 'start' }}\n\
         [radius.corp]\nservers = [{{ address = '10.10.5.1', secret = 'of the branch' }}]\n\
         group_attributes = ['class']\naccounting = true\nnas_address = '192.0.2.2'\n{POOL}"
    );
    let people = policy(&format!("{PEOPLE}\nremote.groups = ['vpnusers']"));
    let _member = files.member(&lab, "gw", &(people + &tables))?;
    assert_eq!(
        server.record("Accounting-On", 0)?["NAS-IP-Address"],
        "192.0.2.2"
    );
    let carol = Laptop::of(&mut lab, 1, Esp::InUdp, "carol")?;
    carol.connect();
    carol.works(&lab, "10.99.0.")?;
    assert_eq!(server.record("Start", 0)?["User-Name"], "carol");

    // The server accepts him, and must learn that no session follows.
    let dave = Laptop::of(&mut lab, 3, Esp::Plain, "dave")?;
    dave.connect();
    assert_eq!(server.record("Stop", 0)?["User-Name"], "dave");
    assert_eq!(server.records("Start").len(), 1);
    lab.passed();
    Ok(())
}

#[drill]
fn waiting_for_a_confirmation_on_a_phone_over_udp_and_tls() -> Result<()> {
    let files = Files::made_by("")?;
    let mut lab = Lab::new(1500)?;
    let pki = Pki::new("Company", Key::P256)?;
    let own = pki.issue("gw.test", Key::P256)?;
    let mut server = FreeRadius::shipped(&mut lab, 5, USERS)?;
    server.enable_tls(&pki.issue("aaa.test", Key::P256)?)?;
    // Longer than all our tries for a first request. Each prompt leaves a file.
    let prompt = "update { &Tmp-String-0 := \"%{echo:/usr/bin/mktemp /var/log/freeradius/prompt.XXXXXX}\"\n\
                  &Tmp-String-1 := \"%{echo:/bin/sleep 8}\" }";
    let prompt = prompt
        .replace("update { ", "update {\n")
        .replace(" }", "\n}");
    server.insert("sites-available/default", "\npost-auth {", &prompt)?;
    server.start()?;
    let tls = format!(
        "[radius.tls]\nservers = ['192.0.2.5']\n\
         tls = {{ cacert = {:?}, cert = {:?}, server_name = 'aaa.test' }}\n\
         [secrets.key]\nfile = {:?}\n",
        own.root, own.chain, own.key
    );
    let udp = format!("[radius.udp]\nservers = ['192.0.2.5']\nsecret = \"{SECRET}\"\n");
    let over_tls = policy(&format!(
        "{PEOPLE}\nremote.radius = 'tls'\nremote_addrs = ['192.0.2.3']"
    ));
    let over_udp = policy(&format!("{PEOPLE}\nremote.radius = 'udp'"));
    let over_udp = over_udp
        .replace("secrets.gw", "secrets.again")
        .replace("connections.people", "connections.more");
    let member = files.member(&lab, "gw", &format!("{over_tls}{over_udp}{udp}{tls}{POOL}"))?;
    let laptops = [
        Laptop::of(&mut lab, 1, Esp::InUdp, "carol")?,
        Laptop::of(&mut lab, 3, Esp::InUdp, "dave")?,
    ];
    std::thread::scope(|scope| {
        for laptop in &laptops {
            scope.spawn(|| laptop.connect());
        }
    });
    for laptop in &laptops {
        laptop.works(&lab, "10.99.0.")?;
    }
    let made = std::fs::read_dir(lab.dir_of("peer5")?.join("log"))?.flatten();
    let prompts = made.filter(|file| file.file_name().to_string_lossy().starts_with("prompt"));
    assert_eq!(prompts.count(), laptops.len());
    ensure!(!member.log()?.contains("radius-silent"));
    lab.passed();
    Ok(())
}
