//! A CA that publishes as Microsoft's does: LDAP first, revocations in a delta CRL, and a responder
//! that refuses nonces. The connection has the default `revocation` (invariant 20).

use super::openssl::Files;
use anyhow::ensure;
use evergate_cluster_tests::cluster::{FORMAT_2_ONLY, Gateway, MEMBERS, Pace, Trio, host};
use evergate_cluster_tests::connection::{Auth, Connection};
use evergate_cluster_tests::duo::C1;
use evergate_cluster_tests::invariant::{Invariant, has_nothing, refused};
use evergate_cluster_tests::lab::Lab;
use evergate_cluster_tests::member::Member;
use evergate_cluster_tests::ocsp::name_responder;
use evergate_cluster_tests::pki::{Certificate, Key, Pki};
use evergate_cluster_tests::sa::{Endpoint, Spis};
use evergate_cluster_tests::strongswan::Esp;
use evergate_cluster_tests::{Result, secs, until};
use rcgen::{CertificateParams, CrlDistributionPoint};
use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

const G: &str = "g1";

/// The address that [`name_responder`] names. It serves the CRLs too.
const SERVER: &str = "127.0.0.1:8889";

/// A secondary address of the owner's host, so a connection to it has another source.
const AT_GATEWAY: &str = "http://192.0.2.2:8889/base";

/// The CA's web server, on every member's host.
struct Server(Arc<Files>);

impl Server {
    fn start(trio: &Trio, pki: &Pki, peer: &Certificate) -> Result<Self> {
        let [certificate, key] = pki.issuer()?;
        let serial = peer.serial;
        let files = Arc::new(Files::made_by(&format!(
            "cp {certificate:?} ca.pem; cp {key:?} ca.key; cp {own:?} peer.pem
             list ca $'2.5.29.20=ASN1:INTEGER:1\\nfreshestCRL=URI:ldap:///delta,URI:http://{SERVER}/delta'
             mv ca.crl base
             printf 'V\\t21200101000000Z\\t\\t{serial:04X}\\tunknown\\t/CN=x\\n' >ca.index",
            own = peer.own
        ))?);
        let server = Self(files);
        for n in 0..MEMBERS {
            server.listen(trio, &host(n), SERVER)?;
        }
        server.publish("", 2)?;
        Ok(server)
    }

    fn listen(&self, trio: &Trio, host: &str, address: &'static str) -> Result<()> {
        let listener = trio.lab.on(host, move || Ok(TcpListener::bind(address)?))?;
        let files = Arc::downgrade(&self.0);
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let Some(files) = files.upgrade() else { return };
                let _ = answer(&files, stream);
            }
        });
        Ok(())
    }

    /// Changes the CA's database, publishes a delta CRL, and ends any outage.
    fn publish(&self, change: &str, number: u8) -> Result<()> {
        let extensions =
            format!("2.5.29.20=ASN1:INTEGER:{number}\n2.5.29.27=critical,ASN1:INTEGER:1");
        let script = format!("{change}\nlist ca '{extensions}'\nmv ca.crl delta\nrm -f down");
        self.0.run(&script).map(drop)
    }

    fn fail(&self) -> Result<()> {
        Ok(fs::write(self.0.path("down"), "")?)
    }
}

fn answer(files: &Files, stream: TcpStream) -> Result<()> {
    const NONCE: [u8; 9] = [0x2b, 6, 1, 5, 5, 7, 0x30, 1, 2];
    const UNAUTHORIZED: [u8; 5] = [0x30, 3, 0x0a, 1, 6];
    let mut reader = BufReader::new(stream);
    let head = reader.by_ref().lines().map_while(std::io::Result::ok);
    let head = Vec::from_iter(head.take_while(|line| !line.is_empty()));
    let length = head.iter().find_map(|l| l.strip_prefix("content-length: "));
    let mut request = vec![0; length.unwrap_or("0").parse()?];
    reader.read_exact(&mut request)?;
    let moved = format!("301 Moved\r\nLocation: http://{SERVER}/base");
    let to_gateway = format!("302 Found\r\nLocation: {AT_GATEWAY}");
    let (status, body) = match head.first().and_then(|line| line.split(' ').nth(1)) {
        _ if files.path("down").exists() => ("503 Unavailable", Vec::new()),
        Some("/moved") => (&*moved, Vec::new()),
        Some("/to-gateway") => (&*to_gateway, Vec::new()),
        Some("/base") => ("200 OK", fs::read(files.path("base"))?),
        Some("/delta") => ("200 OK", fs::read(files.path("delta"))?),
        _ if request.windows(NONCE.len()).any(|w| w == NONCE) => ("200 OK", UNAUTHORIZED.to_vec()),
        _ => {
            fs::write(files.path("request"), request)?;
            files.run(
                "openssl ocsp -index ca.index -CA ca.pem -rsigner ca.pem -rkey ca.key -nmin 30 \
                 -reqin request -respout response",
            )?;
            ("200 OK", fs::read(files.path("response"))?)
        }
    };
    let head = format!(
        "HTTP/1.1 {status}\r\nContent-Length: {}\r\n\r\n",
        body.len()
    );
    Ok(reader
        .get_mut()
        .write_all(&[head.as_bytes(), &body].concat())?)
}

fn by_certificates(pki: &Pki, peer: &Certificate) -> Result<impl Fn(&mut Connection)> {
    let own = pki.issue("gw.test", Key::P256)?;
    Ok(move |c: &mut Connection| {
        c.local_auth = Auth::pubkey(peer.clone());
        c.remote_auth = Auth::pubkey(own.clone());
    })
}

fn start(pki: &Pki, peer: &Certificate) -> Result<Trio> {
    let change = by_certificates(pki, peer)?;
    Trio::start(Pace::Patient, Esp::InUdp, &[Gateway::usual()], change)
}

/// Kills the owner, and starts it again. Returns its successor.
fn take_over(trio: &mut Trio) -> Result<usize> {
    let owner = trio.active(G)?;
    trio.members[owner].kill9()?;
    let successor = trio.active(G)?;
    trio.start_again(owner)?;
    Ok(successor)
}

fn restart_all(trio: &mut Trio) -> Result<()> {
    trio.members.iter_mut().try_for_each(Member::kill9)?;
    trio.members.iter_mut().try_for_each(|m| m.spawn(&[]))?;
    trio.all_serve()?;
    trio.active(G).map(drop)
}

fn logs_in_again(trio: &mut Trio) -> Result<()> {
    trio.peer.terminate(C1)?;
    trio.up(G).map(drop)
}

fn is_refused(trio: &Trio) -> Result<()> {
    let before = trio.peer.logged("AUTHENTICATION_FAILED")?;
    refused(trio.peer.initiate(C1, C1))?;
    until(secs(20), "the peer is told", || {
        Ok(trio.peer.logged("AUTHENTICATION_FAILED")? > before)
    })?;
    has_nothing(&Spis::of(&trio.peer.sas()?).ike)
}

fn alert_is(member: &Member, is_raised: bool) -> Result<()> {
    until(secs(60), "the alert follows", || {
        let (alerts, _) = member.diagnosis(&["alerts"])?;
        Ok(alerts.contains("revocation-unavailable") == is_raised)
    })
}

/// `lists` is the number of CRLs that the certificate leads to.
fn outlasts_the_server(name_source: fn(&mut CertificateParams), lists: usize) -> Result<()> {
    let pki = Pki::new("root", Key::P256)?;
    let peer = pki.issue_with("peer1.test", Key::P256, name_source)?;
    let mut trio = start(&pki, &peer)?;
    let server = Server::start(&trio, &pki, &peer)?;
    trio.up(G)?;
    until(secs(60), "every member has the CRLs", || {
        let copies =
            |m: &Member| fs::read_dir(m.dir().join("state/crls")).map_or(0, Iterator::count);
        Ok(trio.members.iter().all(|m| copies(m) == lists))
    })?;

    // The last good status bridges the outage, with an alert.
    server.fail()?;
    let successor = take_over(&mut trio)?;
    trio.members[successor].ctl(&["reload"])?;
    logs_in_again(&mut trio)?;
    until(secs(60), "the alert", || {
        let (alerts, _) = trio.members[successor].diagnosis(&["alerts"])?;
        Ok(alerts.contains("revocation-unavailable") && alerts.contains("503"))
    })?;
    restart_all(&mut trio)?;
    logs_in_again(&mut trio)?;

    // A revocation ends the tunnel that is up.
    server.publish(": >ca.index; revoke ca peer", 3)?;
    let owner = trio.active(G)?;
    trio.members[owner].ctl(&["reload"])?;
    until(secs(60), "the tunnel is gone", || {
        Ok(Spis::of(&trio.peer.sas()?).ike.is_empty())
    })?;
    ensure!(trio.members[owner].log()?.contains("was revoked"));
    is_refused(&trio)?;

    server.fail()?;
    take_over(&mut trio)?;
    is_refused(&trio)?;
    restart_all(&mut trio)?;
    is_refused(&trio)?;
    trio.finish().map(drop)
}

#[drill]
fn a_delta_crl_counts_across_a_takeover_and_a_restart_of_all() -> Result<()> {
    let name_crl = |params: &mut CertificateParams| {
        let uris = vec!["ldap:///base".to_owned(), format!("http://{SERVER}/moved")];
        params.crl_distribution_points = vec![CrlDistributionPoint { uris }];
    };
    outlasts_the_server(name_crl, 2)
}

#[drill]
fn a_server_elsewhere_cannot_redirect_a_member_to_itself() -> Result<()> {
    const ELSEWHERE: &str = "192.0.2.1:8889";
    let pki = Pki::new("root", Key::P256)?;
    let peer = pki.issue_with("peer1.test", Key::P256, |params| {
        let point = |path: &str| CrlDistributionPoint {
            uris: vec![format!("http://{ELSEWHERE}/{path}")],
        };
        params.crl_distribution_points = vec![point("moved"), point("to-gateway")];
    })?;
    let mut trio = start(&pki, &peer)?;
    let server = Server::start(&trio, &pki, &peer)?;
    server.listen(&trio, "peer1", ELSEWHERE)?;
    let owner = trio.active(G)?;
    refused(trio.peer.initiate_within(C1, 3))?;
    until(secs(20), "the redirect is refused", || {
        let log = trio.members[owner].log()?;
        let is_named = |target: &str| log.contains(&format!("redirects to {target}, which"));
        Ok(is_named(&format!("http://{SERVER}/base")) && is_named(AT_GATEWAY))
    })?;
    alert_is(&trio.members[owner], true)?;

    // The advice cures it, and an address that nobody needs is no outage.
    trio.peer.forget(C1)?;
    let mirror = format!("crl_uris=http://{SERVER}/base");
    trio.members[owner].ctl(&["set", "authority", C1, &mirror])?;
    trio.up(G)?;
    alert_is(&trio.members[owner], false)?;
    server.fail()?;
    trio.members[owner].ctl(&["reload"])?;
    alert_is(&trio.members[owner], true)?;
    trio.finish().map(drop)
}

#[drill]
fn the_alert_ends_with_the_outage_although_no_peer_comes() -> Result<()> {
    let pki = Pki::new("root", Key::P256)?;
    let peer = pki.issue_with("peer1.test", Key::P256, name_responder)?;
    let mut trio = start(&pki, &peer)?;
    let server = Server::start(&trio, &pki, &peer)?;
    server.fail()?;
    let owner = trio.active(G)?;
    refused(trio.peer.initiate_within(C1, 1))?;
    alert_is(&trio.members[owner], true)?;
    trio.peer.forget(C1)?;
    server.publish("", 3)?;
    trio.members[owner].ctl(&["reload"])?;
    alert_is(&trio.members[owner], false)?;
    trio.lab.passed();
    Ok(())
}

#[drill(finds("status", Invariant::Refusals))]
fn a_successor_refuses_whom_the_owner_has_refused() -> Result<()> {
    let pki = Pki::new("root", Key::P256)?;
    let peer = pki.issue_with("peer1.test", Key::P256, name_responder)?;
    let mut trio = start(&pki, &peer)?;
    let server = Server::start(&trio, &pki, &peer)?;
    trio.up(G)?;
    trio.peer.terminate(C1)?;
    server.publish(": >ca.index; revoke ca peer", 3)?;
    let owner = trio.active(G)?;
    trio.members[owner].ctl(&["reload"])?;
    is_refused(&trio)?;
    server.fail()?;
    take_over(&mut trio)?;
    is_refused(&trio)?;
    trio.finish().map(drop)
}

fn name_base(params: &mut CertificateParams) {
    let uris = vec![format!("http://{SERVER}/base")];
    params.crl_distribution_points = vec![CrlDistributionPoint { uris }];
}

/// A connection from 0.2.0 is `relaxed`, so it admits the peer of a forgotten revocation.
#[drill]
fn a_revocation_outlasts_its_member_before_an_upgrade_is_finalised() -> Result<()> {
    let pki = Pki::new("root", Key::P256)?;
    let peer = pki.issue_with("peer1.test", Key::P256, name_base)?;
    let by_certificates = by_certificates(&pki, &peer)?;
    let relaxed = |c: &mut Connection| {
        by_certificates(c);
        c.revocation = Some(("relaxed".to_owned(), Vec::new()));
    };
    let gateways = [Gateway::usual()];
    let mut trio = Trio::start_with(
        Pace::Patient,
        Esp::InUdp,
        &gateways,
        relaxed,
        &FORMAT_2_ONLY,
    )?;
    let server = Server::start(&trio, &pki, &peer)?;
    server.publish(": >ca.index; revoke ca peer", 3)?;
    is_refused(&trio)?;
    server.fail()?;
    // The owner stays dead, so that its successor cannot ask it.
    let owner = trio.active(G)?;
    trio.members[owner].kill9()?;
    trio.active(G)?;
    is_refused(&trio)?;
    trio.start_again(owner)?;
    restart_all(&mut trio)?;
    is_refused(&trio)?;

    let has_backlog = |m: &Member| m.dir().join("state/revocations").exists();
    ensure!(trio.members.iter().any(has_backlog));
    trio.members[0].ctl(&["upgrade", "--finalize"])?;
    until(secs(60), "the log has taken it all", || {
        Ok(!trio.members.iter().any(has_backlog))
    })?;
    is_refused(&trio)?;
    trio.finish().map(drop)
}

#[drill]
fn a_crl_of_the_policy_does_not_hide_an_outage() -> Result<()> {
    let pki = Pki::new("root", Key::P256)?;
    let peer = pki.issue_with("peer1.test", Key::P256, name_base)?;
    let mut trio = start(&pki, &peer)?;
    let server = Server::start(&trio, &pki, &peer)?;
    let owner = trio.active(G)?;
    let [_, crl] = pki.revoke(&[])?;
    let (ca, crl) = (peer.between.display(), crl.display());
    let [ca, crl] = [format!("cacert={ca}"), format!("crl={crl}")];
    trio.members[owner].ctl(&["set", "authority", "issuer", "--create", &ca, &crl])?;
    trio.up(G)?;
    server.fail()?;
    trio.members[owner].ctl(&["reload"])?;
    // The check of a login decides whether a failing address is needed.
    logs_in_again(&mut trio)?;
    trio.doctor_says(owner, &["/base cannot be fetched", "503"])?;
    alert_is(&trio.members[owner], true)?;
    trio.finish().map(drop)
}

#[drill(idle)]
fn a_server_with_the_wrong_crl_is_an_outage_until_it_is_repaired() -> Result<()> {
    let pki = Pki::new("root", Key::P256)?;
    let peer = pki.issue_with("peer1.test", Key::P256, name_base)?;
    let mut trio = start(&pki, &peer)?;
    let server = Server::start(&trio, &pki, &peer)?;
    let files = &server.0;
    files.run("authority other other; list other; cp base right; cp other.crl base")?;
    let owner = trio.active(G)?;
    refused(trio.peer.initiate_within(C1, 1))?;
    alert_is(&trio.members[owner], true)?;
    trio.doctor_says(owner, &["/base gives the status", "of another CA"])?;
    trio.peer.forget(C1)?;
    // Neither a peer nor a reload tells the member of the repair.
    files.run("cp right new; mv new base")?;
    until(secs(90), "the doctor has no complaint", || {
        let (said, _) = trio.members[owner].diagnosis(&["doctor"])?;
        Ok(!said.contains("/base"))
    })?;
    alert_is(&trio.members[owner], false)?;
    trio.up(G)?;

    files.run("mv other.crl base")?;
    trio.members[owner].ctl(&["reload"])?;
    trio.doctor_says(owner, &["/base is not signed by the key"])?;
    alert_is(&trio.members[owner], true)?;
    logs_in_again(&mut trio)?;
    let successor = take_over(&mut trio)?;
    until(secs(60), "the successor raises the alert", || {
        let (alerts, _) = trio.members[successor].diagnosis(&["alerts"])?;
        Ok(alerts.contains(&format!("at m{}, the CRL", successor + 1)))
    })?;
    trio.finish().map(drop)
}

#[drill(idle)]
fn a_login_under_another_ca_does_not_excuse_its_crl_in_the_wrong_place() -> Result<()> {
    let files = Files::made_by(
        "authority a a; authority b b; list a; list b; cp b.crl published.crl
         host first a; host second b",
    )?;
    let uri = format!("file:{}", files.path("published.crl").display());
    let mut gateway = format!(
        "[secrets.all]\nsecret = 'of the gateway'\n\
         [authorities.a]\ncacert = 'a.pem'\ncrl_uris = [{uri:?}]\n\
         [authorities.b]\ncacert = 'b.pem'\ncrl = 'b.crl'\n"
    );
    let mut peers = "[secrets.all]\nsecret = 'of the gateway'\n".to_owned();
    for (n, name) in ["first", "second"].into_iter().enumerate() {
        gateway += &format!(
            "[connections.{name}]\nremote = {{ auth = 'pubkey', id = '{name}.test' }}\n\
             children.net = {{ local_ts = ['10.21.{n}.0/24'], remote_ts = ['10.20.{n}.0/24'] }}\n"
        );
        peers += &format!(
            "[connections.{name}]\nremote_addrs = ['192.0.2.2']\n\
             local = {{ auth = 'pubkey', certs = ['{name}.pem'], id = '{name}.test' }}\n\
             children.net = {{ local_ts = ['10.20.{n}.0/24'], remote_ts = ['10.21.{n}.0/24'] }}\n\
             [secrets.{name}]\nfile = '{name}.key'\n"
        );
    }
    let mut lab = Lab::new(1500)?;
    let host = lab.add_peer(1)?;
    let gateway = files.member(&lab, "gw", &gateway)?;
    let peers = files.member(&lab, &host, &peers)?;
    peers.ctl(&["initiate", "first", "net"])?;
    let (said, _) = gateway.diagnosis(&["doctor"])?;
    ensure!(
        said.contains("no CRL at the addresses in crl_uris"),
        "{said}"
    );

    files.run("cp a.crl new; mv new published.crl")?;
    gateway.ctl(&["reload"])?;
    until(secs(60), "the right CRL is verified", || {
        Ok(!gateway.diagnosis(&["doctor"])?.0.contains("crl_uris"))
    })?;
    files.run("cp b.crl new; mv new published.crl")?;
    gateway.ctl(&["reload"])?;
    alert_is(&gateway, true)?;
    peers.ctl(&["initiate", "second", "net"])?;
    let (said, _) = gateway.diagnosis(&["doctor"])?;
    ensure!(said.contains("is not signed by the key"), "{said}");

    files.run("cp a.crl new; mv new published.crl")?;
    gateway.ctl(&["reload"])?;
    alert_is(&gateway, false)?;
    lab.passed();
    Ok(())
}

#[drill]
fn a_responder_without_nonces_counts_across_a_takeover_and_a_restart_of_all() -> Result<()> {
    outlasts_the_server(name_responder, 0)
}

#[drill(idle)]
fn a_certificate_expires_across_a_takeover_and_a_restart_of_all() -> Result<()> {
    let pki = Pki::new("root", Key::P256)?;
    let end = SystemTime::now() + secs(75);
    let since_1970 = end.duration_since(UNIX_EPOCH)?;
    let peer = pki.issue_with("peer1.test", Key::P256, |params| {
        params.not_after = rcgen::date_time_ymd(1970, 1, 1) + since_1970;
    })?;
    let mut trio = start(&pki, &peer)?;
    trio.up(G)?;
    take_over(&mut trio)?;
    restart_all(&mut trio)?;
    let logs = || -> Result<String> { trio.members.iter().map(Member::log).collect() };
    // The peer also has no SA for a moment whenever it reauthenticates.
    until(secs(120), "the tunnel has ended", || {
        Ok(logs()?.contains("has expired") && Spis::of(&trio.peer.sas()?).ike.is_empty())
    })?;
    // A certificate's dates are whole seconds.
    ensure!(SystemTime::now() + secs(1) >= end, "it has ended early");
    ensure!(logs()?.contains("to reauthenticate"));
    is_refused(&trio)?;
    trio.finish().map(drop)
}
