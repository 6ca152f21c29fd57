//! Runs the recipes of the documentation as they are written. docs/internals/recipes.md lists them.

use anyhow::{Context, ensure};
use evergate_cluster_tests::connection::{Auth, Connection, SECRET};
use evergate_cluster_tests::duo::C1;
use evergate_cluster_tests::flow::Flow;
use evergate_cluster_tests::lab::{Family::V4, Lab, PROTECTED, inside};
use evergate_cluster_tests::libreswan::{Libreswan, Release, Setup};
use evergate_cluster_tests::member::binary;
use evergate_cluster_tests::pages::{self, section};
use evergate_cluster_tests::pki::{Key, Pki};
use evergate_cluster_tests::process::{Process, output, run};
use evergate_cluster_tests::sa::{Endpoint, Spis};
use evergate_cluster_tests::strongswan::{Esp, StrongSwan};
use evergate_cluster_tests::{Result, millis, secs, until};
use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::PathBuf;

const RUNNING: &str = "docs/reference/service.md";
const PEERS: &str = "docs/sites/site-to-site.md";
const CERTIFICATES: &str = "docs/sites/certificates.md";

/// The placeholder for the pre-shared key in the pages.
const PLACEHOLDER: &str = "THE-KEY";

/// The default paths, written out so that they can be moved.
const MEMBER: &str = r#"[member]
name = "m1"
state_dir = "/var/lib/evergate"
key_file = "/etc/evergate/cluster.key"
admin_socket = "/run/evergate/admin.sock"
"#;

/// A shell on the gateway, for which absolute paths lead into the lab.
struct Shell {
    member: Option<Process>,
    lab: Lab,
    root: PathBuf,
}

impl Shell {
    fn new() -> Result<Self> {
        let mut lab = Lab::new(1500)?;
        lab.add_peer(1)?;
        let root = lab.dir_of("root")?;
        for directory in ["bin", "etc/bash_completion.d", "var/backups"] {
            fs::create_dir_all(root.join(directory))?;
        }
        symlink(fs::canonicalize(binary()?)?, root.join("bin/evergate"))?;
        Ok(Self {
            member: None,
            lab,
            root,
        })
    }

    fn moved(&self, text: &str) -> String {
        let mut text = text.to_owned();
        for top in ["/etc/", "/var/", "/usr/local/", "/run/"] {
            text = text.replace(top, &format!("{}{top}", self.root.display()));
        }
        text
    }

    /// Writes a private file; a relative path starts in the working directory.
    fn write(&self, path: &str, text: &str) -> Result<()> {
        let path = self.root.join(path.trim_start_matches('/'));
        fs::create_dir_all(path.parent().context("no directory")?)?;
        fs::write(&path, self.moved(text))?;
        Ok(fs::set_permissions(
            path,
            fs::Permissions::from_mode(0o600),
        )?)
    }

    /// Runs a command and returns its output. `evergate run` stays in the background.
    fn run(&mut self, command: &str) -> Result<String> {
        let root = self.root.display();
        let namespace = self.lab.namespace("gw");
        let script = format!(
            "cd {root}; PATH={root}/bin:$PATH; export EVERGATE_SOCKET={root}/run/evergate/admin.sock\n\
             exec {}",
            self.moved(command)
        );
        let line = ["ip", "netns", "exec", &namespace, "sh", "-c", &script];
        if command.starts_with("evergate import") {
            // The status 4 only says that there are notes to read.
            let done = output(&line, &[])?;
            ensure!(matches!(done.status.code(), Some(0 | 4)), "{done:?}");
            return Ok(String::from_utf8(done.stdout)?);
        }
        if !command.starts_with("evergate run") {
            return run(&line);
        }
        let log = self.lab.dir().join("evergate.log");
        self.member = Some(Process::start(&line, &[], &log)?);
        until(secs(60), "the member serves", || {
            self.run("evergate ctl status").map(|_| true)
        })?;
        Ok(String::new())
    }

    /// Runs the commands of a block under a heading, and returns their output.
    fn follow(&mut self, page: &str, heading: &str, block: usize) -> Result<String> {
        let commands = section(page, heading)?[block].commands();
        ensure!(!commands.is_empty(), "{heading} has no commands");
        commands.iter().map(|command| self.run(command)).collect()
    }

    /// Starts both ends of the manual's tunnel to strongSwan, and returns the peer.
    fn connect_the_branch(&mut self) -> Result<StrongSwan> {
        let ours = section(PEERS, "Our side")?.remove(0).text;
        self.write("/etc/evergate/evergate.toml", &format!("{MEMBER}{ours}"))?;
        self.write("/etc/evergate/branch.psk", PLACEHOLDER)?;
        let peer = StrongSwan::start(&self.lab, "peer1", Esp::InUdp, &[])?;
        peer.load_text(&section(PEERS, "strongSwan")?.remove(0).text)?;
        self.follow(RUNNING, "Running", 0)?;
        until(secs(60), "the tunnel comes up by itself", || {
            Ok(Spis::of(&peer.sas()?).child.len() == 1)
        })?;
        Ok(peer)
    }

    fn finish(mut self) {
        self.member = None;
        self.lab.passed();
    }
}

#[drill]
fn the_manual_builds_without_a_warning() -> Result<()> {
    run(&[concat!(env!("CARGO_MANIFEST_DIR"), "/scripts/book")]).map(drop)
}

#[drill(quick)]
fn a_gateway_is_run_changed_backed_up_and_restored() -> Result<()> {
    let mut shell = Shell::new()?;
    let peer = shell.connect_the_branch()?;
    let before = Spis::of(&peer.sas()?).child;
    peer.rekey_child("net")?;
    until(secs(60), "the key exchange of a rekey fits, too", || {
        let now = Spis::of(&peer.sas()?).child;
        Ok(!now.is_empty() && now.is_disjoint(&before))
    })?;
    let ends = (("peer1", &*inside(1)[0]), ("host", PROTECTED[0]));
    Flow::start(&shell.lab, ends.0, ends.1, millis(10), 200)?.runs(10, secs(30))?;

    let logging = ("docs/operate/monitoring.md", "Changing what is logged");
    let said = shell.follow(logging.0, logging.1, 0)?;
    let shown = section(logging.0, logging.1)?.remove(0).text;
    ensure!(
        said.lines()
            .eq(shown.lines().filter(|l| !l.starts_with('#'))),
        "{said}"
    );
    shell.follow("docs/reference/ctl.md", "Completions and manual pages", 0)?;
    shell.follow("docs/reference/cluster.md", "With your own CA", 0)?;
    let theirs = section(PEERS, "strongSwan")?.remove(0).text;
    shell.write("/etc/swanctl/swanctl.conf", &theirs)?;
    shell.follow("docs/sites/migration.md", "Steps", 0)?;
    shell.follow("docs/sites/migration.md", "Steps", 1)?;

    shell.write("site.toml", "[pools.p]\naddrs = '10.99.0.0/24'\n")?;
    let page = "docs/reference/administration.md";
    for command in section(page, "The policy and its history")?[0].commands() {
        shell.run(&command.replace(" 6", " 1"))?;
    }
    shell.run("evergate ctl config apply site.toml")?;
    shell.write("lab.psk", "a key for the example in the manual")?;
    for heading in [
        "Changing one entry",
        "The policy as a document",
        "Confirming a change",
    ] {
        shell.follow("docs/operate/policy.md", heading, 0)?;
    }
    // installed.rs follows docs/operate/backups.md with a cluster. This gateway is standalone.
    shell.run("evergate ctl backup /var/backups/evergate")?;
    shell.member = None;
    fs::remove_dir_all(shell.root.join("var/lib/evergate"))?;
    let restore = "evergate restore --config /etc/evergate/evergate.toml --the-others-are-gone";
    shell.run(&format!("{restore} /var/backups/evergate"))?;
    shell.run("evergate run --config /etc/evergate/evergate.toml")?;
    ensure!(shell.run("evergate ctl pools")?.contains("10.99.0."));
    drop(peer);
    shell.finish();
    Ok(())
}

#[drill]
fn grpcurl_and_python_call_the_api() -> Result<()> {
    let page = "docs/automate/grpc.md";
    let mut shell = Shell::new()?;
    let grpcurl = run(&[concat!(env!("CARGO_MANIFEST_DIR"), "/scripts/grpcurl")])?;
    symlink(grpcurl.trim(), shell.root.join("bin/grpcurl"))?;
    let peer = shell.connect_the_branch()?;
    let listed = shell.follow(page, "The gRPC API", 0)?;
    ensure!(listed.contains(r#""remoteId": "192.0.2.1""#), "{listed}");

    shell.follow(page, "A Python client", 0)?;
    shell.write("list_sas.py", &section(page, "A Python client")?[1].text)?;
    let listed = shell.run("/usr/bin/python3 list_sas.py")?;
    ensure!(
        listed.starts_with("branch: 192.0.2.1 at ") && listed.contains("  net: 10.10.2.0/24 ==="),
        "{listed}"
    );

    shell.follow(page, "Find a call and make it", 0)?;
    let before = Spis::of(&peer.sas()?).child;
    shell.follow(page, "Find a call and make it", 1)?;
    until(secs(60), "the peer has a new tunnel", || {
        let now = Spis::of(&peer.sas()?).child;
        Ok(!now.is_empty() && now.is_disjoint(&before))
    })?;
    drop(peer);
    shell.finish();
    Ok(())
}

#[drill]
fn a_certificate_is_renewed_under_a_tunnel() -> Result<()> {
    let mut shell = Shell::new()?;
    let pki = Pki::new("Company", Key::P256)?;
    let [old, new] = [(); 2].map(|()| pki.issue("gw.test", Key::P256));
    let old = old?;
    let new = new?;
    let mut connection = Connection::peer(1, V4);
    connection.local_auth = Auth::pubkey(pki.issue("peer1.test", Key::P256)?);
    connection.remote_auth = Auth::pubkey(old.clone());
    let mut policy = connection.mirrored().toml();
    for (from, to) in [
        (&old.chain, "/etc/evergate/gw.pem"),
        (&old.key, "/etc/evergate/gw.key"),
    ] {
        shell.write(to, &fs::read_to_string(from)?)?;
        policy = policy.replace(from.to_str().context("path")?, to);
    }
    shell.write("/etc/evergate/evergate.toml", &format!("{MEMBER}{policy}"))?;
    shell.follow(RUNNING, "Running", 0)?;
    let peer = StrongSwan::start(&shell.lab, "peer1", Esp::InUdp, &[connection])?;
    peer.initiate(C1, C1)?;
    let before = Spis::of(&peer.sas()?);

    shell.write("new.pem", &fs::read_to_string(&new.chain)?)?;
    shell.write("new.key", &fs::read_to_string(&new.key)?)?;
    shell.follow(CERTIFICATES, "The gateway's certificate", 0)?;
    Spis::of(&peer.sas()?).are_still(&before)?;
    let listed = shell.run("evergate ctl certificates --json")?;
    let listed: Vec<serde_json::Value> = serde_json::from_str(&listed)?;
    let own = listed.iter().filter(|c| c["names"][0] == "gw.test");
    let serials = own.map(|c| u64::from_str_radix(c["serial"].as_str().unwrap_or_default(), 16));
    ensure!(serials.eq([Ok(new.serial)]), "{listed:?}");
    peer.terminate(C1)?;
    peer.initiate(C1, C1)?;
    drop(peer);
    shell.finish();
    Ok(())
}

#[drill]
fn systemd_accepts_the_unit() -> Result<()> {
    [
        "evergate.service",
        "evergate-fencer.service",
        "evergate-console.service",
        "evergate-portal.service",
    ]
    .into_iter()
    .try_for_each(systemd_accepts)
}

fn systemd_accepts(name: &str) -> Result<()> {
    let directory = tempfile::tempdir()?;
    let file = directory.path().join(name);
    let program = fs::canonicalize(binary()?)?.display().to_string();
    let unit = pages::read(&format!("packaging/{name}"))?;
    fs::write(&file, unit.replace("/usr/bin/evergate", &program))?;
    let path = file.to_str().context("path")?;
    let verdict = output(&["systemd-analyze", "verify", "--man=no", path], &[])?;
    // An unknown key is only a warning.
    let said = String::from_utf8(verdict.stderr)?;
    ensure!(
        verdict.status.success() && !said.contains("evergate"),
        "{said}"
    );
    // The threshold is ten times the exposure that may be reached.
    let security = "systemd-analyze security --offline=true --threshold=25";
    run(&Vec::from_iter(security.split(' ').chain([path])))?;
    let start = unit
        .lines()
        .find_map(|line| line.strip_prefix("ExecStart="));
    let arguments = start.context("no ExecStart")?.split(' ').skip(1);
    let command: Vec<&str> = [&program[..]]
        .into_iter()
        .chain(arguments)
        .chain(["--help"])
        .collect();
    run(&command).map(drop)
}

/// OpenIKED needs PF_KEY to run, which not every kernel has.
#[drill]
fn openiked_accepts_its_side() -> Result<()> {
    let file = tempfile::NamedTempFile::new()?;
    fs::write(&file, section(PEERS, "OpenIKED")?.remove(0).text)?;
    run(&[
        "/usr/sbin/iked",
        "-n",
        "-f",
        file.path().to_str().context("path")?,
    ])
    .map(drop)
}

/// The identities and the key are those that every drill's pluto has.
#[drill]
fn libreswan_takes_our_side_and_rekeys() -> Result<()> {
    let mut shell = Shell::new()?;
    let ours = section(PEERS, "Our side")?.remove(0).text;
    let ours = ours
        .replace(
            "id = \"192.0.2.1\"",
            "id = 'peer1.test'\nlocal.id = 'gw.test'",
        )
        .replace("ids = [\"192.0.2.1\"]", "ids = ['peer1.test']");
    shell.write("/etc/evergate/evergate.toml", &format!("{MEMBER}{ours}"))?;
    shell.write("/etc/evergate/branch.psk", SECRET)?;
    let theirs = section(PEERS, "Libreswan")?.remove(0).text;
    let is_given = |line: &&str| {
        ["conn ", "right=", "auto="]
            .iter()
            .any(|key| line.starts_with(key))
    };
    let lines = theirs.lines().map(str::trim).filter(|line| !is_given(line));
    let lines: Vec<&str> = lines.collect();
    shell.lab.ip("peer1", "route add default via 192.0.2.2")?;
    let peer = Libreswan::start(&shell.lab, &Setup::new(Release::V5, &lines))?;
    shell.follow(RUNNING, "Running", 0)?;
    peer.logs("established Child SA", 1)?;
    peer.rekey_child()?;
    peer.logs("rekeyed Child SA", 1)?;
    drop(peer);
    shell.finish();
    Ok(())
}
