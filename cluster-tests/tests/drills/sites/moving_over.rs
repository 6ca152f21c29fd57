//! An operator moves over from strongSwan or Libreswan. The same client connects to the original
//! daemon with the original files, and then to a member with the imported policy.

use anyhow::{Context, ensure};
use evergate_cluster_tests::connection::SECRET;
use evergate_cluster_tests::lab::{Lab, PROTECTED};
use evergate_cluster_tests::libreswan::{Libreswan, Release, Setup};
use evergate_cluster_tests::member::{Member, binary};
use evergate_cluster_tests::process::{output, run};
use evergate_cluster_tests::sa::Endpoint;
use evergate_cluster_tests::strongswan::{Esp, StrongSwan};
use evergate_cluster_tests::{Result, patience, secs, until};
use evergate_import::{Format, IGNORED, POLICY_FILE, Place};
use std::fs;
use std::path::Path;

const MEMBER: &str = r#"[member]
name = "m1"
state_dir = "{dir}/state"
key_file = "{dir}/key"
admin_socket = "{dir}/admin.sock"
"#;

/// The client's swanctl.conf. Its script writes down the DNS servers that it gets.
const CLIENT: &str = r#"connections { c {
    encap = yes
    {connection}
    children { c {
        {child}
        updown = "env | sort | grep -e ^PLUTO_DNS -e ^PLUTO_VERB > {told}"
    } }
} }
secrets {
    ike { secret = "{secret}" }
    eap { secret = "the password of john" }
}"#;

/// A gateway for people, as firewall distributions write it.
const PEOPLE: &str = r#"connections { people {
    {ignored}
    proposals = aes-sha2_384-modp1024-ecp384
    pools = people
    local { auth = psk
            id = gw.test }
    remote { auth = eap-mschapv2
             eap_id = %any }
    children { all { local_ts = 10.10.2.0/24
                     esp_proposals = aes256gcm } }
} }
pools { people { addrs = 10.99.0.7-10.99.0.9 } }
secrets {
    ike { secret = "{secret}" }
    eap { id-0 = john@gw.test
          id-1 = gw.test
          secret = "the password of john" }
}"#;

const PEOPLE_SETTINGS: &str = "dns1 = 10.10.2.53\n plugins { attr { dns = 10.10.2.54 } }";

const PERSON: Client = Client {
    host: "peer1",
    connection: "remote_addrs = 192.0.2.2\n vips = 0.0.0.0\n proposals = aes128-sha384-ecp384
        local { auth = eap-mschapv2\n eap_id = john@gw.test }
        remote { auth = psk\n id = gw.test }",
    child: "remote_ts = 0.0.0.0/0\n esp_proposals = aes256gcm16",
    target: PROTECTED[0],
};

/// A route-based tunnel as clouds ask for it, with the default proposals.
const SITE: &str = r#"connections { cloud {
    {ignored}
    remote_addrs = 192.0.2.1
    local { auth = psk }
    remote { auth = psk }
    children { all { local_ts = 0.0.0.0/0, ::/0
                     remote_ts = 0.0.0.0/0, ::/0
                     mark_in = %unique
                     mark_out = %unique
                     updown = /bin/true -ln Tunnel1 -ll 169.254.10.2/30 -r 10.10.1.0/24 } }
} }
secrets { ike { secret = "{secret}" } }"#;

/// Its algorithms are among strongSwan's defaults, and not among ours.
const CLOUD: Client = Client {
    host: "peer1",
    connection: "remote_addrs = 192.0.2.2\n proposals = aes256-sha1-modp4096
        local { auth = psk }\n remote { auth = psk }",
    child: "local_ts = 10.10.1.0/24\n remote_ts = 10.10.2.0/24\n esp_proposals = aes192-sha256",
    target: PROTECTED[0],
};

/// A gateway for people, as installation scripts write it. Libreswan runs on `peer1`.
const LIBRESWAN: &str = "authby=secret left=192.0.2.1 leftsubnet=10.10.1.0/24 narrowing=yes \
    rightaddresspool=10.99.0.7-10.99.0.9 modecfgdns=10.10.1.53 rekey=no pfs=no \
    ike=aes_gcm_c_256-hmac_sha2_256-ecp_256,aes256-sha2 phase2alg=aes_gcm-null,aes128-sha1";

const PHONE: Client = Client {
    host: "gw",
    connection:
        "remote_addrs = 192.0.2.1\n vips = 0.0.0.0\n proposals = aes256gcm16-prfsha256-ecp256
        local { auth = psk\n id = gw.test }\n remote { auth = psk\n id = peer1.test }",
    child: "remote_ts = 0.0.0.0/0\n esp_proposals = aes256gcm16",
    target: "10.10.1.1",
};

/// strongSwan as a client: its host, its lines in [`CLIENT`], and the address that it pings.
struct Client {
    host: &'static str,
    connection: &'static str,
    child: &'static str,
    target: &'static str,
}

/// What a client gets.
#[derive(Debug, PartialEq)]
struct Outcome {
    algorithms: Vec<String>,
    addresses: Vec<String>,
    dns: Vec<String>,
    selectors: Vec<(Vec<String>, Vec<String>)>,
}

impl Client {
    /// Connects, and pings if the gateway `has_esp`.
    fn connect(&self, lab: &Lab, has_esp: bool) -> Result<Outcome> {
        let asks_for_dns = ["plugins { updown { dns_handler = yes } }".to_owned()];
        let client = StrongSwan::start_with(lab, self.host, Esp::InUdp, &[], &asks_for_dns)?;
        let told = lab.dir_of(self.host)?.join("told");
        let file = CLIENT
            .replace("{connection}", self.connection)
            .replace("{child}", self.child)
            .replace("{told}", text(&told)?);
        client.load_text(&file.replace("{secret}", SECRET))?;
        client.initiate_within("c", 30 * patience())?;
        until(secs(30), "the client's script has run", || {
            Ok(fs::read_to_string(&told)?.contains("PLUTO_VERB"))
        })?;
        if has_esp {
            let ping = ["ping", "-c", "1", "-W", "1", self.target];
            until(secs(30), "a ping is answered", || {
                lab.exec(self.host, &ping).map(|_| true)
            })?;
        }
        let children = client.sas()?.into_iter().flat_map(|sa| sa.children);
        Ok(Outcome {
            algorithms: values(&client.log()?, "selected proposal: "),
            addresses: client.virtual_addresses()?,
            dns: values(&fs::read_to_string(&told)?, "PLUTO_DNS4_"),
            selectors: children.map(|c| (c.local_ts, c.remote_ts)).collect(),
        })
    }
}

/// What follows `mark` in each line that has it.
fn values(lines: &str, mark: &str) -> Vec<String> {
    let found = lines.lines().filter_map(|line| line.split_once(mark));
    found.map(|(_, value)| value.to_owned()).collect()
}

fn text(path: &Path) -> Result<&str> {
    path.to_str().context("path")
}

/// Runs a step with hosts of its own, so that it finds nothing of another gateway.
fn in_lab(step: impl FnOnce(&Lab) -> Result<Outcome>) -> Result<Outcome> {
    let mut lab = Lab::new(1500)?;
    lab.add_peer(1)?;
    let outcome = step(&lab)?;
    lab.passed();
    Ok(outcome)
}

/// All keys of a place that the import calls ignored, as `KEY=VALUE`.
fn ignored(format: Format, place: Place) -> Vec<String> {
    let here = IGNORED.iter();
    let here = here.filter(|keys| keys.format == format && keys.place == place);
    let side = if place == Place::Peer { "right" } else { "" };
    let examples = here.flat_map(evergate_import::IgnoredKeys::examples);
    examples
        .map(|(key, value)| format!("{side}{key}={value}"))
        .collect()
}

/// A setting whose key is a path, as nested sections.
fn nested(setting: &str) -> String {
    let ends = " }".repeat(setting.matches('.').count());
    setting.replace('.', " { ") + &ends
}

/// Imports a file with nothing left out, on the host that it is from.
fn import(lab: &Lab, host: &str, file: &str, out: &Path) -> Result<()> {
    let namespace = lab.namespace(host);
    let program = binary()?;
    let file = lab.dir_of(host)?.join(file);
    let on_host = ["ip", "netns", "exec", &namespace, &program];
    let import = ["import", text(&file)?, "--out", text(out)?];
    let done = output(&[&on_host[..], &import[..]].concat(), &[])?;
    let said = String::from_utf8_lossy(&done.stderr);
    ensure!(matches!(done.status.code(), Some(0 | 4)), "{said}");
    Ok(())
}

/// What a client gets from a member on `host` with the policy in `imported`.
fn from_member(host: &str, imported: &Path, client: &Client) -> Result<Outcome> {
    in_lab(|lab| {
        let mut member = Member::with_config(lab, host, MEMBER)?;
        let key = member.dir().join("key");
        run(&[&binary()?, "keygen", "--out", text(&key)?])?;
        member.start_again(&[])?;
        // An imported `updown` is the first hook of this member.
        member.ctl(&[
            "config",
            "apply",
            "--force",
            text(&imported.join(POLICY_FILE))?,
        ])?;
        client.connect(lab, true)
    })
}

/// What a client gets from strongSwan with this swanctl.conf and these settings. With `out`, both
/// have all ignored keys, and are imported.
fn from_strongswan(
    (file, settings): (&str, &str),
    client: &Client,
    out: Option<&Path>,
) -> Result<Outcome> {
    let more = |place| out.map_or_else(Vec::new, |_| ignored(Format::Swanctl, place));
    let mut charon = vec![settings.to_owned()];
    charon.extend(more(Place::Daemon).iter().map(|setting| nested(setting)));
    let file = file.replace("{ignored}", &more(Place::Connection).join("\n"));
    in_lab(|lab| {
        let original = StrongSwan::start_with(lab, "gw", Esp::InUdp, &[], &charon)?;
        original.load_text(&file.replace("{secret}", SECRET))?;
        if let Some(out) = out {
            import(lab, "gw", "swanctl.conf", out)?;
        }
        client.connect(lab, true)
    })
}

/// The same for Libreswan, whose Child SAs carry nothing on this kernel.
fn from_libreswan(out: Option<&Path>) -> Result<Outcome> {
    let more = |place| out.map_or_else(Vec::new, |_| ignored(Format::Libreswan, place));
    let [setup, conn, peer] = [Place::Daemon, Place::Connection, Place::Peer].map(more);
    let mut lines: Vec<&str> = LIBRESWAN.split(' ').collect();
    lines.extend(conn.iter().chain(&peer).map(String::as_str));
    let mut options = vec!["dnssec-enable=no"];
    options.extend(setup.iter().map(String::as_str));
    let setup = Setup {
        options: &options,
        ..Setup::new(Release::V5, &lines)
    };
    in_lab(|lab| {
        let _original = Libreswan::start(lab, &setup)?;
        if let Some(out) = out {
            import(lab, "peer1", "ipsec.conf", out)?;
        }
        PHONE.connect(lab, false)
    })
}

#[drill]
fn a_person_gets_from_us_what_strongswan_gave_with_and_without_ignored_keys() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let out = directory.path().join("out");
    let source = (PEOPLE, PEOPLE_SETTINGS);
    let original = from_strongswan(source, &PERSON, None)?;
    assert_eq!(original.dns, ["1=10.10.2.53", "2=10.10.2.54"]);
    assert_eq!(from_strongswan(source, &PERSON, Some(&out))?, original);
    assert_eq!(from_member("gw", &out, &PERSON)?, original);
    Ok(())
}

#[drill]
fn a_cloud_gets_from_us_what_strongswan_gave() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let out = directory.path().join("out");
    let original = from_strongswan((SITE, "install_routes = no"), &CLOUD, Some(&out))?;
    assert_eq!(original.algorithms.len(), 2);
    assert_eq!(from_member("gw", &out, &CLOUD)?, original);
    Ok(())
}

#[drill]
fn a_phone_gets_from_us_what_libreswan_gave_with_and_without_ignored_keys() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let out = directory.path().join("out");
    let original = from_libreswan(None)?;
    assert_eq!(original.dns, ["1=10.10.1.53"]);
    assert_eq!(from_libreswan(Some(&out))?, original);
    assert_eq!(from_member("peer1", &out, &PHONE)?, original);
    Ok(())
}
