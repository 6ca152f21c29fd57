//! A cluster with default settings, and people with accounts at an OpenID provider.

use super::reach::{AT_ONCE, DATABASE, RESOLVER, Reach, TO_WIKI, WIKI};
use super::{DNS, LAPTOP, ctl, ctl_json, enable_remote_access, is_refusal, is_signed_out};
use crate::administration::console::tour::Tour;
use anyhow::{Context, ensure};
use evergate_cluster_tests::browser::Browser;
use evergate_cluster_tests::cluster::{MEMBERS, Trio, host, place};
use evergate_cluster_tests::console::{Client, Console};
use evergate_cluster_tests::inner::Download;
use evergate_cluster_tests::lab::walk;
use evergate_cluster_tests::member::{Member, WITH_CONSOLE, WITH_FENCER, WITH_PORTAL, binary};
use evergate_cluster_tests::oidc::{CLIENT_ID, Provider};
use evergate_cluster_tests::portal::{self, Laptop, URL};
use evergate_cluster_tests::process::Process;
use evergate_cluster_tests::sa::{Endpoint, Spis};
use evergate_cluster_tests::{Result, secs, until};
use serde_json::json;
use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

const G: &str = "g1";

/// Alice's subject at the provider, and her first e-mail address, which becomes her user name.
const SUBJECT: &str = "1001";
const ALICE: &str = "alice@example.org";

/// The link that begins a sign-in, at the portal and at the console.
const START: &str = "/oidc/start?provider=company";

/// The provider. It has the DNS server's address, so that a tunnel has a route to it.
const PROVIDER: &str = "10.10.2.53:443";

/// A service in a network that no rule of Alice names.
const ELSEWHERE: &str = "10.10.2.130:8001";

/// A service of the group `developers`.
const BUILDS: &str = "10.10.2.10:8003";

/// The quota's rate, in bits per second.
const RATE: u32 = 4_000_000;

/// The time within which a change at the provider applies: two checks, and [`AT_ONCE`].
const CHECKED: Duration = secs(4);

/// Fields are in drop order.
struct Company {
    provider: Provider,
    console: Console,
    _portals: Vec<Process>,
    /// A client of the portal without cookies.
    anybody: Client,
    /// The index of the Raft leader, which does not serve the gateway at first, and is not killed.
    leader: usize,
    trio: Trio,
}

impl Company {
    fn start() -> Result<Self> {
        let mut trio = Trio::with_defaults()?;
        trio.start_members(&[WITH_PORTAL, WITH_CONSOLE, WITH_FENCER])?;
        // A leader that dies between a refresh and its commit loses a rotated refresh token.
        place(&mut trio.members, G, false)?;
        let leader = trio.leader()?;
        let member = &trio.members[leader];
        enable_remote_access(&mut trio.lab, member, "--masquerade")?;
        let lab = &trio.lab;
        lab.ip("host", "addr add 10.10.2.130/24 dev eth0")?;
        let console = Console::of_cluster(lab, &trio.members, leader)?;
        let provider = Provider::start(lab, DNS, &[URL, &console.url])?;
        provider.set_account(SUBJECT, json!({ "email": ALICE, "groups": ["staff"] }))?;
        configure(member, &provider)?;
        let portals = (0..MEMBERS).map(|n| portal::start(lab, &host(n), &trio.members[n]));
        Ok(Self {
            _portals: portals.collect::<Result<_>>()?,
            anybody: portal::client(lab, "Sign in with company")?,
            provider,
            console,
            leader,
            trio,
        })
    }

    fn member(&self) -> &Member {
        &self.trio.members[self.leader]
    }

    fn reach(&self) -> Reach<'_> {
        Reach(&self.trio.lab, LAPTOP)
    }

    fn alice_reaches(&self, open: &[&str], closed: &[&str]) -> Result<()> {
        let alice = (self.member(), ALICE);
        self.reach().as_explained(alice, open, closed)
    }

    /// Passes the provider in a new browser, and returns that with the callback's URL.
    fn begin_sign_in(&self, site: &Client, subject: &str) -> Result<(Client, String)> {
        let client = site.with_own_cookies(&self.trio.lab)?;
        let callback = self.provider.authorize(&client, START, subject)?;
        Ok((client, callback))
    }

    /// Signs Alice in at the portal.
    fn sign_in(&self) -> Result<Client> {
        let (alice, callback) = self.begin_sign_in(&self.anybody, SUBJECT)?;
        alice.get(&callback)?.has_status(303)?;
        Ok(alice)
    }

    /// Waits until Alice has used at least so many bytes of her volume, and returns how many.
    fn has_counted(&self, least: u64) -> Result<u64> {
        let mut used = 0;
        until(secs(90), "the volume is counted", || {
            let person = ctl_json(self.member(), &format!("user show {ALICE}"))?;
            used = person["volume_used"].as_u64().unwrap_or_default();
            ensure!(used >= least, "not {least} bytes: {person}");
            Ok(true)
        })?;
        Ok(used)
    }
}

/// Enables the portal, replaces its first rule by narrower ones, and adds a quota.
fn configure(member: &Member, provider: &Provider) -> Result<()> {
    let issuer = &provider.issuer;
    let root = provider.tls_root.display();
    let secret = provider.secret_file.display();
    for line in [
        format!(
            "portal enable --url {URL} --provider company --issuer {issuer} --issuer-ca {root} \
             --client-id {CLIENT_ID} --client-secret-file {secret} --allow-group staff"
        ),
        "set oidc company check_interval=1s console_operators=network".to_owned(),
        format!("set access wiki --create --replace everybody groups=staff {TO_WIKI}"),
        "set access builds --create groups=developers to=10.10.2.10[tcp/8003]".to_owned(),
        "set access finance --create groups=finance to=10.10.2.128/25".to_owned(),
        "set quota others --create everybody=true rate=1Mbit monthly_volume=24M".to_owned(),
        // A member reports each sixteenth of the volume, and a large one only twice a minute.
        "set quota staff --create groups=staff rate=4Mbit monthly_volume=48M".to_owned(),
    ] {
        ctl(member, &line)?;
    }
    Ok(())
}

/// Waits until the browser has saved one file.
fn downloaded(dir: &Path) -> Result<PathBuf> {
    let mut files = Vec::new();
    until(secs(30), "the profile is downloaded", || {
        files = walk(dir)?;
        let is_done = matches!(&files[..], [file] if file.extension().is_some_and(|e| e == "tar"));
        ensure!(is_done, "{files:?}");
        Ok(true)
    })?;
    files.pop().context("no file")
}

/// Alice goes from the portal's address to her first packet, and the operator does nothing. Each
/// link, each form and the installation is one action. Returns her laptop and its login name.
fn alice_sets_her_laptop_up(company: &Company) -> Result<(Laptop, String)> {
    let lab = &company.trio.lab;
    let browser = Browser::start(Some(&lab.namespace("host")), lab.dir())?;
    let mut tour = Tour::new(&browser, URL)?;
    let downloads = lab.dir_of("downloads")?;
    browser.download_to(&downloads)?;
    let mut actions = Vec::new();
    let mut press = |text: &'static str| {
        actions.push(text);
        browser.click(text)
    };
    tour.open("/")?;
    tour.inspect("portal-sign-in")?;
    press("Sign in with company")?;
    browser.fill("Account", SUBJECT)?;
    press("Continue")?;
    browser.wait_for("#sign-in", "")?;
    tour.inspect("portal-empty")?;
    browser.script("document.querySelector('select[name=format]').value = 'strongswan'")?;
    press("Add this device")?;
    let login = browser.wait_for("code#login", "device-")?;
    tour.inspect("portal-device")?;
    press("Download profile")?;
    let laptop = Laptop::install(lab, LAPTOP, &downloaded(&downloads)?)?;
    actions.push("install the profile and connect");
    laptop.connect()?;
    company.reach().opens(WIKI, AT_ONCE)?;
    eprintln!("{} actions: {}", actions.len(), actions.join("; "));
    ensure!(actions.len() <= 5, "too many actions");

    tour.open("/")?;
    browser.wait_for("[data-tunnel]", "")?;
    tour.inspect("portal-connected")?;
    browser.click("Add another device by QR code")?;
    browser.wait_for("a#link", "")?;
    tour.inspect("portal-link")?;
    let link = browser.script("return document.querySelector('a#link').href")?;
    browser.open(link.as_str().context("no link")?)?;
    tour.inspect("portal-link-opened")?;
    let invitation = ctl(company.member(), "user invite guest --group staff")?;
    browser.open(invitation.trim())?;
    tour.inspect("portal-invitation")?;
    tour.verdict()?;
    Ok((laptop, login.trim().to_owned()))
}

fn the_rules_decide(company: &Company, laptop: &Laptop) -> Result<()> {
    let routes = laptop.routes()?;
    // An address family for which she has no rule gets a single address.
    let wanted = ["10.10.2.10/32", "10.10.2.53/32", "fd00:10:2::/128"];
    ensure!(routes == wanted, "{routes:?}");
    company.reach().never(DATABASE)?;
    company.alice_reaches(&[WIKI, RESOLVER], &[DATABASE, ELSEWHERE, BUILDS])
}

fn changes_apply_to_the_open_tunnel(company: &Company) -> Result<()> {
    let member = company.member();
    let reach = company.reach();
    ctl(member, "set access wiki to=10.10.2.10[tcp/8001-8002]")?;
    let granted = reach.opens(DATABASE, AT_ONCE)?;
    ctl(member, &format!("set access wiki {TO_WIKI}"))?;
    let withdrawn = reach.closes(DATABASE, AT_ONCE)?;
    eprintln!("a rule opens a port after {granted:.1?}, and closes it after {withdrawn:.1?}");
    let provider = &company.provider;
    provider.set_account(SUBJECT, json!({ "groups": ["staff", "developers"] }))?;
    let joined = reach.opens(BUILDS, CHECKED)?;
    provider.set_account(SUBJECT, json!({ "groups": ["staff"] }))?;
    let left = reach.closes(BUILDS, CHECKED)?;
    eprintln!("a group opens a port after {joined:.1?}, and closes it after {left:.1?}");
    company.alice_reaches(&[WIKI], &[DATABASE, BUILDS])
}

fn a_download_and_a_sign_in_survive_a_kill(company: &mut Company) -> Result<()> {
    let download = Download::start(&company.trio.lab, LAPTOP, WIKI)?;
    let source = download.source.to_string();
    ensure!(source == "10.10.2.1", "{source} is not masqueraded");
    let before = download.keeps_rate(RATE)?;
    let counted = company.has_counted(1)?;
    let (alice, callback) = company.begin_sign_in(&company.anybody, SUBJECT)?;
    let owner = company.trio.active(G)?;
    company.trio.members[owner].kill9()?;
    company.trio.active(G)?;
    let after = download.keeps_rate(RATE)?;
    eprintln!("the download has {before:.0} bit/s before the kill, and {after:.0} after it");
    alice.get(&callback)?.has_status(303)?;
    let page = alice.page("/")?;
    ensure!(page.contains(ALICE), "{page}");
    // The killed member cannot have counted more than has arrived, with the headers.
    let used = company.has_counted(counted.max(download.received()))?;
    ensure!(used < 2 * download.received(), "{used} bytes are counted");
    company.reach().only(&[RESOLVER], &[DATABASE])
}

fn a_callback_works_once(company: &Company) -> Result<()> {
    let (alice, callback) = company.begin_sign_in(&company.anybody, SUBJECT)?;
    let thief = alice.with_own_cookies(&company.trio.lab)?;
    let stranger = company.anybody.with_own_cookies(&company.trio.lab)?;
    is_refusal(&stranger.get(&callback)?, "a callback in another browser")?;
    alice.get(&callback)?.has_status(303)?;
    is_refusal(&thief.get(&callback)?, "a replayed callback")?;
    [stranger, thief].iter().try_for_each(is_signed_out)
}

fn she_cannot_opt_out_of_the_checks(company: &Company) -> Result<()> {
    let alice = company.anybody.with_own_cookies(&company.trio.lab)?;
    let url = alice.get(START)?.location()?.replace("+offline_access", "");
    let answer = alice.get(&company.provider.authorize_at(&alice, &url, SUBJECT)?)?;
    is_refusal(&answer, "no refresh token")?;
    ensure!(
        answer.text().contains("require_refresh_token"),
        "{}",
        answer.text()
    );
    is_signed_out(&alice)
}

fn the_subject_is_the_identity(company: &Company, login: &str) -> Result<()> {
    let provider = &company.provider;
    let married = "alice.new@example.org";
    provider.set_account(SUBJECT, json!({ "email": married }))?;
    let page = company.sign_in()?.page("/")?;
    ensure!(page.contains(login), "her device is gone: {page}");
    let users = ctl(company.member(), "user list")?;
    ensure!(!users.contains(married), "{users}");
    provider.set_account("1002", json!({ "email": ALICE, "groups": ["staff"] }))?;
    provider.set_account("1003", json!({ "email": "eve@example.org", "groups": [] }))?;
    for (subject, what) in [("1002", "her former address"), ("1003", "no group")] {
        let (other, callback) = company.begin_sign_in(&company.anybody, subject)?;
        is_refusal(&other.get(&callback)?, what)?;
        is_signed_out(&other)?;
    }
    company.reach().opens(WIKI, AT_ONCE).map(drop)
}

fn a_provider_that_is_down_ends_nothing(company: &Company) -> Result<()> {
    company.provider.set_down(true)?;
    company.provider.sees(3, "dropped")?;
    until(secs(60), "the failing checks raise an alert", || {
        Ok(ctl(company.member(), "alerts")?.contains("provider-check-failing"))
    })?;
    company.alice_reaches(&[WIKI], &[])?;
    company.provider.set_down(false)?;
    company.provider.sees(2, "refreshed")?;
    company.alice_reaches(&[WIKI], &[])
}

/// Checks that the tunnel reaches only what signing in needs, and all again after a sign-in.
fn is_confined_until_she_signs_in(company: &Company) -> Result<()> {
    company.alice_reaches(&[RESOLVER, PROVIDER], &[WIKI, "10.10.2.53:444"])?;
    company.sign_in()?;
    let took = company.reach().opens(WIKI, AT_ONCE)?;
    eprintln!("from a sign-in to the first packet: {took:.1?}");
    Ok(())
}

fn disabling_at_the_provider_stops_her(company: &Company) -> Result<()> {
    let provider = &company.provider;
    provider.set_account(SUBJECT, json!({ "disabled": true }))?;
    let took = company.reach().closes(WIKI, CHECKED)?;
    eprintln!("from disabling to the last packet, with a check each second: {took:.1?}");
    provider.set_account(SUBJECT, json!({ "disabled": false }))?;
    is_confined_until_she_signs_in(company)
}

fn only_a_genuine_logout_token_stops_her(company: &Company) -> Result<()> {
    for (fault, token) in company.provider.forged_logout_tokens(SUBJECT)? {
        let form = format!("logout_token={token}");
        let answer = company.anybody.post("/oidc/logout", &form)?;
        let answer = answer.has_status(400);
        answer.with_context(|| format!("a logout token with {fault}"))?;
    }
    company.alice_reaches(&[WIKI], &[DATABASE])?;
    company.provider.log_out(SUBJECT)?;
    let took = company.reach().closes(WIKI, AT_ONCE)?;
    eprintln!("from a back-channel logout to the last packet: {took:.1?}");
    is_confined_until_she_signs_in(company)
}

fn losing_her_last_group_ends_her_tunnel(company: &Company, laptop: &Laptop) -> Result<()> {
    company
        .provider
        .set_account(SUBJECT, json!({ "groups": [] }))?;
    company.reach().closes(RESOLVER, CHECKED)?;
    laptop.loses_its_tunnel()?;
    ensure!(laptop.connect().is_err(), "her device has logged in");
    company
        .provider
        .set_account(SUBJECT, json!({ "groups": ["staff"] }))?;
    company.sign_in()?;
    laptop.connect()?;
    company.reach().opens(WIKI, AT_ONCE).map(drop)
}

fn a_removed_device_is_out(company: &Company, laptop: &Laptop, login: &str) -> Result<()> {
    let alice = company.sign_in()?;
    let form = format!("csrf={}&login={login}", alice.csrf()?);
    alice.post("/devices/remove", &form)?;
    let page = alice.page("/")?;
    ensure!(!page.contains("data-device="), "{page}");
    company.reach().closes(WIKI, AT_ONCE)?;
    laptop.loses_its_tunnel()?;
    ensure!(
        laptop.connect().is_err(),
        "the removed device has logged in"
    );
    Ok(())
}

fn groups_give_roles_at_the_console(company: &Company) -> Result<()> {
    let olga = json!({ "email": "olga@example.org", "groups": ["network"] });
    company.provider.set_account("1004", olga)?;
    let (olga, callback) = company.begin_sign_in(&company.console.anybody, "1004")?;
    let answer = olga.get(&callback)?;
    let page = olga.page("/").with_context(|| answer.text())?;
    ensure!(page.to_lowercase().contains("operator at m"), "{page}");
    let (alice, callback) = company.begin_sign_in(&company.console.anybody, SUBJECT)?;
    is_refusal(&alice.get(&callback)?, "no group with a role")?;
    is_signed_out(&alice)
}

/// Runs `ctl oidc test` as Alice. Returns whether it passes, and its output.
fn test_provider(company: &Company) -> Result<(bool, String)> {
    let mut test = Command::new(binary()?)
        .args(["ctl", "oidc", "test", "company"])
        .env("EVERGATE_SOCKET", company.member().dir().join("admin.sock"))
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()?;
    let mut prompt = BufReader::new(test.stderr.take().context("no pipe")?)
        .lines()
        .map_while(std::io::Result::ok);
    let url = prompt
        .find(|line| line.starts_with("https:"))
        .context("no URL")?;
    let browser = company.anybody.with_own_cookies(&company.trio.lab)?;
    let callback = company.provider.authorize_at(&browser, &url, SUBJECT)?;
    is_refusal(&browser.get(&callback)?, "a test")?;
    writeln!(test.stdin.take().context("no pipe")?, "{callback}")?;
    let done = test.wait_with_output()?;
    let said = String::from_utf8(done.stdout)? + &String::from_iter(prompt);
    Ok((done.status.success(), said))
}

fn the_test_fails_for_a_disabled_user(company: &Company) -> Result<()> {
    ctl(company.member(), &format!("user disable {ALICE}"))?;
    let (passes, said) = test_provider(company)?;
    ensure!(!passes && said.contains("is disabled"), "{said}");
    Ok(())
}

/// `ctl oidc test` shows what would become of Alice, and adds no user.
fn the_operator_tests_the_provider(company: &Company) -> Result<()> {
    let (passes, said) = test_provider(company)?;
    ensure!(
        passes && said.contains(ALICE) && said.contains("the same groups"),
        "{said}"
    );
    ensure!(!ctl(company.member(), "user list")?.contains(ALICE));

    let misspelt = "issuer=https://10.10.2.53:444 client_id=x console_readers=staff";
    let done = ctl_json(
        company.member(),
        &format!("set oidc typo --create {misspelt}"),
    )?;
    ensure!(done["warnings"].to_string().contains("typo"), "{done}");
    ctl(company.member(), "delete oidc typo").map(drop)
}

/// As AD FS does, the provider puts the claims that decide into the ID token, and refuses UserInfo.
fn a_refusal_of_userinfo_keeps_nobody_out(company: &Company) -> Result<()> {
    company.provider.set_userinfo_refused(true)?;
    let (passes, said) = test_provider(company)?;
    ensure!(!passes && said.contains("lacks a claim"), "{said}");
    // The subject is all that this provider's ID tokens say of a person.
    ctl(
        company.member(),
        "set oidc company name_claim=sub allow_everybody=true",
    )?;
    let bob = json!({ "email": "bob@example.org" });
    company.provider.set_account("bob", bob)?;
    let (bob, callback) = company.begin_sign_in(&company.anybody, "bob")?;
    bob.get(&callback)?.has_status(303)?;
    ctl(company.member(), "user show bob").map(drop)
}

#[drill(timed, long)]
fn a_person_signs_in_with_a_company_account_and_reaches_what_the_rules_allow() -> Result<()> {
    let mut company = Company::start()?;
    the_operator_tests_the_provider(&company).context("the test")?;
    let (laptop, login) = alice_sets_her_laptop_up(&company)?;
    let tunnel = Spis::of(&laptop.charon.sas()?);
    the_rules_decide(&company, &laptop).context("the rules")?;
    changes_apply_to_the_open_tunnel(&company).context("changes")?;
    a_download_and_a_sign_in_survive_a_kill(&mut company).context("the kill")?;
    // The provider revokes the tokens of a code that is used twice, so a sign-in must follow.
    a_callback_works_once(&company).context("the callback")?;
    she_cannot_opt_out_of_the_checks(&company).context("the refresh token")?;
    the_subject_is_the_identity(&company, &login).context("the subject")?;
    a_provider_that_is_down_ends_nothing(&company).context("the provider is down")?;
    disabling_at_the_provider_stops_her(&company).context("disabling")?;
    only_a_genuine_logout_token_stops_her(&company).context("logout")?;
    Spis::of(&laptop.charon.sas()?).are_still(&tunnel)?;
    losing_her_last_group_ends_her_tunnel(&company, &laptop).context("no group")?;
    a_removed_device_is_out(&company, &laptop, &login).context("removal")?;
    groups_give_roles_at_the_console(&company).context("the console")?;
    the_test_fails_for_a_disabled_user(&company).context("a disabled user")?;
    a_refusal_of_userinfo_keeps_nobody_out(&company).context("UserInfo")?;
    company.trio.lab.passed();
    Ok(())
}
