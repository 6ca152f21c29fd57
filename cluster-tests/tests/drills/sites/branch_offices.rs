//! A hub with a file for each branch office, and the settings that come from swanctl.conf.

use crate::credentials::openssl::Files;
use evergate_cluster_tests::{
    Result,
    connection::{Connection, SECRET},
    lab::{Family::V4, Lab},
    pings::Pings,
    sa::{Endpoint, Spis},
    secs,
    strongswan::{Esp, StrongSwan},
    until,
};
use std::fs;

const HUB: &str = "include = ['conf.d/*.toml']
[connections]
[templates.branch]
local.id = 'gw.test'
children.net.local_ts = ['10.10.2.0/24']
";

const BRANCH: &str = "[connections.one]
inherit = 'branch'
remote.id = 'peer1.test'
children.net.remote_ts = ['10.10.1.1']
[secrets.one]
secret_file = 'one.psk'
";

/// A directory for the branches, with the key as Notepad saves a line of swanctl.conf.
fn directory() -> Result<Files> {
    Files::made_by(&format!(
        "mkdir conf.d; printf '0s%s\\r\\n' \"$(printf '{SECRET}' | base64)\" >conf.d/one.psk"
    ))
}

#[drill]
fn a_branch_comes_and_goes_with_its_file() -> Result<()> {
    let files = directory()?;
    let mut lab = Lab::new(1500)?;
    let host = lab.add_peer(1)?;
    let hub = files.member(&lab, "gw", HUB)?;
    let peer = StrongSwan::start(&lab, &host, Esp::InUdp, &[Connection::peer(1, V4)])?;
    let main = files.path("gw.toml");
    let branch = files.path("conf.d/one.toml");
    let apply = || hub.ctl(&["config", "apply", &main.display().to_string()]);
    for (wrong, place) in [("children.net.remotets", "4:14"), ("[", "4:")] {
        fs::write(&branch, BRANCH.replace("children.net.remote_ts", wrong))?;
        let said = format!("{:#}", apply().expect_err("a wrong file"));
        assert!(
            said.contains(&format!("{}:{place}", branch.display())),
            "{said}"
        );
    }
    fs::write(&branch, BRANCH)?;
    apply()?;
    peer.initiate("c1", "c1")?;
    fs::remove_file(&branch)?;
    let refusal = format!("{:#}", apply().expect_err("the tunnel is up"));
    assert!(refusal.contains("use --force"), "{refusal}");
    let said = hub.ctl(&["config", "apply", "--force", &main.display().to_string()])?;
    assert!(said.contains("removes connection \"one\""), "{said}");
    lab.passed();
    Ok(())
}

#[drill(idle)]
fn an_idle_tunnel_is_closed_and_the_script_gets_its_arguments() -> Result<()> {
    let files = directory()?;
    let lines = files.path("lines");
    let script = format!("echo $PLUTO_VERB \"$1\" >>{}", lines.display());
    let settings = format!(
        "children.net.inactivity = 8\nchildren.net.rekey_time = 3\nchildren.net.life_time = 600\n\
         children.net.rand_time = 0\nchildren.net.updown = '''/bin/sh -c '{script}' - \"two  words\"'''\n"
    );
    fs::write(files.path("conf.d/one.toml"), BRANCH)?;
    let mut lab = Lab::new(1500)?;
    let host = lab.add_peer(1)?;
    let hub = files.member(&lab, "gw", &format!("{HUB}{settings}"))?;
    let peer = StrongSwan::start(&lab, &host, Esp::InUdp, &[Connection::peer(1, V4)])?;
    peer.initiate("c1", "c1")?;
    let pings = Pings::start(&lab, "gw", "10.10.1.1", "0.2")?;
    pings.run(55, secs(90))?;
    assert!(!hub.log()?.contains("child-inactive"));
    drop(pings);
    // Rekeys come more often than that, and are no activity.
    until(secs(60), "the idle Child SA is gone", || {
        Ok(Spis::of(&peer.sas()?).child.is_empty())
    })?;
    assert!(hub.log()?.contains("child-inactive"));
    assert_eq!(Spis::of(&peer.sas()?).ike.len(), 1);
    until(secs(30), "the script has run", || {
        let said = fs::read_to_string(&lines)?;
        Ok(
            said.starts_with("up-client two  words\n")
                && said.ends_with("down-client two  words\n"),
        )
    })?;
    lab.passed();
    Ok(())
}
