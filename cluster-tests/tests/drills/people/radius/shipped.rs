//! FreeRADIUS as its package ships it: it begins with MD5, offers PEAP and EAP-TTLS, returns the
//! outer name, and delays each Reject.

use super::group;
use anyhow::{Context, ensure};
use evergate_cluster_tests::duo::{C1, Duo};
use evergate_cluster_tests::eap::{Eap, USER};
use evergate_cluster_tests::freeradius::{BY_PROXY, FreeRadius};
use evergate_cluster_tests::lab::PROTECTED;
use evergate_cluster_tests::logins::script;
use evergate_cluster_tests::pki::{Key, Pki};
use evergate_cluster_tests::sa::Endpoint;
use evergate_cluster_tests::{Result, secs, until};

const MANUAL: &str = include_str!("../../../../../docs/people/radius.md");

const USERS: &str = r#"
boss Cleartext-Password := "of the boss"
	Framed-IP-Address = 10.98.0.251
mallory Cleartext-Password := "her own"
"#;

/// A member that relays with these settings, and has fixed addresses for two names.
fn start(settings: &str) -> Result<(FreeRadius, Duo, Pki)> {
    let pki = Pki::new("root", Key::P256)?;
    let eap = Eap {
        served_by: "eap-radius",
        is_listed: false,
        password: "of carol".into(),
        ..Eap::password()
    };
    let mut setup = eap.setup(&pki)?;
    setup.peer.local_id = "laptop.test".into();
    let gateway = &mut setup.gateway;
    gateway.remote_id = "*.test".into();
    gateway
        .proposals
        .push("aes256gcm16-prfsha256-x25519".into());
    gateway.limits = "block_threshold = 0".into();
    gateway.pools = vec!["named".into()];
    gateway.tables = group(&format!(
        "servers = ['192.0.2.5']\ntimeout = '10s'\n{settings}\n[pools.named]\n\
         addrs = '10.98.0.0/24'\nfixed = {{ boss = '10.98.0.250', mallory = '10.98.0.66' }}"
    ));
    let mut duo = Duo::start(&setup)?;
    Ok((FreeRadius::shipped(&mut duo.lab, 5, USERS)?, duo, pki))
}

/// The block of the manual that begins like this.
fn printed(beginning: &str) -> Result<&'static str> {
    let mut blocks = MANUAL
        .split("```text\n")
        .filter_map(|b| b.split("```").next());
    let lines = blocks.find(|block| block.starts_with(beginning));
    lines.with_context(|| format!("the manual has no {beginning:?}"))
}

/// Only the directory knows carol, and only one of her groups there lets her reach anything.
fn a_group_of_the_directory_gives_access(duo: &mut Duo) -> Result<()> {
    let header = format!("[connections.{C1}]\n");
    let host = PROTECTED[0];
    let rule = format!(
        "[access.office]\ngroups = ['staff']\nsources = ['radius:corp']\nto = ['{host}']\n"
    );
    duo.member
        .reconfigure(&header, &format!("{rule}{header}access_rules = true\n"))?;
    let file = duo.member.dir().join("evergate.toml");
    duo.member
        .ctl(&["config", "apply", file.to_str().context("path")?])?;
    duo.peer.initiate(C1, C1)?;
    until(secs(30), "the protected host answers", || {
        let ping = ["ping", "-c1", "-W1", host];
        duo.lab.exec("peer1", &ping).map(|_| true)
    })
}

/// Mallory logs in with her own password, under the outer name of the boss.
fn as_boss(duo: &Duo, method: &str) -> Result<String> {
    script(
        &duo.lab,
        &["tunnelled", method, "boss", "mallory", "her own"],
    )
}

/// The requests go through radsecproxy, which is stricter about accounting than FreeRADIUS.
/// The server does not answer Accounting-On.
#[drill]
fn by_default_nobody_logs_in_under_another_name() -> Result<()> {
    let (mut server, mut duo, _pki) = start(&format!("{BY_PROXY}\naccounting = true"))?;
    let carol = format!("{USER} Cleartext-Password := \"of carol\"");
    server.insert("mods-config/files/authorize", "", &carol)?;
    let deaf = "if (&Acct-Status-Type == Accounting-On) {\ndo_not_respond\n}";
    server.insert("sites-available/default", "\npreacct {", deaf)?;
    server.start()?;
    server.start_proxy()?;
    for method in ["PEAP", "TTLS"] {
        assert_eq!(as_boss(&duo, method)?, "refused with EAP-Failure");
    }
    ensure!(duo.member.log()?.contains("are not relayed"));
    // More logins than the limit on guesses allows failures.
    for _ in 0..7 {
        duo.peer.initiate(C1, C1)?;
        duo.peer.terminate(C1)?;
    }
    ensure!(!duo.member.log()?.contains("login_throttled"));
    for status in ["Start", "Stop"] {
        assert_eq!(server.record(status, 6)?["User-Name"], USER);
    }
    duo.lab.passed();
    Ok(())
}

#[drill]
fn with_the_lines_of_the_manual_the_inner_name_decides() -> Result<()> {
    let methods = "methods = ['mschapv2', 'peap', 'ttls']\nreturns_inner_name = true";
    let (mut server, mut duo, _pki) = start(methods)?;
    let lines = printed("update outer")?;
    server.insert("sites-enabled/inner-tunnel", "\npost-auth {", lines)?;
    let lines = printed("update reply")?;
    server.insert("sites-enabled/default", "\npost-auth {", lines)?;
    let module = printed("ldap {")?.replace("ldaps://ldap.example.org", "ldap://127.0.0.1");
    server.enable_ldap(&module)?;
    server.start()?;
    for method in ["PEAP", "TTLS"] {
        assert_eq!(as_boss(&duo, method)?, "10.98.0.66", "{method}");
    }
    a_group_of_the_directory_gives_access(&mut duo)?;
    duo.lab.passed();
    Ok(())
}

#[drill]
fn the_right_one_of_many_guesses_at_once_is_not_confirmed() -> Result<()> {
    let (mut server, mut duo, _pki) = start("")?;
    server.start()?;
    let said = script(&duo.lab, &["guesses", "100", "mallory", "her own"])?;
    assert_eq!(said, "nothing");
    ensure!(duo.member.log()?.contains("login_throttled"));
    duo.lab.passed();
    Ok(())
}
