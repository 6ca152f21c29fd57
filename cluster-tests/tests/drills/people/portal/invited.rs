//! A standalone member, and an invited person with a password and one-time codes.

use super::reach::{AT_ONCE, DATABASE, RESOLVER, Reach, TO_WIKI, WIKI};
use super::{LAPTOP, ctl, ctl_json, enable_remote_access, is_refusal, is_signed_out};
use anyhow::{Context, ensure};
use evergate_cluster_tests::account::one_time_code;
use evergate_cluster_tests::connection::Connection;
use evergate_cluster_tests::console::{Answer, Client, attribute, text_of};
use evergate_cluster_tests::inner::Download;
use evergate_cluster_tests::lab::{Family, Lab};
use evergate_cluster_tests::member::{Member, PORTAL_SOCKET, WITH_PORTAL};
use evergate_cluster_tests::portal::{self, Laptop, URL, token_of};
use evergate_cluster_tests::process::{Process, run};
use evergate_cluster_tests::{Result, millis, secs, until};
use std::fs;

const PASSWORD: &str = "nobody-but-bob-knows-this";

/// The name of the flow log, in the lab's directory.
const FLOWS: &str = "flows.jsonl";

/// Fields are in drop order.
struct Office {
    _portal: Process,
    member: Member,
    /// A client of the portal without cookies.
    anybody: Client,
    lab: Lab,
}

impl Office {
    /// Starts a member with these lines of `[limits]`, and its portal.
    fn start(limits: &str) -> Result<Self> {
        let mut lab = Lab::new(1500)?;
        let flows = lab.dir().join(FLOWS);
        let connection = Connection {
            tables: format!("[telemetry]\nflow_log = '{}'\n", flows.display()),
            limits: limits.to_owned(),
            ..Connection::peer(1, Family::V4).mirrored()
        };
        let member = Member::start_with(&lab, "gw", &[connection], &[], &[WITH_PORTAL])?;
        let options = "--name 192.0.2.2 --local-net 10.10.2.0/24";
        enable_remote_access(&mut lab, &member, options)?;
        ctl(&member, &format!("portal enable --url {URL}"))?;
        let rule = format!("set access wiki --create --replace everybody groups=staff {TO_WIKI}");
        ctl(&member, &rule)?;
        Ok(Self {
            _portal: portal::start(&lab, "gw", &member)?,
            anybody: portal::client(&lab, "One-time code")?,
            member,
            lab,
        })
    }

    fn reach(&self) -> Reach<'_> {
        Reach(&self.lab, LAPTOP)
    }

    fn bob_reaches(&self, open: &[&str], closed: &[&str]) -> Result<()> {
        let bob = (&self.member, "bob");
        self.reach().as_explained(bob, open, closed)
    }

    fn sign_in(&self, password: &str, code: &str) -> Result<Answer> {
        let form = format!("user=bob&password={password}&code={code}");
        self.anybody.post("/sign-in", &form)
    }
}

/// The one-time code of a key, so many seconds from now.
fn code(key: &str, ahead: u32) -> Result<String> {
    one_time_code(key, &format!("now + {ahead} seconds"))
}

/// Returns Bob's browser, and the key of his one-time codes.
fn an_invitation_and_its_code_work_once(office: &Office) -> Result<(Client, String)> {
    let link = ctl(&office.member, "user invite bob --group staff")?;
    let link = link.trim();
    let bob = office.anybody.with_own_cookies(&office.lab)?;
    let key = text_of(&bob.page(link)?, "totp-key")?;
    let token = token_of(link)?;
    let accept = |client: &Client, code: &str| {
        let form = format!("token={token}&password={PASSWORD}&code={code}");
        client.post("/invitation", &form)
    };
    is_refusal(&accept(&bob, &code(&key, 3600)?)?, "a wrong code")?;
    is_signed_out(&bob)?;
    let first = code(&key, 0)?;
    accept(&bob, &first)?.has_status(303)?;
    is_refusal(&office.anybody.get(link)?, "a used invitation")?;
    let again = accept(&office.anybody, &code(&key, 30)?)?;
    is_refusal(&again, "a second acceptance")?;
    is_refusal(&office.sign_in(PASSWORD, &first)?, "a used code")?;
    Ok((bob, key))
}

fn forms_of_other_sites_do_nothing(bob: &Client) -> Result<()> {
    bob.post("/devices", "format=strongswan")?.has_status(403)?;
    let form = format!("csrf={}&format=strongswan", bob.csrf()?);
    let foreign = bob.with("Origin: https://other.example");
    foreign.post("/devices", &form)?.has_status(403)?;
    let page = bob.page("/")?;
    ensure!(!page.contains("data-device="), "{page}");
    Ok(())
}

/// Adds a device by the link of a QR code, in a browser without a session.
fn a_link_adds_one_device(office: &Office, bob: &Client) -> Result<Laptop> {
    let form = format!("csrf={}&format=strongswan", bob.csrf()?);
    let page = bob.post("/devices/link", &form)?.has_status(200)?.text();
    let tag = page.split('<').find(|tag| tag.contains("id=\"link\""));
    let link = tag.and_then(|tag| attribute(tag, "href"));
    let link = link.with_context(|| format!("no link in {page}"))?;
    let phone = &office.anybody;
    phone.page(&link)?;
    let form = format!("token={}&format=strongswan", token_of(&link)?);
    let page = phone.post("/device", &form)?.has_status(200)?.text();
    is_refusal(&phone.post("/device", &form)?, "a used link")?;
    let login = text_of(&page, "login")?;
    let password = text_of(&page, "password")?;
    let download = |password: &str| {
        let form = format!("login={login}&password={password}");
        phone.post("/devices/profile", &form)
    };
    is_refusal(&download("a-guess")?, "a profile without the password")?;
    let archive = office.lab.dir().join("profile.tar");
    fs::write(&archive, download(&password)?.has_status(200)?.body)?;
    Laptop::install(&office.lab, LAPTOP, &archive)
}

fn what_is_shown_is_what_he_reaches(office: &Office) -> Result<()> {
    let rule = "set access wide --create groups=staff to=10.10.0.0/16 except=10.10.2.0/25";
    ctl(&office.member, rule)?;
    // This connection carries more of that network, but not for him.
    let partners = "set connection c1 access_rules=true pools=people children.c1.remote_ts=dynamic \
                    children.c1.local_ts=10.10.7.0/24";
    ctl(&office.member, partners)?;
    let shown = &ctl_json(&office.member, "user show bob")?["destinations"];
    let reached = serde_json::json!(["10.10.2.10/32[tcp/8001]", "10.10.2.128/25"]);
    ensure!(*shown == reached, "{shown}");
    for to in [DATABASE, "10.10.7.1:80"] {
        let said = ctl(&office.member, &format!("access explain bob {to}"))?;
        ensure!(
            said.starts_with("denied") && !said.contains("route"),
            "{said}"
        );
    }
    ctl(&office.member, "delete access wide").map(drop)
}

fn records_name_him(office: &Office, address: &str) -> Result<()> {
    until(secs(30), "the records name the user", || {
        let person = ctl_json(&office.member, "user show bob")?;
        let last_login = &person["devices"][0]["last_login_ms"];
        ensure!(last_login.is_u64(), "no last login: {person}");
        let line = format!("access history --address {address}");
        let history = ctl(&office.member, &line)?;
        ensure!(history.contains("bob"), "{history}");
        let flows = fs::read_to_string(office.lab.dir().join(FLOWS))?;
        let is_his = |line: &str| line.contains("\"bob\"") && line.contains("8001");
        let flow = flows.lines().find(|line| is_his(line));
        let flow = flow.with_context(|| format!("the flow log: {flows}"))?;
        Ok(serde_json::from_str::<serde_json::Value>(flow)?.is_object())
    })
}

fn each_socket_serves_its_own_service(office: &Office) -> Result<()> {
    let empty = office.lab.dir().join("empty-message");
    fs::write(&empty, [0; 5])?;
    let [admin, portal] = ["admin.v1.Admin/GetStatus", "portal.v1.Portal/GetSite"];
    for (socket, method, is_served) in [
        ("admin.sock", admin, true),
        ("admin.sock", portal, false),
        (PORTAL_SOCKET, admin, false),
        (PORTAL_SOCKET, portal, true),
    ] {
        // A refusal resets a stream whose body is still on its way, which curl takes for an error.
        let (body, status) = match is_served {
            true => (format!("--data-binary @{}", empty.display()), 0),
            false => ("--request POST".to_owned(), 12),
        };
        let line = format!(
            "curl -sS --noproxy * --http2-prior-knowledge --header content-type:application/grpc \
             --dump-header - --output /dev/null --unix-socket {} {body} \
             http://localhost/evergate.{method}",
            office.member.dir().join(socket).display(),
        );
        let head = run(&line.split(' ').collect::<Vec<_>>())?;
        let is_expected = head.contains(&format!("grpc-status: {status}"));
        ensure!(is_expected, "{method} at {socket}: {head}");
    }
    Ok(())
}

fn the_rules_return_after_a_flush(office: &Office) -> Result<()> {
    office.lab.exec("gw", &["nft", "flush", "ruleset"])?;
    let took = office.reach().closes(DATABASE, AT_ONCE)?;
    eprintln!("from `nft flush ruleset` to the last packet: {took:.1?}");
    office.reach().opens(WIKI, secs(10))?;
    office.bob_reaches(&[WIKI], &[DATABASE])
}

fn a_used_up_volume_confines_him(office: &Office) -> Result<()> {
    let quota = "set quota small --create users=bob rate=8Mbit monthly_volume=1M";
    ctl(&office.member, quota)?;
    let download = Download::start(&office.lab, LAPTOP, WIKI)?;
    until(secs(90), "the volume is used up", || {
        let said = ctl(&office.member, &format!("access explain bob {WIKI}"))?;
        ensure!(said.starts_with("denied"), "{said}");
        Ok(true)
    })?;
    office.reach().closes(WIKI, AT_ONCE)?;
    let received = download.received();
    eprintln!("{received} bytes have arrived with a volume of 1M");
    ensure!(received > 500_000, "stopped after {received} bytes");
    drop(download);
    office.bob_reaches(&[RESOLVER], &[WIKI])?;
    ctl(&office.member, "delete quota small")?;
    office.reach().opens(WIKI, AT_ONCE).map(drop)
}

fn an_expired_user_is_out(office: &Office, laptop: &Laptop) -> Result<()> {
    let soon = run(&["date", "--utc", "--date=3 seconds", "+%FT%TZ"])?;
    ctl(&office.member, &format!("user set bob --expires {soon}"))?;
    office.reach().closes(WIKI, secs(3) + AT_ONCE)?;
    office.bob_reaches(&[], &[WIKI, RESOLVER])?;
    laptop.disconnect()?;
    ensure!(laptop.connect().is_err(), "an expired user has logged in");
    ctl(&office.member, "user set bob --expires never").map(drop)
}

fn a_sign_in_lapses(office: &Office, laptop: &Laptop, key: &str) -> Result<()> {
    ctl(&office.member, "user sign-out bob")?;
    laptop.connect()?;
    office.bob_reaches(&[RESOLVER], &[WIKI])?;
    ctl(&office.member, "set portal sign_in_lifetime=5s")?;
    // The code of this period may be the one that has accepted the invitation.
    office.sign_in(PASSWORD, &code(key, 30)?)?.has_status(303)?;
    let opened = office.reach().opens(WIKI, AT_ONCE)?;
    let lasted = opened + office.reach().closes(WIKI, secs(5) + AT_ONCE)?;
    ensure!(lasted > millis(2500), "the sign-in has lasted {lasted:?}");
    office.bob_reaches(&[RESOLVER], &[WIKI])
}

fn guessing_is_slowed(office: &Office, key: &str) -> Result<()> {
    for guess in 1..=20 {
        let answer = office.sign_in(PASSWORD, &code(key, 3600 * guess)?)?;
        if answer.status == 429 {
            return Ok(());
        }
        is_refusal(&answer, "a guessed code")?;
    }
    anyhow::bail!("20 guesses in a row were all checked")
}

#[drill(quick)]
fn an_invited_person_signs_in_with_a_password_and_a_code() -> Result<()> {
    let mut office = Office::start("")?;
    let (bob, key) = an_invitation_and_its_code_work_once(&office).context("the invitation")?;
    forms_of_other_sites_do_nothing(&bob).context("CSRF")?;
    let laptop = a_link_adds_one_device(&office, &bob).context("the link")?;
    let address = laptop.connect()?;
    office.bob_reaches(&[WIKI, RESOLVER], &[DATABASE])?;
    what_is_shown_is_what_he_reaches(&office)?;
    records_name_him(&office, &address)?;
    each_socket_serves_its_own_service(&office)?;
    the_rules_return_after_a_flush(&office).context("the flush")?;
    a_used_up_volume_confines_him(&office).context("the volume")?;
    an_expired_user_is_out(&office, &laptop).context("expiry")?;
    a_sign_in_lapses(&office, &laptop, &key).context("the lapse")?;
    guessing_is_slowed(&office, &key)?;
    office.lab.passed();
    Ok(())
}

#[drill]
fn a_stranger_behind_a_shared_address_does_not_use_up_its_attempts() -> Result<()> {
    let mut office = Office::start("shared_addresses = ['10.10.2.0/24']")?;
    // From any other address, only five attempts at a name are checked.
    for _ in 0..8 {
        is_refusal(&office.sign_in("guessed", "123456")?, "a guess")?;
    }
    office.lab.passed();
    Ok(())
}
