//! The package on three hosts with systemd, and the commands of the manual as they are printed.

mod clients;
mod compromise;
mod demo;
mod lemonldap;
mod signatures;
mod upgrade;
mod years;

use crate::monitoring::health::{ACCEPT_CALLS, DROP_CALLS};
use anyhow::{Context, ensure};
use evergate_cluster_tests::cluster::host;
use evergate_cluster_tests::flow::Flow;
use evergate_cluster_tests::hosts::{Hosts, PASSWORD};
use evergate_cluster_tests::lab::{PROTECTED, inside};
use evergate_cluster_tests::pages::{self, Block};
use evergate_cluster_tests::sa::{Endpoint, Spis};
use evergate_cluster_tests::strongswan::{Esp, StrongSwan};
use evergate_cluster_tests::{Result, millis, secs, until};
use std::fs;
use std::net::UdpSocket;

const ALL: [&str; 3] = ["m1", "m2", "m3"];
const INSTALL: &str = "start/install.md";
const CLUSTER: &str = "start/first-cluster.md";
const PHONE: &str = "start/first-phone.md";
const MEMBERS: &str = "operate/members.md";
const RECOVERY: &str = "operate/backups.md";
const ENABLE_PORTAL: &str = "evergate ctl portal enable --url https://portal.example.org";
const UPGRADES: &str = "operate/upgrades.md";

/// strongSwan as its package ships it, with the file that `ctl site add` has printed.
struct Branch {
    flow: Flow,
    peer: StrongSwan,
    sas: Spis,
}

impl Branch {
    fn connect(hosts: &Hosts) -> Result<Self> {
        let settings = fs::read_to_string(hosts.home("m1")?.join("branch.conf"))?;
        // Handshakes that overlap would leave two tunnels.
        hosts.lab.exec("peer1", &["nft", DROP_CALLS])?;
        let peer = StrongSwan::shipped(&hosts.lab, "peer1", Esp::InUdp, &settings)?;
        until(secs(60), "there is one tunnel", || {
            let sas = Spis::of(&peer.sas()?);
            Ok(sas.ike.len() == 1 && sas.child.len() == 1)
        })?;
        hosts.lab.exec("peer1", &["nft", ACCEPT_CALLS])?;
        let ends = (("peer1", &*inside(1)[0]), ("host", PROTECTED[0]));
        let flow = Flow::start(&hosts.lab, ends.0, ends.1, millis(50), 200)?;
        flow.runs(10, secs(60))?;
        let sas = Spis::of(&peer.sas()?);
        Ok(Self { flow, peer, sas })
    }

    fn has_its_tunnel(&self) -> Result<()> {
        self.flow.runs(10, secs(60))?;
        Spis::of(&self.peer.sas()?).are_still(&self.sas)
    }
}

fn install(hosts: &mut Hosts, name: &str) -> Result<()> {
    let said = hosts.follow(name, INSTALL, "From an APT repository")?;
    ensure!(said.contains("evergate init"), "{said}");
    Ok(())
}

fn is_well(hosts: &mut Hosts, name: &str) -> Result<()> {
    hosts
        .run(name, "evergate ctl wait --voters 3 && evergate ctl doctor")
        .map(drop)
}

/// The members have the inner router as their probe, and a path on the outer network for
/// themselves.
fn no_switch_separates_the_members(hosts: &mut Hosts) -> Result<()> {
    hosts.run(
        "m3",
        "grep 'inner_probes.*10.10.2.10' /etc/evergate/evergate.toml",
    )?;
    let hello = "timeout 20 openssl s_client -connect $0:4510 </dev/null 2>&1; true";
    let answers = |from, at| {
        anyhow::Ok(
            hosts
                .lab
                .exec(from, &["sh", "-c", hello, at])?
                .contains("Server certificate"),
        )
    };
    ensure!(answers("host", "10.10.2.13")? && !answers("peer3", "192.0.2.13")?);
    hosts.lab.ip("gw", "link set inner down")?;
    until(secs(30), "the members commit on their second path", || {
        hosts
            .run("m3", "evergate ctl --timeout 5 user disable nobody")
            .map(|_| true)
    })?;
    hosts.lab.ip("gw", "link set inner up")
}

/// A user connects by password and by certificate, and loses each way in.
fn people_come_and_go(hosts: &mut Hosts) -> Result<()> {
    for heading in [
        "Enable remote access",
        "Add a user",
        "A certificate instead of a password",
    ] {
        hosts.follow("m1", PHONE, heading)?;
    }
    let phone = StrongSwan::start(&hosts.lab, "peer3", Esp::InUdp, &[])?;
    let directory = hosts.lab.dir_of("peer3")?.display().to_string();
    let connects = |hosts: &mut Hosts, login: &str| {
        let profile = format!(
            "evergate ctl profile --format strongswan --title office --password-file - --out - {login}"
        );
        hosts.run(
            "",
            &format!("echo {PASSWORD} | ssh root@m1 {profile} | tar -xC {directory}"),
        )?;
        phone.load_files()?;
        phone.initiate("office", "office")?;
        let ping = ["ping", "-c1", "-W1", PROTECTED[0]];
        until(secs(20), "the host answers", || {
            hosts.lab.exec("peer3", &ping).map(|_| true)
        })
    };
    let is_cut_off = || until(secs(60), "the tunnel ends", || Ok(phone.sas()?.is_empty()));
    connects(hosts, "--user carol")?;
    hosts.follow("m1", PHONE, "Take access away")?;
    is_cut_off()?;
    // The page's certificate has a password that only its reader knows.
    let issue = "evergate ctl ca issue dave@example.org --renew --password-file -";
    hosts.run("m1", issue)?;
    connects(
        hosts,
        "--user dave@example.org --certificate dave@example.org.pem",
    )?;
    hosts.follow("m1", PHONE, "A lost device")?;
    is_cut_off()
}

/// The founder loses its state and its list of members.
fn no_second_cluster_is_founded(hosts: &mut Hosts) -> Result<()> {
    hosts.run(
        "m1",
        "systemctl stop evergate && rm -r /var/{lib,cache}/evergate/*",
    )?;
    hosts.refuses("m1", "systemctl start evergate", "failed")?;
    until(secs(30), "the log says why", || {
        let log = hosts.run("m1", "journalctl --unit evergate --priority err")?;
        Ok(log.contains("founds no second cluster"))
    })
}

#[drill(long)]
fn three_hosts_are_installed_operated_lost_and_recovered_by_the_manual() -> Result<()> {
    let mut hosts = Hosts::boot()?;
    ALL.into_iter()
        .try_for_each(|name| install(&mut hosts, name))?;
    hosts.run("m1", "ip route add 10.50.0.0/16 via 10.10.2.10")?;
    let mut typed = ALL.len();
    for heading in [
        "Start the first member",
        "Join the other two",
        "Add a tunnel",
    ] {
        hosts.follow("", CLUSTER, heading)?;
        let blocks = pages::section(&format!("docs/{CLUSTER}"), heading)?;
        let steps = blocks.iter().flat_map(Block::steps);
        typed += steps.filter(|(name, _)| ALL.contains(&&name[..])).count();
    }
    ensure!(typed <= 8, "the first cluster takes {typed} commands");
    hosts.run("m1", "[ ! -e /var/lib/evergate/may-found ]")?;
    no_switch_separates_the_members(&mut hosts)?;
    let branch = Branch::connect(&hosts)?;
    hosts.run("m2", "evergate ctl move default m1")?;
    let said = hosts.follow("", CLUSTER, "Kill the active member")?;
    ensure!(said.contains("takes over from m1"), "{said}");
    branch.has_its_tunnel()?;
    is_well(&mut hosts, "m2")?;

    people_come_and_go(&mut hosts)?;
    for (line, words) in [
        (
            "site add again --peer 192.0.2.1 --remote-net 10.10.5.0/24",
            "this peer already",
        ),
        (
            "site add part --remote-net 10.10.1.128/25",
            "\"branch\" leads to 10.10.1.128/25 already",
        ),
        (
            "site add part --remote-net 10.99.0.0/24",
            "the pool \"people\" has",
        ),
        ("remote-access enable", "enabled already"),
    ] {
        hosts.refuses("m2", &format!("evergate ctl {line}"), words)?;
    }
    let site = "evergate ctl site add far --remote-net 10.10.5.0/24; evergate ctl site remove far";
    hosts.run("m2", &format!("{site}; {site}"))?;
    hosts.run("m2", "systemctl stop evergate")?;
    hosts.refuses(
        "m1",
        "evergate ctl member remove m3",
        "would lose the quorum",
    )?;
    hosts.run("m2", "systemctl start evergate")?;
    hosts.follow("", "operate/keys.md", "Rotating the cluster key")?;
    hosts.follow("", "operate/keys.md", "Removing retired keys")?;
    let damage = "systemctl stop evergate; : >/var/lib/evergate/member.pem
        head -c 64 /dev/zero >/var/cache/evergate/members
        evergate check; systemctl start evergate; evergate ctl wait";
    hosts.run("m2", damage)?;
    signatures::forged_releases_are_refused(&mut hosts, "m1", "99.0.0")?;
    for name in ALL {
        let started = "systemctl show --property InvocationID evergate";
        let before = hosts.run(name, started)?;
        hosts.follow(name, UPGRADES, "Upgrading the members")?;
        ensure!(
            hosts.run(name, started)? != before,
            "{name} was not restarted"
        );
    }
    hosts.follow("m1", UPGRADES, "Finalising")?;
    branch.has_its_tunnel()?;

    for lost in [0, 1] {
        hosts.replace(lost)?;
        signatures::install_a_download(&mut hosts, ALL[lost])?;
    }
    hosts.follow("", RECOVERY, "After the loss of a majority")?;
    is_well(&mut hosts, "m3")?;
    branch.flow.runs(10, secs(90))?;

    drop(branch);
    no_second_cluster_is_founded(&mut hosts)?;
    hosts.finish();
    Ok(())
}

/// The link in the output of `evergate init` on m1 signs in once.
fn the_link_signs_in_once(hosts: &mut Hosts, said: &str) -> Result<()> {
    let mut words = said.split_whitespace();
    let link = words.find_map(|word| word.split_once("/sign-in?code="));
    let (url, code) = link.context("no sign-in link")?;
    ensure!(url.starts_with("https://10."), "{url} is not private");
    let sign_in = format!(
        "curl -ksSL -b '' -o /dev/null -w '%{{http_code}} %{{url_effective}}' -d 'credential={code}' {url}/sign-in"
    );
    let overview = format!("200 {url}/");
    ensure!(hosts.run("m1", &sign_in)? == overview, "the link fails");
    ensure!(hosts.run("m1", &sign_in)? != overview, "it works twice");
    Ok(())
}

/// `bounding` is the bounding set that the unit allows, as a mask.
fn has_no_privileges(hosts: &mut Hosts, name: &str, unit: &str, bounding: u64) -> Result<()> {
    let pid = format!("$(systemctl show --value --property MainPID {unit})");
    let status = hosts.run(name, &format!("cat /proc/{pid}/status"))?;
    ensure!(status.contains("CapPrm:\t0000000000000000"), "{status}");
    let bound = status.lines().find_map(|l| l.strip_prefix("CapBnd:\t"));
    let bound = u64::from_str_radix(bound.context("no bounding set")?, 16)?;
    ensure!(bound & !bounding == 0, "{status}");
    let user = format!("-S $(ps -o uid:1= {pid}) -G $(ps -o gid:1= {pid})");
    for path in [
        "/etc/evergate/cluster.key",
        "/var/lib/evergate/meta",
        "/run/evergate/admin.sock",
    ] {
        let line = format!("nsenter --mount --target {pid} {user} stat {path}");
        hosts.refuses(name, &line, "Permission denied")?;
    }
    Ok(())
}

fn the_portal_answers_once_it_is_enabled(hosts: &mut Hosts, name: &str) -> Result<()> {
    const CAP_NET_BIND_SERVICE: u64 = 1 << 10;
    hosts.refuses(name, "systemctl is-active evergate-portal", "inactive")?;
    hosts.run(name, "evergate ctl remote-access enable")?;
    hosts.run(name, ENABLE_PORTAL)?;
    until(secs(30), "the portal starts", || {
        hosts
            .run(name, "systemctl is-active evergate-portal")
            .map(|_| true)
    })?;
    let page = hosts.run(name, "curl -ksS https://127.0.0.1/sign-in")?;
    ensure!(page.contains("<main"), "{page}");
    let head = hosts.run(
        name,
        "curl -ksSi https://127.0.0.1/sign-in | grep -i ^strict",
    )?;
    ensure!(head.contains("max-age"), "{head}");
    // The refusal precedes the body.
    let late = "(sleep 0.5; echo x) | curl -ksS --http2 -o /dev/null -w '%{http_code}' -X POST -T - https://127.0.0.1/nowhere";
    ensure!(hosts.run(name, late)?.starts_with('4'));
    let socket = hosts.run(name, "stat -c '%G %a' /run/evergate-portal/api.sock")?;
    ensure!(socket.trim() == "evergate-portal 660", "{socket}");
    has_no_privileges(hosts, name, "evergate-portal", CAP_NET_BIND_SERVICE)
}

fn has_no_web_server(hosts: &mut Hosts, name: &str) -> Result<()> {
    let left = "for web in console portal; do pgrep -u evergate-$web
        systemctl is-enabled evergate-$web | grep -x enabled
        ls -d /etc/evergate/$web.env /var/lib/evergate-$web; done";
    let left = hosts.run(name, &format!("set +e; exec 2>/dev/null; {left}; true"))?;
    ensure!(left.is_empty(), "{name} has {left}");
    Ok(())
}

/// Each of these leaves the host as it was.
fn wrong_commands_are_refused(hosts: &mut Hosts) -> Result<()> {
    let taken = hosts
        .lab
        .on(&host(1), || Ok(UdpSocket::bind("0.0.0.0:500")?))?;
    hosts.refuses("m2", "evergate init --standalone", "UDP port 500 is in use")?;
    drop(taken);
    let invite = "evergate ctl member invite";
    // A console that cannot listen is only a warning.
    let said = hosts.run(
        "m3",
        "evergate init --address 192.0.2.9 --listen 10.10.2.13 --console 10.10.2.13:4510 >other-token",
    )?;
    ensure!(said.contains("the web console does not run"), "{said}");
    // The members of one cluster, at the addresses of another.
    hosts.run(
        "m3",
        "evergate reset --yes && evergate init --address 192.0.2.9 --listen 10.10.2.13",
    )?;
    let other = fs::read_to_string(hosts.home("m3")?.join("other-token"))?;
    hosts.refuses("m2", &other, "the token is for another cluster")?;
    hosts.refuses("m3", "evergate reset", "nothing was changed")?;
    hosts.run("m3", "systemctl start evergate-portal")?;
    hosts.run("m3", "evergate reset --yes")?;
    has_no_web_server(hosts, "m3")?;
    hosts.run("m1", &format!("{invite} --valid-for 1s"))?;
    let is_listed = |hosts: &mut Hosts| hosts.run("m1", "evergate ctl members | grep -c invited");
    until(secs(60), "the token expires", || {
        Ok(is_listed(hosts)? == "1\n")
    })?;
    for (name, line, words) in [
        ("m2", "evergate join TOKEN", "has expired"),
        (
            "m2",
            "evergate join $(echo TOKEN | head -c 100)",
            "not a whole token",
        ),
        ("m2", "evergate init", "This host has 192.0.2.12/24 on up0"),
        (
            "m2",
            "evergate init --address 192.0.2.12",
            "this host's own address",
        ),
        (
            "m2",
            "evergate init --address 192.0.2.1",
            "another host on up0 has",
        ),
        ("m1", "evergate init --standalone", "has been set up before"),
    ] {
        hosts.refuses(name, line, words)?;
    }
    ensure!(
        hosts
            .run("m2", "find /etc/evergate /var/lib/evergate -type f")?
            .is_empty()
    );
    Ok(())
}

/// A host that was removed has the CA's key, and can make any certificate.
fn the_cluster_ca_admits_no_administrator(hosts: &mut Hosts) -> Result<()> {
    let serve = "printf '[admin]\\nlisten = \"127.0.0.1:4512\"\\n' >>/etc/evergate/evergate.toml
        systemctl restart evergate";
    hosts.run("m1", serve)?;
    let call = "cp -r /etc/evergate/cluster stolen; evergate pki issue --name eve --role administrator stolen
        evergate ctl --server m1=127.0.0.1:4512 --ca stolen/ca.pem --cert stolen/eve.pem --key stolen/eve.key members";
    hosts.refuses("m1", call, "was removed from the cluster")
}

/// A join ends after its first file, and again while the others cannot reach the new member.
fn an_interrupted_join_is_repeated(hosts: &mut Hosts) -> Result<()> {
    hosts.run("m1", "evergate ctl member invite")?;
    let used = hosts.token.clone();
    hosts.refuses(
        "m2",
        "mkdir /etc/evergate/evergate.toml.draft; evergate join TOKEN",
        "draft",
    )?;
    hosts.refuses("m3", "evergate join TOKEN", "belongs to the member \"m2\"")?;
    hosts.refuses("m3", "evergate join TOKEN --name m2", "another key")?;
    let claims = hosts.run("m1", "evergate ctl audit | grep ClaimToken")?;
    ensure!(
        claims.contains("another key") && claims.contains("name=m3"),
        "{claims}"
    );
    let cut = "rmdir /etc/evergate/evergate.toml.draft
        nft 'add table ip cut; add chain ip cut in { type filter hook input priority 0; }'
        nft add rule ip cut in tcp dport 4510 drop
        evergate join TOKEN & join=$!
        for _ in {1..600}; do [ ! -e /var/lib/evergate/meta ] || break; sleep 0.1; done
        kill -9 $join; nft delete table ip cut";
    hosts.run("m2", cut)?;
    // From here on the host has the firewall of Docker, through which it later carries the tunnel.
    hosts.run("m2", "iptables -N DOCKER-USER; iptables -P FORWARD DROP")?;
    hosts.run("m2", "evergate join TOKEN --open-firewall")?;
    hosts.refuses("m3", &format!("evergate join {used}"), "was used already")
}

#[drill(long)]
fn one_host_grows_into_a_cluster_with_its_tunnel_and_leaves_nothing_behind() -> Result<()> {
    let mut hosts = Hosts::boot()?;
    let kernel = "ip rule; ip -6 rule; ip -4 -brief addr; ip route show table all | grep -v fe80; nft list tables";
    let untouched = hosts.run("m2", kernel)?;
    ALL.into_iter()
        .try_for_each(|name| install(&mut hosts, name))?;
    hosts.run(
        "m1",
        "ip addr del 192.0.2.11/24 dev up0; ip addr add 192.0.2.2/24 dev up0",
    )?;
    hosts.run("m1", "ip addr add 10.10.2.1/24 dev in0")?;
    let said = hosts.follow("m1", "start/first-tunnel.md", "Start the gateway")?;
    the_link_signs_in_once(&mut hosts, &said)?;
    hosts.follow("m1", "start/first-tunnel.md", "Add the tunnel")?;
    let branch = Branch::connect(&hosts)?;
    hosts.follow("m1", "start/first-tunnel.md", "Look at it")?;
    hosts.run("m1", "ip addr add 192.0.2.11/24 dev up0")?;
    hosts.follow("", MEMBERS, "From one host to a cluster")?;
    branch.has_its_tunnel()?;

    wrong_commands_are_refused(&mut hosts)?;
    an_interrupted_join_is_repeated(&mut hosts)?;
    has_no_privileges(&mut hosts, "m2", "evergate-console", 0)?;
    the_portal_answers_once_it_is_enabled(&mut hosts, "m2")?;
    hosts.follow("", MEMBERS, "Adding an arbiter")?;
    has_no_web_server(&mut hosts, "m3")?;
    hosts.run("m3", "! grep -rl 'PRIVATE KEY' /etc/evergate | grep -v member.key && [ ! -e /etc/evergate/cluster.key ]")?;
    is_well(&mut hosts, "m1")?;
    hosts.run("m1", "evergate ctl move default m1")?;
    hosts.replace(0)?;
    branch.has_its_tunnel()?;
    install(&mut hosts, "m1")?;
    let said = hosts.follow("", MEMBERS, "Replacing a lost host")?;
    ensure!(said.contains("the key of the cluster CA"), "{said}");
    the_cluster_ca_admits_no_administrator(&mut hosts)?;
    is_well(&mut hosts, "m1")?;

    let break_file = "echo 'mistake = 1' >>/etc/evergate/evergate.toml";
    hosts.refuses(
        "m1",
        &format!("{break_file}; evergate ctl doctor"),
        "mistake",
    )?;
    hosts.refuses("m1", "systemctl reload evergate", "failed")?;
    hosts.run("m3", "systemctl reload evergate")?;
    hosts.run("m2", "systemctl reload evergate")?;
    hosts.refuses("m1", "systemctl restart evergate", "failed")?;
    ensure!(
        hosts
            .run("m1", "journalctl --unit evergate --priority err")?
            .contains("mistake")
    );
    branch.has_its_tunnel()?;
    hosts.follow("m2", INSTALL, "Removing")?;
    let left = hosts.run("m2", "ls -A /etc/evergate")?;
    let is_key = |name: &str| name.starts_with("former-");
    ensure!(!left.is_empty() && left.lines().all(is_key), "{left}");
    hosts.run(
        "m2",
        "nft delete table ip filter; nft delete table ip6 filter",
    )?;
    ensure!(hosts.run("m2", kernel)? == untouched, "something is left");
    has_no_web_server(&mut hosts, "m2")?;
    drop(branch);
    hosts.finish();
    Ok(())
}
