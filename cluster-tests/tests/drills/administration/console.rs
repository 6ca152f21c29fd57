//! The web console of a cluster with default settings, in a browser and by plain HTTPS.

mod jobs;
pub(crate) mod tour;

use anyhow::{Context, ensure};
use evergate_cluster_tests::browser::Browser;
use evergate_cluster_tests::cluster::{Gateway, MEMBERS, Pace, Trio};
use evergate_cluster_tests::connection::{Connection, SECRET};
use evergate_cluster_tests::console::{Answer, Client, Console, attribute};
use evergate_cluster_tests::duo::C1;
use evergate_cluster_tests::flow::Flow;
use evergate_cluster_tests::lab::{Family, PROTECTED};
use evergate_cluster_tests::member::{Member, WITH_CONSOLE, WITH_FENCER};
use evergate_cluster_tests::sa::{Endpoint, Spis};
use evergate_cluster_tests::strongswan::{Esp, StrongSwan};
use evergate_cluster_tests::{Result, millis, secs, until};
use serde_json::Value;
use tour::Tour;

const G: &str = "g1";

/// The identity of the peer. A page that took it for markup would have an element with the ID `x`.
const MARKUP: &str = "<b id=x>.test";

/// Starts a cluster that accepts the peer under the identity [`MARKUP`].
fn start() -> Result<Trio> {
    let mut trio = Trio::with_defaults()?;
    for member in &trio.members {
        member.reconfigure("\"peer1.test\"", "\"*.test\"")?;
    }
    trio.peer.load(&[Connection {
        local_id: format!("fqdn:{MARKUP}"),
        by_default: true,
        ..Connection::peer(1, Family::V4)
    }])?;
    trio.start_members(&[WITH_CONSOLE, WITH_FENCER])?;
    Ok(trio)
}

/// Brings the peer's tunnel up, and returns the path of its page.
fn connect(trio: &mut Trio) -> Result<String> {
    let spis = trio.up(G)?;
    let (_, ours) = spis.ike.first().context("no IKE SA")?;
    Ok(format!("/tunnels/{ours:016x}"))
}

/// Opens a sign-in link, and presses its button.
fn sign_in(browser: &Browser, link: &str) -> Result<()> {
    browser.open(link)?;
    browser.click("Sign in")?;
    browser.wait_for("button", "Sign out").map(drop)
}

/// Adds peer 3 by the form, at first with a mistake, and returns the settings for its strongSwan.
fn add_site(tour: &mut Tour<'_>) -> Result<String> {
    let browser = tour.browser;
    tour.open("/sites/new")?;
    browser.select("Other end", "strongSwan")?;
    for (label, text) in [
        ("Name", "branch"),
        ("Peer address", "192.0.2.3"),
        ("Networks behind the peer", "10.10.300.0/24"),
        ("Networks on this side", "10.10.2.0/24"),
        ("Our public address", "192.0.2.2"),
    ] {
        browser.fill(label, text)?;
    }
    browser.click("Review")?;
    browser.wait_for("[aria-invalid=true]", "")?;
    let values = |css: &str| {
        browser.script(&format!(
            "return [...document.querySelectorAll('{css}')].map(field => field.value).join(' ')"
        ))
    };
    let marked = values("[aria-invalid=true]")?;
    let all = values("main input")?;
    ensure!(marked == "10.10.300.0/24", "marked: {marked}");
    let is_kept = |text: &str| all.to_string().contains(text);
    ensure!(is_kept("branch") && is_kept("192.0.2.3"), "kept: {all}");
    tour.inspect_refusal("site-wrong")?;

    browser.fill("Networks behind the peer", "10.10.3.0/24")?;
    browser.click("Review")?;
    browser.wait_for("main button", "Apply")?;
    browser.wait_for("main", "10.10.3.0/24")?;
    browser.click("Apply")?;
    let settings = browser.wait_for("pre#peer-settings", "connections")?;
    tour.inspect("site-added")?;
    Ok(settings)
}

/// Checks that a reader has no button that changes something, and that the forms of an
/// administrator are refused if a reader sends them.
fn a_reader_changes_nothing(
    tour: &Tour<'_>,
    console: &Console,
    member: &Member,
    pages: &[String],
) -> Result<()> {
    const CONTROLS: &str = "return [...document.querySelectorAll('main a, main button')]
        .filter(e => e.form?.getAttribute('method')?.toLowerCase() === 'post'
            || /^(Rekey|Terminate|Redirect|Remove|Apply|Drain|Edit|Approve|Replace)$/.test(e.textContent.trim()))
        .map(e => e.textContent.trim()).join(', ')";
    let version = member.status()?["policy_version"].clone();
    tour.browser.click("Sign out")?;
    tour.browser.wait_for("main button", "Sign in")?;
    sign_in(tour.browser, &console.link(member, "rita", "reader")?)?;
    for path in pages {
        tour.open(path)?;
        let found = tour.browser.script(CONTROLS)?;
        ensure!(found == "", "a reader has on {path}: {found}");
    }
    let reader = console.person(member, "rita", "reader")?;
    let csrf = reader.csrf()?;
    ensure!(tour.forms.len() >= 3, "few forms: {:?}", tour.forms);
    for (path, fields) in &tour.forms {
        let answer = reader.post(path, &format!("csrf={csrf}&{fields}"))?;
        answer.has_status(403)?;
    }
    ensure!(member.status()?["policy_version"] == version);
    Ok(())
}

fn times_are_in_the_readers_zone(tour: &Tour<'_>) -> Result<()> {
    tour.browser.set_time_zone("Asia/Kathmandu")?;
    tour.open("/activity")?;
    tour.browser.wait_for(".event .when", "GMT+5:45").map(drop)
}

#[drill(timed, long)]
fn in_a_browser_a_site_is_added_and_a_takeover_appears() -> Result<()> {
    let mut trio = start()?;
    let on = trio.lab.add_peer(3)?;
    let branch = StrongSwan::shipped(&trio.lab, &on, Esp::InUdp, "connections {\n}\n")?;
    let owner = trio.active(G)?;
    let here = (owner + 1) % MEMBERS;
    let third = (owner + 2) % MEMBERS;
    let console = Console::of_cluster(&trio.lab, &trio.members, here)?;
    let browser = Browser::start(Some(&trio.lab.namespace("host")), trio.lab.dir())?;
    let mut tour = Tour::new(&browser, &console.url)?;

    tour.open("/sign-in")?;
    tour.inspect("sign-in")?;
    let link = console.link(&trio.members[here], "alice", "administrator")?;
    sign_in(&browser, &link)?;
    tour.photograph("empty", &tour::LISTS)?;

    let tunnel = connect(&mut trio)?;
    trio.members[here].ctl(&["user", "add", "carol", "--no-password"])?;
    branch.load_text(&add_site(&mut tour)?)?;
    tour.open("/connections/branch")?;
    browser.wait_for("main [class*=badge]", "Idle")?;
    let ends = ((on.as_str(), "10.10.3.1"), ("host", PROTECTED[0]));
    let flow = Flow::start(&trio.lab, ends.0, ends.1, millis(50), 200)?;
    flow.runs(5, secs(20))?;

    let pages = tour::pages(&trio.members[here], &tunnel)?;
    tour.inspect_all(&pages)?;
    for (path, css) in [("/tunnels", "tr[data-sa]"), (tunnel.as_str(), "main")] {
        tour.open(path)?;
        browser.wait_for(css, MARKUP)?;
    }
    times_are_in_the_readers_zone(&tour)?;
    let before = Spis::of(&trio.peer.sas()?);
    a_reader_changes_nothing(&tour, &console, &trio.members[here], &pages)?;
    browser.click("Sign out")?;
    browser.wait_for("main button", "Sign in")?;
    browser.open(&link)?;
    browser.click("Sign in")?;
    browser.wait_for(".problem", "used")?;
    tour.inspect_refusal("sign-in-again")?;

    let link = console.link(&trio.members[here], "alice", "administrator")?;
    sign_in(&browser, &link)?;
    browser.script("window.marker = true")?;
    trio.members[owner].kill9()?;
    let moved = format!("m{} → m{}", owner + 1, trio.active(G)? + 1);
    browser.wait_for("[data-takeover]", &moved)?;
    browser.wait_for("[data-takeover]", "gap")?;
    let marker = browser.script("return window.marker")?;
    ensure!(marker == true, "the page was loaded again");
    flow.runs(5, secs(20))?;
    Spis::of(&trio.peer.sas()?).are_still(&before)?;
    tour.inspect("takeover")?;
    tour.open("/cluster")?;
    browser.wait_for("[data-takeover]", &moved)?;
    tour.inspect("takeovers-one")?;
    tour.photograph("failure", &pages)?;

    trio.members[third].kill9()?;
    tour.open("/")?;
    browser.wait_for(".banner", "No majority")?;
    tour.inspect("banner")?;
    tour.photograph("no-majority", &pages)?;
    tour.verdict()?;
    trio.lab.passed();
    Ok(())
}

/// Creates an API token.
fn token(member: &Member, name: &str, role: &str) -> Result<String> {
    let created = member.ctl(&["token", "create", name, "--role", role])?;
    Ok(created.trim().to_owned())
}

/// Waits until a client's session is valid, or is no longer.
fn is_signed_in(client: &Client, wanted: bool) -> Result<()> {
    until(secs(10), "the session is valid or not, as wanted", || {
        let answer = client.get("/tunnels")?;
        let is_sent_away = answer
            .header("location")
            .is_some_and(|to| to.starts_with("/sign-in"));
        ensure!(is_sent_away || answer.status == 200, "{}", answer.text());
        Ok(is_sent_away != wanted)
    })
}

/// Checks that only the console's own form gets a capture, and that the audit log says who did.
fn captures(alice: &Client, member: &Member, tunnel: &str) -> Result<()> {
    let path = format!("{tunnel}/capture");
    let csrf = alice.csrf()?;
    let form = format!("csrf={csrf}&seconds=1");
    alice.post(&path, "seconds=1")?.has_status(403)?;
    let foreign = alice.with("Origin: https://other.example");
    foreign.post(&path, &form)?.has_status(403)?;
    let file = alice.post(&path, &form)?.has_status(200)?.body;
    ensure!(file.starts_with(b"\n\r\r\n"), "not pcapng: {file:x?}");
    until(secs(10), "the audit log has the capture", || {
        let log: Vec<Value> = serde_json::from_str(&member.ctl(&["audit", "--json"])?)?;
        let is_hers = |entry: &Value| {
            let text = |key: &str| entry[key].as_str().unwrap_or_default().to_owned();
            text("call") == "Capture"
                && text("caller").contains("alice")
                && text("from").starts_with(&format!("{}:", PROTECTED[0]))
        };
        ensure!(log.iter().any(is_hers), "{log:?}");
        Ok(true)
    })?;
    alice.post("/demo/kill", &form)?.has_status(404).map(drop)
}

/// Checks JSON over HTTP, with an administrator's token.
fn serves_json(console: &Console, token: &str, alice: &Client) -> Result<()> {
    let robot = console
        .anybody
        .with(&format!("Authorization: Bearer {token}"));
    let call =
        |method: &str, body: &str| robot.request(&format!("/api/v1/{method}"), &["--json", body]);
    let caller = robot.get("/api/v1/GetCaller")?.has_status(200)?.json()?;
    ensure!(caller["name"] == "token robot", "{caller}");
    let sas = call("ListSas", "{}")?.has_status(200)?.text();
    let lines = sas.lines().map(serde_json::from_str::<Value>);
    let lines = lines.collect::<serde_json::Result<Vec<_>>>()?;
    ensure!(lines.len() == 1 && lines[0]["connection"] == C1, "{sas}");
    let error = call("RevokeToken", r#"{"name":"nobody"}"#)?;
    let error = error.has_status(404)?.json()?;
    ensure!(
        !error["code"].is_null() && error["message"].is_string(),
        "{error}"
    );
    for withheld in ["WatchConsoleCertificate", "AddMember", "Backup"] {
        call(withheld, "{}")?.has_status(404)?;
    }
    for client in [&console.anybody, alice] {
        client.get("/api/v1/GetStatus")?.has_status(401)?;
    }
    let description = robot.get("/api/openapi.json")?.has_status(200)?.json()?;
    ensure!(description["paths"]["/api/v1/ListSas"].is_object());
    let settings = format!(r#"{{"connection":"{C1}"}}"#);
    for (method, body) in [
        ("ListResources", "{}"),
        ("ListConnections", "{}"),
        ("ListRevisions", "{}"),
        ("ListAuditEntries", "{}"),
        ("GetPeerSettings", settings.as_str()),
    ] {
        let text = call(method, body)?.text();
        ensure!(!text.contains(SECRET), "{method} shows the key");
    }
    Ok(())
}

/// Checks that a revocation at another member ends the sessions and streams that it is about, and
/// no others. The console is that of member `here`.
fn revocations_end_sessions(trio: &Trio, console: &Console, here: usize) -> Result<()> {
    let member = &trio.members[here];
    let other = &trio.members[(here + 1) % MEMBERS];
    let clients = [
        console.person(member, "bob", "operator")?,
        console.sign_in(&token(member, "kiosk", "reader")?)?,
        console.person(member, "dave", "reader")?,
    ];
    let mut streams = Vec::new();
    for (n, client) in clients.iter().enumerate() {
        streams.push(client.live(&trio.lab.dir().join(format!("live-{n}")))?);
    }
    let revocations = [["console", "revoke", "bob"], ["token", "revoke", "kiosk"]];
    for (n, revocation) in revocations.iter().enumerate() {
        other.ctl(revocation)?;
        is_signed_in(&clients[n], false)?;
        until(secs(10), "the stream of events ends", || {
            Ok(streams[n].ended()?.is_some())
        })?;
        is_signed_in(&clients[n + 1], true)?;
        ensure!(streams[n + 1].ended()?.is_none(), "another stream ended");
    }
    Ok(())
}

/// Checks that a form leaves alone what a colleague has changed in the fields that were not edited.
fn forms_keep_other_changes(alice: &Client, member: &Member) -> Result<()> {
    let ctl = |line: &str| member.ctl(&Vec::from_iter(line.split(' ')));
    let hidden = |page: String| {
        let tags = page
            .split('<')
            .filter(|tag| tag.contains("type=\"hidden\""));
        let pair = |tag| Some([attribute(tag, "name")?, attribute(tag, "value")?].join("="));
        Vec::from_iter(tags.filter_map(pair)).join("&")
    };
    ctl("user add dora --no-password")?;
    let path = "/people/dora/edit";
    let opened = hidden(alice.page(path)?);
    ctl("user set dora --address 10.98.0.7")?;
    let conflict = alice
        .post(path, &format!("{opened}&password=a-new-password"))?
        .text();
    ensure!(conflict.contains("addresses=10.98.0.7"), "{conflict}");
    let again = format!("{}&password=a-new-password", hidden(conflict));
    alice.post(path, &again)?.has_status(303)?;
    ensure!(ctl("user list")?.contains("10.98.0.7"));

    ctl("site add oslo --peer 192.0.2.70 --local-net 10.10.2.0/24 --remote-net 10.70.0.0/24")?;
    let path = "/connections/oslo/edit";
    let opened = hidden(alice.page(path)?);
    ctl("site set oslo --remote-net 10.71.0.0/24")?;
    let input = "peer=192.0.2.71&remote_networks=10.70.0.0/24&local_networks=10.10.2.0/24";
    let review = alice.post(path, &format!("{opened}&{input}"))?.text();
    let consent = format!("{}&{input}&apply=1", hidden(review));
    alice.post(path, &consent)?.has_status(303)?;
    let site = ctl("get connection oslo")?;
    ensure!(
        site.contains("10.71.0.0/24") && site.contains("192.0.2.71"),
        "{site}"
    );
    ctl("site remove oslo").map(drop)
}

/// Checks that a change is applied only as it was reviewed, and that a review names who loses.
fn reviews_hold(alice: &Client, member: &Member) -> Result<()> {
    let csrf = alice.csrf()?;
    let send = |path: &str, fields: &str| alice.post(path, &format!("csrf={csrf}&{fields}"));
    let consent = |review: Answer| {
        let page = review.has_status(200)?.text();
        let field = page
            .split('<')
            .find(|tag| tag.contains("name=\"reviewed\""));
        let tag = field.and_then(|tag| attribute(tag, "value"));
        anyhow::Ok(format!("apply=1&reviewed={}", tag.context(page.clone())?))
    };
    let path = "/configuration/pools/new";
    let first = "name=a&key:addrs=10.98.0.0/24";
    let second = "name=b&key:addrs=10.99.0.0/24";
    let for_first = consent(send(path, first)?)?;
    let for_second = consent(send(path, second)?)?;
    send(path, &format!("{first}&{for_second}"))?.has_status(200)?;
    send(path, &format!("{first}&{for_first}&trial=on"))?.has_status(303)?;
    // Now the second change would confirm the first, which its review has not said.
    let version = member.status()?["policy_version"].clone();
    let again = send(path, &format!("{second}&{for_second}"))?;
    ensure!(again.text().contains("also confirms"), "{}", again.text());
    ensure!(member.status()?["policy_version"] == version);
    send(path, &format!("{second}&{}", consent(again)?))?.has_status(303)?;

    // A secret's diff is always the same, so only its version shows the other change.
    member.ctl(&[
        "set",
        "secret",
        "s",
        "--create",
        "ids=s.test",
        "secret=first",
    ])?;
    let opened = member.status()?["policy_version"].clone();
    let path = "/configuration/secrets/edit";
    let own = format!("name=s&version={opened}&opened={opened}&key:secret=alice");
    let unaware = consent(send(path, &own)?)?;
    member.ctl(&["set", "secret", "s", "secret=bob"])?;
    let conflict = send(path, &format!("{own}&{unaware}"))?;
    let said = conflict.text();
    ensure!(said.contains("has changed the same entry"), "{said}");
    send(path, &format!("{own}&{}", consent(conflict)?))?.has_status(303)?;

    for (kind, fields, loss) in [
        (
            "connections",
            "name=c1&key:remote.id=other.test",
            "1 tunnel would lose access",
        ),
        (
            "gateways",
            "name=g1&key:outer=192.0.2.77/24",
            "with 1 tunnel",
        ),
    ] {
        let page = send(&format!("/configuration/{kind}/edit"), fields)?.text();
        ensure!(
            page.contains(loss) && !page.contains("Nobody is disconnected"),
            "{page}"
        );
    }
    Ok(())
}

#[drill(quick, timed)]
fn sessions_hold_on_all_members_and_no_tunnel_depends_on_the_console() -> Result<()> {
    let mut trio = start()?;
    let tunnel = connect(&mut trio)?;
    let before = trio.agree(G, 1)?;
    let owner = trio.active(G)?;
    let here = (owner + 1) % MEMBERS;
    let third = (owner + 2) % MEMBERS;
    let mut at_owner = Console::of_cluster(&trio.lab, &trio.members, owner)?;
    let console = Console::of_cluster(&trio.lab, &trio.members, here)?;
    let status = std::fs::read_to_string(format!("/proc/{}/status", console.process.pid()))?;
    ensure!(status.contains("CapPrm:\t0000000000000000"), "{status}");
    let flow = trio.traffic(Family::V4, 50)?;

    let member = &trio.members[here];
    let alice = at_owner.person(&trio.members[owner], "alice", "administrator")?;
    let alice = alice.at(&console);
    is_signed_in(&alice, true)?;
    captures(&alice, member, &tunnel)?;
    let robot = token(member, "robot", "administrator")?;
    serves_json(&console, &robot, &alice)?;
    member.ctl(&["user", "add", "carol", "--no-password"])?;
    for path in tour::pages(member, &tunnel)? {
        ensure!(!alice.page(&path)?.contains(SECRET), "{path} has the key");
    }
    forms_keep_other_changes(&alice, member)?;
    reviews_hold(&alice, member)?;
    revocations_end_sessions(&trio, &console, here)?;

    at_owner.process.kill9()?;
    flow.runs(5, secs(20))?;
    trio.keeps(G, &before)?;

    // A member that was removed would never hear of a revocation.
    let at_third = Console::of_cluster(&trio.lab, &trio.members, third)?;
    is_signed_in(&alice.at(&at_third), true)?;
    trio.members[here].ctl(&["member", "remove", &format!("m{}", third + 1)])?;
    is_signed_in(&alice.at(&at_third), false)?;

    trio.members[owner].kill9()?;
    let shows_the_tunnel = |client: &Client| {
        until(secs(30), "the page has the banner and the tunnel", || {
            let page = client.page("/tunnels")?;
            let has_all = page.contains("No majority") && page.contains(&tunnel);
            ensure!(has_all, "{page}");
            Ok(true)
        })
    };
    shows_the_tunnel(&alice)?;
    shows_the_tunnel(&console.sign_in(&robot)?)?;
    trio.lab.passed();
    Ok(())
}

#[drill(idle)]
fn takeovers_and_figures_outlast_a_restart_of_all_members() -> Result<()> {
    // With the default timers, a busy machine causes takeovers of its own.
    let gateways = [Gateway::usual()];
    let mut trio = Trio::start_with(Pace::Patient, Esp::InUdp, &gateways, |_| {}, &[WITH_FENCER])?;
    connect(&mut trio)?;
    let owner = trio.active(G)?;
    trio.members[owner].kill9()?;
    let successor = trio.active(G)?;
    let json = |member: &Member, command: &str| {
        anyhow::Ok(serde_json::from_str::<Value>(
            &member.ctl(&[command, "--json"])?,
        )?)
    };
    let oldest = |member: &Member| {
        let takeovers = json(member, "takeovers")?;
        let first = takeovers.as_array().and_then(|all| all.last().cloned());
        let sample = json(member, "history")?[0]["time_ms"].clone();
        anyhow::Ok((first.unwrap_or_default(), sample))
    };
    let mut before = Default::default();
    until(secs(60), "the takeover and a step are measured", || {
        before = oldest(&trio.members[successor])?;
        Ok(before.0["gap_us"].is_u64() && before.1.is_u64())
    })?;
    ensure!(before.0["ike_sas"] == 1, "{before:?}");
    // The successor's file is the only one that is certain to be current.
    trio.members[MEMBERS - owner - successor].kill9()?;
    trio.members[successor].stop()?;
    trio.start_members(&[])?;
    until(
        secs(30),
        "the member that died first has the history",
        || {
            let after = oldest(&trio.members[owner])?;
            ensure!(after == before, "{after:?} instead of {before:?}");
            Ok(true)
        },
    )?;
    trio.lab.passed();
    Ok(())
}
