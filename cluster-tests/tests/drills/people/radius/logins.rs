//! EAP, relayed between strongSwan and FreeRADIUS.

use super::{G, group, start};
use anyhow::ensure;
use evergate_cluster_tests::cluster::{Gateway, MEMBERS, Trio, host};
use evergate_cluster_tests::connection::{Auth, Connection};
use evergate_cluster_tests::duo::C1;
use evergate_cluster_tests::eap::Eap;
use evergate_cluster_tests::freeradius::FreeRadius;
use evergate_cluster_tests::lab::Family::V4;
use evergate_cluster_tests::outage;
use evergate_cluster_tests::pki::{Key, Pki};
use evergate_cluster_tests::prometheus::{Prometheus, scrape, value};
use evergate_cluster_tests::sa::Endpoint;
use evergate_cluster_tests::strongswan::Esp;
use evergate_cluster_tests::{Result, secs, until};

const USERS: &str = r#"
carol Cleartext-Password := "right"
	Filter-Id = "staff", Framed-IP-Address = 10.99.0.77, Class = "ticket 7"
alias Cleartext-Password := "right"
	User-Name = "dave", Filter-Id = "staff", Framed-Pool = "second",
	MS-Primary-DNS-Server = 10.10.2.53, Session-Timeout = 2
guest Cleartext-Password := "right"
	Filter-Id = "guests"
erin.test
	Filter-Id = "staff", Idle-Timeout = 2
"#;

const TABLES: &str = "[pools.people]\naddrs = \"10.99.0.0/24\"\n\
                      [pools.second]\naddrs = \"10.98.0.0/24\"\n\
                      [telemetry]\nmetrics = \"0.0.0.0:9451\"\n";

/// The text that strongSwan logs when it is told not to try again.
const FAILURE: &str = "EAP_FAILURE";

/// A cluster whose connection is for the group `staff`, and two servers, of which the first runs.
struct Site {
    servers: [FreeRadius; 2],
    trio: Trio,
    client: Connection,
    pki: Pki,
}

fn password(user: &str, password: &str) -> Eap {
    Eap {
        user: user.to_owned(),
        password: password.to_owned(),
        served_by: "eap-radius",
        wanted: "groups = [\"staff\"]".to_owned(),
        is_listed: false,
        ..Eap::password()
    }
}

impl Site {
    fn start(settings: &str) -> Result<Self> {
        let pki = Pki::new("Company", Key::P256)?;
        let mut client = Connection::peer(1, V4);
        password("carol", "right").log_in(&mut client, &pki)?;
        client.local_ts.clear();
        let mut trio = Trio::unstarted(Esp::InUdp, Gateway::usual(), |c| *c = client.clone())?;
        let group = group(&format!(
            "servers = [\"192.0.2.5\", \"192.0.2.6\"]\n{settings}"
        ));
        for member in &trio.members {
            member.reconfigure("pools = []", "pools = [\"people\"]")?;
            let header = "[connections.c1]\n";
            member.reconfigure(header, &format!("{TABLES}{group}{header}"))?;
        }
        let certificate = pki.issue("gw.test", Key::P256)?;
        let mut server = |n| FreeRadius::new(&mut trio.lab, n, USERS, &certificate);
        let mut servers = [server(5)?, server(6)?];
        servers[0].start()?;
        start(&mut trio)?;
        client.vips = vec!["0.0.0.0".to_owned()];
        trio.peer.load(std::slice::from_ref(&client))?;
        Ok(Self {
            servers,
            trio,
            client,
            pki,
        })
    }

    fn log_in(&mut self, eap: Eap) -> Result<()> {
        self.client.local_auth = Auth::Eap(eap);
        self.trio.peer.load(std::slice::from_ref(&self.client))?;
        self.trio.peer.initiate(C1, C1)
    }

    fn is_down(&self) -> Result<()> {
        until(secs(30), "the peer has no SA", || {
            Ok(self.trio.peer.sas()?.is_empty())
        })
    }

    fn finish(self) -> Result<()> {
        drop(self.servers);
        self.trio.finish().map(drop)
    }
}

#[drill(quick)]
fn the_server_decides_who_gets_what() -> Result<()> {
    let mut site =
        Site::start("accounting = true\ntimeout = \"10s\"\nchecks_certificate_name = true")?;
    site.trio.up(G)?;
    assert_eq!(site.trio.peer.virtual_addresses()?, ["10.99.0.77"]);
    let route = "route add 10.99.0.0/24 via 10.10.2.1";
    site.trio.lab.ip("host", route)?;
    until(secs(30), "the protected host answers", || {
        let ping = ["ping", "-c1", "-W1", "-I", "10.99.0.77", "10.10.2.10"];
        site.trio.lab.exec("peer1", &ping).map(|_| true)
    })?;
    site.trio.peer.terminate(C1)?;
    let stop = site.servers[0].record("Stop", 0)?;
    let booked = ["User-Name", "Framed-IP-Address", "Class", "Acct-Authentic"].map(|n| &stop[n]);
    assert_eq!(
        booked,
        ["carol", "10.99.0.77", "0x7469636b65742037", "RADIUS"]
    );
    assert_ne!(stop["Acct-Output-Octets"], "0");
    let port = format!("port {} ", stop["NAS-Port"]);
    assert_eq!(site.servers[0].logged(&port), 1, "the login had that port");

    site.log_in(password("alias", "right"))?;
    let stop = site.servers[0].record("Stop", 1)?;
    assert_eq!(stop["User-Name"], "dave");
    assert!(
        stop["Framed-IP-Address"].starts_with("10.98.0."),
        "{stop:?}"
    );
    assert_eq!(stop["Acct-Terminate-Cause"], "Session-Timeout");
    assert!(site.trio.peer.logged("INTERNAL_IP4_DNS")? > 0);
    site.is_down()?;

    site.log_in(Eap::tls(
        "erin.test",
        site.pki.issue("erin.test", Key::P256)?,
    ))?;
    let stop = site.servers[0].record("Stop", 2)?;
    assert_eq!(stop["User-Name"], "erin.test");
    assert_eq!(stop["Acct-Terminate-Cause"], "Idle-Timeout");
    site.is_down()?;

    // The server accepts the guest, but no connection is for that group.
    assert_eq!(site.trio.peer.logged(FAILURE)?, 0);
    assert!(site.log_in(password("guest", "right")).is_err());
    assert_eq!(site.servers[0].logged("Login OK: [guest]"), 1);
    assert!(site.log_in(password("carol", "wrong")).is_err());
    assert_eq!(site.servers[0].logged("Login incorrect"), 1);
    assert_eq!(site.servers[0].records("Start").len(), 3);
    site.finish()
}

#[drill]
fn silent_servers_cost_time_and_never_the_login() -> Result<()> {
    let mut site = Site::start("timeout = \"500ms\"")?;
    site.servers[1].start()?;
    let active = site.trio.active(G)?;

    // Only a server that is known to answer Status-Server is given up within a conversation.
    until(secs(60), "both servers answer Status-Server", || {
        let said = site.trio.members[active].ctl(&["doctor"]);
        Ok(!said
            .unwrap_or_else(|e| format!("{e:#}"))
            .contains("Status-Server"))
    })?;

    // The first server begins the conversation, and is not heard of again.
    let rule = "udp dport 1812 limit rate over 1/day burst 1 packets drop";
    let table =
        format!("table ip once {{ chain in {{ type filter hook input priority 0; {rule}; }}; }}");
    site.trio.lab.exec("peer5", &["nft", &table])?;
    site.trio.up(G)?;
    assert!(site.servers[1].logged("Login OK: [carol]") > 0);
    site.trio.peer.terminate(C1)?;

    site.servers[1].kill()?;
    let trio = &site.trio;
    let second = &mut site.servers[1];
    let member = &trio.members[active];
    std::thread::scope(|scope| {
        let login = scope.spawn(|| trio.peer.initiate_within(C1, 120));
        until(secs(60), "alerts name both servers", || {
            let alerts = member.ctl(&["alerts"])?;
            Ok(alerts.contains("192.0.2.5:1812") && alerts.contains("192.0.2.6:1812"))
        })?;
        let story = outage::is_reported(member, || Ok(false))?;
        ensure!(story.doctor.contains("nobody can log in"), "{story:?}");
        ensure!(!login.is_finished(), "the client has given up");
        second.start()?;
        login.join().expect("swanctl runs").map(drop)
    })?;
    assert_eq!(trio.peer.logged(FAILURE)?, 0);
    assert!(
        member
            .log()?
            .contains("RADIUS server 192.0.2.6:1812 answers again")
    );
    let silent = r#"evergate_radius_server_silent{group="corp",server="192.0.2.5:1812"}"#;
    assert_eq!(value(&scrape(&trio.lab, &host(active))?, silent)?, 1.0);
    let target = format!("10.10.2.{}:9451", 11 + active);
    Prometheus::start(&trio.lab, "host", &[target])?.fires(&trio.lab, &["RadiusSilent"])?;

    // Members that have had no login yet find it out, too.
    until(
        secs(60),
        "the doctor names the server for each member",
        || {
            let said = member.ctl(&["doctor"]).unwrap_or_else(|e| format!("{e:#}"));
            let says =
                |what| said.contains(&format!("192.0.2.5:1812 of RADIUS group \"corp\" {what}"));
            ensure!(says("does not answer requests"), "{said}");
            ensure!(
                says("does not answer Status-Server") && !said.contains("192.0.2.6"),
                "{said}"
            );
            Ok(true)
        },
    )?;
    site.finish()
}

#[drill(idle)]
fn logins_that_lose_our_large_packets_are_an_outage_until_one_succeeds() -> Result<()> {
    let mut site = Site::start("")?;
    let trio = &mut site.trio;
    trio.up(G)?;
    trio.peer.terminate(C1)?;
    let rule = "udp sport 4500 meta length > 700 drop";
    let table =
        format!("table ip path {{ chain in {{ type filter hook input priority 0; {rule}; }}; }}");
    trio.lab.exec("peer1", &["nft", &table])?;
    let first = trio.active(G)?;
    until(secs(90), "the alert is committed", || {
        ensure!(trio.peer.initiate_within(C1, 4).is_err());
        trio.peer.forget(C1)?;
        Ok(trio.members[first]
            .ctl(&["events"])?
            .contains("keep failing"))
    })?;
    let second = (first + 1) % MEMBERS;
    trio.move_to(second, G, second)?;
    trio.lab.exec("peer1", &["nft", "delete table ip path"])?;
    let story = outage::is_reported(&trio.members[first], || Ok(false))?;
    ensure!(story.doctor.contains("may drop large packets"), "{story:?}");
    trio.up(G)?;
    outage::is_cleared(&trio.members[first], || Ok(true))?;
    site.finish()
}

/// The second IKE_AUTH response has the server's challenge, and the third its verdict on the
/// password.
#[drill]
fn a_login_outlasts_its_member() -> Result<()> {
    let mut site = Site::start("timeout = \"10s\"")?;
    for (point, challenges) in [
        ("after-commit:IKE_AUTH:2", 1),
        ("before-commit:IKE_AUTH:3", 2),
    ] {
        let trio = &mut site.trio;
        let active = trio.active(G)?;
        let dying = (active + 1) % MEMBERS;
        trio.members[dying].stop()?;
        trio.members[dying].start_again(&[("EVERGATE_FAILPOINT", point)])?;
        trio.has_caught_up(dying)?;
        trio.move_to(active, G, dying)?;
        let challenged = |trio: &Trio| trio.peer.logged("server requested EAP_MSCHAPV2");
        let before = challenged(trio)?;
        trio.peer.initiate_within(C1, 120)?;
        trio.members[dying].wait_for_failpoint()?;
        trio.agree(G, 1)?;
        assert_eq!(challenged(trio)? - before, challenges, "{point}");
        trio.peer.terminate(C1)?;
        trio.start_again(dying)?;
        trio.has_caught_up(dying)?;
    }
    assert_eq!(site.trio.peer.logged(FAILURE)?, 0);
    site.finish()
}
