//! The devices of people, set up by the commands of docs/reference/clients.md: scripts that send
//! what built-in clients do (cluster-tests/devices), and strongSwan.

mod sessions;
mod windows;

use anyhow::{Context, ensure};
use evergate_cluster_tests::cluster::Pace;
use evergate_cluster_tests::crowd::Crowd;
use evergate_cluster_tests::lab::PROTECTED;
use evergate_cluster_tests::member::binary;
use evergate_cluster_tests::process::Process;
use evergate_cluster_tests::sa::Endpoint;
use evergate_cluster_tests::strongswan::{Esp, StrongSwan};
use evergate_cluster_tests::{Result, secs, until};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

const TESTS: &str = env!("CARGO_MANIFEST_DIR");

/// The password of everybody, and the title of profiles. Both need quoting in every format.
const PASSWORD: &str = "0x1 p\u{e4}ss \"w'o\\rd\" <&> #$(x)";
const TITLE: &str = "B\u{fc}ro's \"VPN\" <&>, $(x)";

/// Connections beside that of the page. Two come before it: the first has the gateway offer EAP-TLS
/// first, and the second rekeys within seconds, with the default `life_time`.
const CONNECTIONS: [(&str, &str); 5] = [
    (
        "cards",
        "remote = { auth = 'eap-tls', cacerts = ['pki/ca.pem'], groups = ['cards'] }\nCERTIFIED",
    ),
    (
        "hasty",
        "remote = { auth = 'eap-mschapv2', groups = ['hasty'] }\nCERTIFIED\n\
         children.office.rekey_time = '20s'\n\
         children.office.rand_time = '0s'",
    ),
    ("machines", "remote.auth = 'pubkey'\nCERTIFIED"),
    (
        "keys",
        "remote.id = '*.psk.example'\nlocal.id = 'vpn.example'",
    ),
    (
        "keys6",
        "remote.id = '*.psk.example'\nlocal.id = '2001:db8::2'",
    ),
];

/// Devices behind a NAT that log in by EAP, with the algorithms that they must get.
const BY_PASSWORD: [(&str, &str); 12] = [
    ("windows-registry", "modp2048 aes256-sha1-noesn after a NAK"),
    ("windows-cmdlet", "modp2048 aes256gcm16"),
    ("ios", "modp2048 aes256-sha256"),
    ("macos", "modp2048 aes256-sha256"),
    ("ios-mlkem", "ke1_mlkem768"),
    ("android", "aes256gcm16-prfsha384-x25519 aes256gcm16"),
    ("strongswan-app", "ecp256 aes256gcm16"),
    ("charon-nm", "x25519 aes256gcm16"),
    ("profile-apple", "ke1_mlkem768"),
    ("profile-android", "x25519 aes256gcm16"),
    ("profile-windows", "ecp256 aes256gcm16"),
    ("profile-networkmanager", "x25519 aes256gcm16"),
];

/// A cluster, and the directory in which its operator works.
struct LeaderView {
    crowd: Crowd,
    directory: PathBuf,
    /// The member that the operator talks to.
    asked: usize,
    /// The last commands of the page, which revoke dave's certificates.
    revocation: String,
}

impl LeaderView {
    /// Follows the page, and adds further connections and users.
    fn start() -> Result<Self> {
        let mut crowd = Crowd::start(Pace::Patient, |c| c.limits += "\nhalf_open_timeout = '5m'")?;
        crowd.lab.add_peer_behind_nat(3)?;
        let masquerade = "add rule ip nat post oifname up0 masquerade";
        crowd.lab.exec("nat3", &["nft", masquerade])?;
        let page = fs::read_to_string(format!("{TESTS}/../docs/reference/clients.md"))?;
        let blocks = page.split("```sh\n").skip(1);
        let mut blocks: Vec<&str> = blocks.filter_map(|rest| rest.split("```").next()).collect();
        let office = Self {
            directory: crowd.lab.dir_of("office")?,
            asked: (crowd.active()? + 1) % crowd.members.len(),
            revocation: blocks.pop().context("the page has no commands")?.to_owned(),
            crowd,
        };
        fs::write(office.directory.join("password"), format!("{PASSWORD}\n"))?;
        fs::write(office.directory.join("title"), TITLE)?;
        office.run("evergate ctl delete connection many")?;
        for block in blocks {
            let said = office.run(block)?;
            ensure!(!said.contains("warning"), "{block}{said}");
        }
        office.add_connections()?;
        office.run(
            "evergate ctl config apply people.toml
             evergate ctl user add erin --group hasty
             evergate pki user issue pki --name dave@example.org --renew --password-file password",
        )?;
        Ok(office)
    }

    fn add_connections(&self) -> Result<()> {
        let certified = "local = { auth = 'pubkey', certs = ['pki/gateways/vpn.example.pem'] }";
        let [cards, hasty, others @ ..] = CONNECTIONS.map(|(name, lines)| {
            format!(
                "[connections.{name}]\npools = ['people', 'people6']\n{}\n\
                 children.office.local_ts = ['10.10.2.0/24', 'fd00:10:2::/64']\n",
                lines.replace("CERTIFIED", certified)
            )
        });
        let key: String = PASSWORD.bytes().map(|byte| format!("{byte:02x}")).collect();
        let key = format!("[secrets.keys]\nids = ['*.psk.example']\nsecret = '0x{key}'\n");
        let path = self.directory.join("people.toml");
        // All devices are carol's.
        let many = "[connections.people]\nmax_devices = 50\n";
        let page = fs::read_to_string(&path)?.replace("[connections.people]\n", many);
        let text = cards + &hasty + &page + &others.concat() + &key;
        Ok(fs::write(path, text)?)
    }

    /// Runs shell commands, with the password as their input.
    fn run(&self, commands: &str) -> Result<String> {
        let program = binary()?;
        let programs = Path::new(&program).parent().context("no directory")?;
        let output = Command::new("sh")
            .args(["-ec", &format!("exec 2>&1\n{commands}")])
            .current_dir(&self.directory)
            .env(
                "PATH",
                format!("{}:{}", programs.display(), std::env::var("PATH")?),
            )
            .env(
                "EVERGATE_SOCKET",
                self.crowd.members[self.asked].dir().join("admin.sock"),
            )
            .stdin(fs::File::open(self.directory.join("password"))?)
            .output()?;
        let said = String::from_utf8_lossy(&output.stdout).into_owned();
        ensure!(output.status.success(), "{commands}\n{said}");
        Ok(said)
    }

    /// Starts these devices on a host. Each is named with a part of what it must report.
    fn devices<'a>(&self, host: &str, all: &'a [(&'a str, &'a str)]) -> Result<Devices<'a>> {
        let namespace = self.crowd.lab.namespace(host);
        let script = format!("{TESTS}/devices/connect.py");
        let directory = self.directory.to_string_lossy();
        let mut command = vec!["ip", "netns", "exec", &namespace, "/usr/bin/python3", "-B"];
        command.extend([&script, &*directory]);
        command.extend(all.iter().map(|(name, _)| *name));
        let log = self.directory.join(format!("{}.log", all[0].0));
        fs::write(&log, "")?;
        Ok(Devices(Process::start(&command, &[], &log)?, all))
    }

    /// Waits until some member has logged a line with all these parts.
    fn has_logged(&self, parts: &[&str]) -> Result<()> {
        until(secs(20), &format!("a member logs {parts:?}"), || {
            let logs = self.crowd.members.iter().map(|member| member.log());
            let logs = logs.collect::<Result<String>>()?;
            Ok(logs
                .lines()
                .any(|line| parts.iter().all(|part| line.contains(part))))
        })
    }

    fn finish(mut self) {
        self.crowd.lab.passed();
    }
}

/// Scripted devices under way.
struct Devices<'a>(Process, &'a [(&'a str, &'a str)]);

impl Devices<'_> {
    fn have_reported(self) -> Result<()> {
        let Self(mut process, expected) = self;
        until(secs(180), "the devices are done", || {
            Ok(process.ended()?.is_some())
        })?;
        let log = fs::read_to_string(process.log_path())?;
        for (name, outcome) in expected {
            let line = log
                .lines()
                .find_map(|line| line.strip_prefix(&format!("{name}: ")));
            ensure!(
                line.is_some_and(|line| line.contains(outcome)),
                "{name}: {log}"
            );
        }
        Ok(())
    }
}

#[drill(long)]
fn built_in_clients_connect_although_a_member_dies_in_the_middle_of_eap() -> Result<()> {
    let mut office = LeaderView::start()?;
    office.run(
        r#"profile() { evergate ctl profile --out profiles --force --title "$(cat title)" "$@"; }
        for format in apple android windows networkmanager; do
            profile --user carol --format $format --password-file password
        done
        profile --user dave@example.org --format apple --password-file password \
            --certificate pki/users/dave@example.org.pem --connection machines"#,
    )?;
    let hold = office.directory.join("hold");
    fs::write(&hold, "")?;
    let over_ipv6 = [("android-ipv6", "x25519")];
    let held = [
        office.devices("peer3", &BY_PASSWORD)?,
        office.devices("peer1", &over_ipv6)?,
    ];
    until(secs(60), "all devices have their challenge", || {
        let waits = |name| office.directory.join(format!("waits-{name}")).exists();
        Ok(BY_PASSWORD
            .iter()
            .chain(&over_ipv6)
            .all(|(name, _)| waits(name)))
    })?;
    let active = office.crowd.active()?;
    office.crowd.members[active].kill9()?;
    office.asked = (active + 1) % office.crowd.members.len();
    fs::remove_file(hold)?;
    held.into_iter().try_for_each(Devices::have_reported)?;

    // Windows refuses rekeys for longer than the Child SA's lifetime, and still has its tunnel.
    let behind_nat = [
        ("windows", "refused with NO_PROPOSAL_CHOSEN"),
        ("windows-distrusts", "refused"),
        ("windows-rekeys", "aes256-sha1"),
        ("windows-machine", "aes256-sha1"),
        ("android-rsa", "x25519"),
        ("android-psk", "x25519"),
    ];
    let over_ipv6 = [
        ("android-ipv6-rsa", "x25519"),
        ("android-ipv6-psk", "x25519"),
    ];
    let others = [
        office.devices("peer3", &behind_nat)?,
        office.devices("peer1", &over_ipv6)?,
    ];
    others.into_iter().try_for_each(Devices::have_reported)?;
    office.has_logged(&[
        "NegotiateDH2048_AES256",
        "Set-VpnConnectionIPsecConfiguration",
    ])?;
    office.has_logged(&["Windows error 13863"])?;
    office.has_logged(&["Windows error 13801", "serverAuth"])?;
    // Its INITIAL_CONTACT would have displaced the others of that user.
    let certified = [("profile-apple-certificate", "ke1_mlkem768")];
    office.devices("peer3", &certified)?.have_reported()?;

    // The change is in force, but no member can tell that the former owner is dead.
    let said = office.run("! evergate ctl user disable carol")?;
    ensure!(said.contains("has not been heard"), "{said}");
    office
        .devices("peer3", &[("ios", "refused")])?
        .have_reported()?;
    office.finish();
    Ok(())
}

#[drill]
fn strongswan_connects_with_its_profiles_until_the_certificate_is_revoked() -> Result<()> {
    let office = LeaderView::start()?;
    let peer = StrongSwan::start(&office.crowd.lab, "peer3", Esp::InUdp, &[])?;
    let load = |options: &str| {
        office.run(&format!(
            "evergate ctl profile --format strongswan --out ../peer3 --force --title office \
             --address 192.0.2.2 --password-file password {options}"
        ))?;
        peer.load_files()
    };
    let by_eap = "--user dave@example.org --certificate pki/users/dave@example.org.pem";
    let by_signature = format!("{by_eap} --connection machines");
    for options in ["--user carol", by_eap, &by_signature] {
        load(options)?;
        peer.initiate("office", "office")
            .context(options.to_owned())?;
        let ping = ["ping", "-c1", "-W1", PROTECTED[0]];
        until(secs(20), "the host answers", || {
            office.crowd.lab.exec("peer3", &ping).map(|_| true)
        })?;
        peer.terminate("office")?;
    }
    office.run("evergate ctl user remove dave@example.org")?;
    for options in [by_eap, &by_signature] {
        load(options)?;
        ensure!(peer.initiate("office", "office").is_err(), "{options}");
    }
    // His certificate comes back only by a command that says so.
    let add = "evergate ctl user add dave@example.org --no-password";
    let said = office.run(&format!("! {add}"))?;
    ensure!(said.contains("ctl user forget"), "{said}");
    office.run(&format!("evergate ctl user forget dave@example.org\n{add}"))?;
    let verify = "openssl verify -x509_strict -CAfile pki/ca.pem -crl_check -CRLfile pki/crl.pem";
    let said = office.run(&format!(
        "{verify} -purpose sslserver -verify_ip 192.0.2.2 pki/gateways/vpn.example.pem
         {verify} -purpose sslclient pki/users/dave@example.org.pem
         openssl pkcs12 -in pki/users/dave@example.org.p12 -passin file:password -info -noout"
    ))?;
    ensure!(
        said.contains("MAC: sha1") && said.matches("3-KeyTripleDES").count() == 2,
        "{said}"
    );

    // The member that serves the gateway is not the one that reads the new list.
    office.run(&office.revocation)?;
    let said = office.run(&format!("! {verify} pki/users/dave@example.org.pem"))?;
    ensure!(said.contains("certificate revoked"), "{said}");
    let said = office.run(
        "evergate pki user init other --unlimited && cp other/crl.pem pki
         ! evergate ctl config apply people.toml",
    )?;
    ensure!(
        said.contains("not signed by a certificate in cacert"),
        "{said}"
    );
    for options in [&by_signature, by_eap] {
        load(options)?;
        ensure!(peer.initiate("office", "office").is_err(), "{options}");
    }
    office.has_logged(&["dave", "was revoked"])?;
    drop(peer);
    office.finish();
    Ok(())
}
