//! `evergate import` with real programs: the files of Debian's packages, and tunnels to strongSwan.

use crate::ike::establish::both_families;
use anyhow::{Context, ensure};
use evergate_cluster_tests::Result;
use evergate_cluster_tests::capture::Capture;
use evergate_cluster_tests::connection::SECRET;
use evergate_cluster_tests::duo::{C1, Duo, Setup};
use evergate_cluster_tests::lab::{Family::V4, Lab};
use evergate_cluster_tests::member::{Member, binary};
use evergate_cluster_tests::pki::{Key, Pki};
use evergate_cluster_tests::process::{output, run};
use evergate_cluster_tests::sa::Endpoint;
use evergate_cluster_tests::strongswan::forky_root;
use std::fs;
use std::path::Path;

const MEMBER: &str = r#"[member]
name = "m1"
state_dir = "{dir}/state"
key_file = "{dir}/key"
admin_socket = "{dir}/admin.sock"
"#;

fn text(path: &Path) -> Result<&str> {
    path.to_str().context("path")
}

/// Imports `file` for an empty member, and has both sides use the tunnel to strongSwan.
fn carries_traffic(file: &Path, setup: &Setup) -> Result<()> {
    let mut lab = Lab::new(setup.mtu)?;
    lab.add_peer(1)?;
    let capture = Capture::start(&lab)?;
    let mut member = Member::with_config(&lab, "gw", MEMBER)?;
    let program = binary()?;
    let out = member.dir().join("imported");
    run(&[
        &program,
        "keygen",
        "--out",
        text(&member.dir().join("key"))?,
    ])?;
    // On the gateway's host, whose addresses tell left from right.
    let on_gateway = ["ip", "netns", "exec", &lab.namespace("gw"), &program];
    let import = ["import", text(file)?, "--out", text(&out)?];
    let done = output(&[on_gateway.as_slice(), import.as_slice()].concat(), &[])?;
    let said = String::from_utf8(done.stderr)?;
    ensure!(matches!(done.status.code(), Some(0 | 4)), "{said}");
    member.start_again(&[])?;
    member.ctl(&["config", "apply", text(&out.join("evergate.toml"))?])?;
    let duo = Duo::with(lab, capture, member, setup)?;
    duo.peer.initiate(C1, C1)?;
    let first = duo.agree(1)?;
    duo.member.rekey_child(C1)?;
    duo.agree_on(1, |now| now.child.is_disjoint(&first.child))?;
    both_families(&duo)?;
    duo.finish().map(drop)
}

#[drill(quick)]
fn an_imported_swanctl_conf_with_certificates_carries_traffic() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let pki = Pki::new("Company", Key::P256)?;
    let mut setup = Setup::new(V4);
    setup.certify(&pki, Key::P256, "pubkey")?;
    let swanctl = directory.path();
    let own = pki.issue("gw.test", Key::P256)?;
    own.install(swanctl, "gw")?;
    own.install_root(swanctl, "gw")?;
    fs::create_dir(swanctl.join("conf.d"))?;
    let site = "connections {
        c1 : gateway {
            remote { id = peer1.test }
            children { c1 : inside { remote_ts = 10.10.1.0/24, fd00:10:1::/64 } }
        }
    }";
    fs::write(swanctl.join("conf.d/site.conf"), site)?;
    let main = "include conf.d/*.conf
        gateway { local { id = gw.test } }
        inside { local_ts = 10.10.2.0/24, fd00:10:2::/64 }";
    fs::write(swanctl.join("swanctl.conf"), main)?;
    carries_traffic(&swanctl.join("swanctl.conf"), &setup)
}

/// Imports a connection in which we are `right`, with a line that only one dialect has.
fn ipsec_conf_carries_traffic(line: &str) -> Result<()> {
    let directory = tempfile::tempdir()?;
    let conf = format!(
        "conn %default\n authby=secret\n {line}
conn c1\n left=192.0.2.1\n leftid=@peer1.test\n leftsubnet=10.10.1.0/24,fd00:10:1::/64
 right=192.0.2.2\n rightid=@gw.test\n rightsubnet=10.10.2.0/24,fd00:10:2::/64\n auto=add\n"
    );
    fs::write(directory.path().join("ipsec.conf"), conf)?;
    let secrets = format!("@gw.test @peer1.test : PSK \"{SECRET}\"\n");
    fs::write(directory.path().join("ipsec.secrets"), secrets)?;
    carries_traffic(&directory.path().join("ipsec.conf"), &Setup::new(V4))
}

#[drill]
fn an_imported_ipsec_conf_of_strongswan_carries_traffic() -> Result<()> {
    ipsec_conf_carries_traffic("margintime=5m")
}

#[drill]
fn an_imported_ipsec_conf_of_libreswan_carries_traffic() -> Result<()> {
    ipsec_conf_carries_traffic("ike=aes_gcm256-sha2_384;dh31")
}

/// Imports a file and has the result checked. Returns the notes, or the error.
fn import_and_check(file: &Path, arguments: &[&str]) -> Result<String> {
    let program = binary()?;
    let directory = tempfile::tempdir()?;
    let out = directory.path().join("out");
    let import = [
        program.as_str(),
        "import",
        text(file)?,
        "--out",
        text(&out)?,
    ];
    let done = output(&[&import, arguments].concat(), &[])?;
    let said = String::from_utf8(done.stderr)?;
    match done.status.code() {
        Some(0 | 3 | 4) => drop(run(&[
            &program,
            "check",
            text(&out.join("evergate.toml"))?,
        ])?),
        code => ensure!(code == Some(1) && !out.exists(), "{file:?}: {said}"),
    }
    Ok(said)
}

/// The packages' swanctl.conf lists every option with its default, as a comment.
#[drill]
fn every_option_of_the_packaged_swanctl_conf_is_known() -> Result<()> {
    for root in [Path::new("/"), &forky_root()] {
        let packaged = root.join("etc/swanctl/swanctl.conf");
        let said = import_and_check(&packaged, &[])?;
        // The package's strongswan.conf is read with it.
        ensure!(said.contains(" 0 left out, 0 changed, 0 ignored"), "{said}");
        ensure!(said.contains("has no connection"), "{said}");
        let mut options = String::new();
        for line in fs::read_to_string(packaged)?.lines() {
            let line = line.trim_start_matches([' ', '#']).replace("<suffix>", "");
            match line.split_whitespace().collect::<Vec<_>>()[..] {
                // `cert` is also listed as a setting, but is a section; `<attr>` is a placeholder.
                ["cert" | "cacert" | "<attr>", "="] => {}
                [key, "="] => options += &format!("{key} = x\n"),
                [_, "{"] | ["}"] | [_, "=", ..] => options += &format!("{line}\n"),
                _ => {}
            }
        }
        ensure!(options.lines().count() > 150, "{options}");
        let directory = tempfile::tempdir()?;
        let file = directory.path().join("swanctl.conf");
        fs::write(&file, options)?;
        let said = import_and_check(&file, &[])?;
        ensure!(
            said.contains("notes: ") && !said.contains("not known"),
            "{said}"
        );
    }
    Ok(())
}

#[drill]
fn the_examples_of_libreswan_give_valid_policies() -> Result<()> {
    let root = forky_root();
    let arguments = ["--from", "libreswan", "--root", text(&root)?];
    let mut imported = 0;
    for entry in fs::read_dir(root.join("usr/share/doc/libreswan/examples"))? {
        // Some are prose, which is refused.
        let said = import_and_check(&entry?.path(), &arguments)?;
        ensure!(!said.contains("not known"), "{said}");
        imported += usize::from(said.contains("notes: "));
    }
    ensure!(imported >= 8, "only {imported} examples were imported");
    Ok(())
}
