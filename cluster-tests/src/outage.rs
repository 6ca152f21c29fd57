//! The checker of invariant 16: an outage is reported within 30 s of its start, and is cleared
//! within 30 s of its end.

use crate::invariant::Invariant;
use crate::lab::{Lab, inside};
use crate::member::Member;
use crate::{Result, secs, until};
use anyhow::{Context, ensure};
use serde_json::Value;
use std::io::{Read, Write};
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream};
use std::thread::sleep;
use std::time::{Duration, Instant};

/// The time of invariant 16.
const LIMIT: Duration = Duration::from_secs(30);

/// The interval between two tries of the wanted traffic.
const INTERVAL: Duration = Duration::from_secs(1);

/// The alerts that tell of an outage.
const OUTAGES: [&str; 7] = [
    "address-conflict",
    "gateway-impaired",
    "gateway-unowned",
    "host-blocking",
    "logins-failing",
    "portal-down",
    "tunnel-outage",
];

/// What a member says about the cluster at one moment.
#[derive(Debug)]
pub struct Story {
    /// The output of `ctl doctor`.
    pub doctor: String,
    /// The output of `ctl alerts --json`.
    pub alerts: Value,
    has_error: bool,
}

impl Story {
    /// Asks a member.
    pub fn of(member: &Member) -> Result<Self> {
        let (doctor, has_error) = member.diagnosis(&["doctor"])?;
        let alerts = serde_json::from_str(&member.ctl(&["--json", "alerts"])?)?;
        Ok(Self {
            doctor,
            alerts,
            has_error,
        })
    }

    /// Whether the doctor's status, its first line and an alert all tell of an outage.
    pub fn is_red(&self) -> bool {
        let first = self.doctor.lines().next().unwrap_or_default();
        let mut alerts = self.alerts.as_array().into_iter().flatten();
        self.has_error
            && first.contains("NOT passing")
            && alerts.any(|alert| OUTAGES.iter().any(|name| alert["name"] == *name))
    }

    fn is_clear(&self) -> bool {
        !self.has_error && self.alerts.get(0).is_none()
    }
}

/// Checks that a member reports a fault that has just begun. `passes` tries the wanted traffic.
pub fn is_reported(member: &Member, passes: impl Fn() -> Result<bool>) -> Result<Story> {
    let story = within_limit(member, Story::is_red, || {
        ensure!(!passes()?, "the fault does not stop the traffic");
        Ok(())
    })?;
    let seen = format_args!("after {LIMIT:?}: {}{}", story.doctor, story.alerts);
    Invariant::Verdicts.kept(story.is_red(), seen)?;
    Ok(story)
}

/// Waits until the wanted traffic is back, and checks that the reports end.
pub fn is_cleared(member: &Member, passes: impl Fn() -> Result<bool>) -> Result<Story> {
    until(secs(90), "the traffic passes", &passes)?;
    let story = within_limit(member, Story::is_clear, || passes().map(drop))?;
    ensure!(story.is_clear(), "an outage is still reported: {story:#?}");
    Ok(story)
}

/// Checks that nothing is reported in the time in which an outage would be.
pub fn is_not_reported(member: &Member, traffic: impl Fn() -> Result<bool>) -> Result<Story> {
    let story = within_limit(member, |story| !story.is_clear(), || traffic().map(drop))?;
    ensure!(story.is_clear(), "a false alarm: {story:#?}");
    Ok(story)
}

/// The first story that is expected, or else the one after the limit.
fn within_limit(
    member: &Member,
    is_expected: impl Fn(&Story) -> bool,
    traffic: impl Fn() -> Result<()>,
) -> Result<Story> {
    let began = Instant::now();
    loop {
        for _ in 0..2 {
            let tried = Instant::now();
            traffic()?;
            sleep(INTERVAL.saturating_sub(tried.elapsed()));
        }
        let is_late = began.elapsed() > LIMIT;
        let story = Story::of(member)?;
        if is_expected(&story) || is_late {
            eprintln!("after {:.0?}: {}", began.elapsed(), story.doctor);
            return Ok(story);
        }
    }
}

/// Wanted traffic: whether the network of `peer1` answers a ping from the protected one.
pub fn is_answered(lab: &Lab) -> Result<bool> {
    let [branch, _] = inside(1);
    Ok(lab.exec("host", &["ping", "-c1", "-W1", &branch]).is_ok())
}

/// Wanted traffic: short TCP connections from one host to a server on another.
pub struct Service {
    client: String,
    listener: TcpListener,
    /// The server's address and port.
    pub address: SocketAddr,
}

impl Service {
    /// Starts a server on a host, at this address of it.
    pub fn open(lab: &Lab, client: &str, (host, address): (&str, &str)) -> Result<Self> {
        let address: IpAddr = address.parse()?;
        let listener = lab.on(host, || Ok(TcpListener::bind((address, 0))?))?;
        listener.set_nonblocking(true)?;
        Ok(Self {
            client: client.to_owned(),
            address: listener.local_addr()?,
            listener,
        })
    }

    /// Opens a connection that is to last.
    pub fn connect(&self, lab: &Lab) -> Result<Session> {
        while self.listener.accept().is_ok() {}
        let client = lab.on(&self.client, || {
            Ok(TcpStream::connect_timeout(&self.address, LIMIT)?)
        })?;
        let mut session = None;
        until(LIMIT, "the connection is accepted", || {
            session = Some(self.listener.accept()?.0);
            Ok(true)
        })?;
        Ok(Session([client, session.context("no connection")?]))
    }

    /// Whether a new connection carries a byte to the server.
    pub fn works(&self, lab: &Lab) -> Result<bool> {
        let carries = || -> Result<()> {
            while self.listener.accept().is_ok() {}
            let mut client = TcpStream::connect_timeout(&self.address, INTERVAL)?;
            client.write_all(&[1])?;
            until(INTERVAL, "the byte arrives", || {
                let (mut server, _) = self.listener.accept()?;
                server.set_read_timeout(Some(INTERVAL))?;
                Ok(server.read_exact(&mut [0]).is_ok())
            })
        };
        lab.on(&self.client, || Ok(carries().is_ok()))
    }
}

/// The client's and the server's end of a TCP connection.
pub struct Session([TcpStream; 2]);

impl Session {
    /// Sends several full segments each way. The server begins, so a NAT must know the connection.
    pub fn goes_on(&self) -> Result<()> {
        let [client, server] = &self.0;
        let mut data = [0; 6000];
        for (mut from, mut to) in [(server, client), (client, server)] {
            from.write_all(&data)?;
            to.set_read_timeout(Some(LIMIT * crate::patience()))?;
            to.read_exact(&mut data)?;
        }
        Ok(())
    }
}
