//! What a change is said to do is what then happens to real SAs and packets.
//!
//! Each round draws edits of some sites, asks for their effects, applies them, and looks at
//! strongSwan's SAs and at datagrams to the sites. `EVERGATE_SEED` chooses other edits.

use anyhow::{Context, ensure};
use evergate_cluster_tests::connection::Connection;
use evergate_cluster_tests::lab::{Family, Lab, PROTECTED, inside};
use evergate_cluster_tests::member::Member;
use evergate_cluster_tests::sa::{Endpoint, IkeSa};
use evergate_cluster_tests::strongswan::{Esp, StrongSwan};
use evergate_cluster_tests::{Result, millis, secs, until};
use serde_json::Value;
use std::collections::BTreeSet;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::net::UdpSocket;

/// The sites, which are all on one host. No edit touches the first.
const SITES: [u8; 5] = [1, 3, 4, 5, 6];

const PORT: u16 = 7000;

/// A site from the peer's view.
fn site(n: u8) -> Connection {
    Connection {
        local: Family::V4.outer(1),
        local_ts: vec![format!("{}/32", inside(n)[0])],
        remote_ts: vec!["10.10.2.0/24".into()],
        secret: format!("the key of site {n} alone"),
        ..Connection::peer(n, Family::V4)
    }
}

/// The tables of a site at the gateway, after the edit of this number.
fn edited(n: u8, edit: u64) -> String {
    let usual = site(n).mirrored();
    let mut own = usual.clone();
    match edit % 16 {
        0 => return String::new(),
        1 => return usual.toml().replacen('\n', "\ndisabled = true\n", 1),
        2 => own.secret += ", renewed",
        3 => own.remote_id = format!("other{n}.test"),
        4 => own.remote = "192.0.2.99".into(),
        5 => own.name = format!("renamed{n}"),
        6 => own.remote_ts = vec![format!("10.11.{n}.0/24")],
        7 => own.remote_ts = vec![format!("10.10.{n}.0/24")],
        8 => own.local_ts = vec!["10.10.2.0/25".into()],
        9 => own.local_ts = vec!["10.10.2.0/24".into(), "10.12.0.0/24".into()],
        10 => own.dpd = 40,
        11 => own.proposals = vec!["aes256-sha512-modp4096".into()],
        12 => {
            own.name = format!("earlier{n}");
            return own.toml() + &usual.toml();
        }
        13 => {
            own.name = format!("later{n}");
            return usual.toml() + &own.toml();
        }
        _ => {}
    }
    own.toml()
}

struct Bench {
    peer: StrongSwan,
    member: Member,
    sender: UdpSocket,
    /// One for each site.
    receivers: Vec<UdpSocket>,
    lab: Lab,
}

/// The SPIs of the IKE SA and the Child SA of a site, as far as it has them.
fn tunnel(sas: &[IkeSa], n: u8) -> (Option<(u64, u64)>, Option<u32>) {
    let ike = sas
        .iter()
        .find(|sa| sa.name == site(n).name && sa.established);
    let child = ike.and_then(|sa| sa.children.iter().find(|child| child.installed));
    (ike.map(|sa| sa.spis), child.map(|child| child.spi_in))
}

fn items<'a>(value: &'a Value, key: &str) -> impl Iterator<Item = &'a Value> {
    value[key].as_array().into_iter().flatten()
}

impl Bench {
    fn start() -> Result<Self> {
        let mut lab = Lab::new(1500)?;
        lab.add_peer(1)?;
        for n in &SITES[1..] {
            lab.ip("peer1", &format!("addr add {} dev lo", inside(*n)[0]))?;
        }
        // What loses its protection leaves by this route, and the peer takes it.
        let route = format!("route add default via {}", Family::V4.outer(1));
        lab.ip("gw", &route)?;
        let lenient = ["all", "up0"].map(|link| format!("net.ipv4.conf.{link}.rp_filter=0"));
        lab.sysctl("peer1", &[&lenient[0], &lenient[1]])?;
        let sites = SITES.map(site);
        let member = Member::start(&lab, "gw", &sites.each_ref().map(Connection::mirrored), &[])?;
        let listen = |n: &u8| {
            let socket = lab.on("peer1", || Ok(UdpSocket::bind((&*inside(*n)[0], PORT))?))?;
            socket.set_read_timeout(Some(millis(10)))?;
            Ok(socket)
        };
        Ok(Self {
            peer: StrongSwan::start(&lab, "peer1", Esp::InUdp, &sites)?,
            member,
            sender: lab.on("host", || Ok(UdpSocket::bind((PROTECTED[0], 0))?))?,
            receivers: SITES.iter().map(listen).collect::<Result<_>>()?,
            lab,
        })
    }

    fn apply(&self, document: &str, option: &str) -> Result<Value> {
        let file = self.lab.dir().join("policy.toml").display().to_string();
        std::fs::write(&file, document)?;
        let said = self
            .member
            .ctl(&["config", "apply", "--json", option, &file])?;
        Ok(serde_json::from_str(&said)?)
    }

    /// The sites that a datagram with this text reaches. That to the first site is sent last, so
    /// the others have arrived when it has.
    fn reached(&self, text: &str) -> Result<BTreeSet<u8>> {
        for n in SITES.iter().rev() {
            self.sender
                .send_to(text.as_bytes(), (&*inside(*n)[0], PORT))?;
        }
        let has_arrived = |socket: &UdpSocket| {
            let mut buffer = [0; 64];
            let mut all =
                std::iter::from_fn(|| socket.recv(&mut buffer).ok().map(|n| buffer[..n].to_vec()));
            all.any(|datagram| datagram == text.as_bytes())
        };
        until(secs(10), "the first site is reached", || {
            Ok(has_arrived(&self.receivers[0]))
        })?;
        let others = SITES.into_iter().zip(&self.receivers).skip(1);
        let others = others.filter(|(_, socket)| has_arrived(socket));
        Ok(others.map(|(n, _)| n).chain([SITES[0]]).collect())
    }

    /// Returns to the usual policy, with all tunnels up.
    fn reset(&self) -> Result<Vec<IkeSa>> {
        self.apply(
            &SITES.map(|n| site(n).mirrored().toml()).concat(),
            "--force",
        )?;
        for n in SITES {
            if tunnel(&self.peer.sas()?, n).1.is_none() {
                self.peer.initiate(&site(n).name, &site(n).name)?;
            }
        }
        self.peer.sas()
    }

    fn round(&self, edits: [u64; SITES.len()], round: u64) -> Result<()> {
        let before = self.reset()?;
        let sites = SITES.into_iter().zip(edits);
        let document = String::from_iter(sites.map(|(n, edit)| edited(n, edit)));
        let predicted = self.apply(&document, "--dry-run")?;
        let applied = self.apply(&document, "--force")?;
        for key in ["losses", "effects"] {
            ensure!(predicted[key] == applied[key], "{predicted}\n{applied}");
        }
        let expected = SITES.map(|n| {
            let (ike, child) = tunnel(&before, n);
            let mut losses = items(&predicted, "losses");
            match losses.find(|loss| loss["connection"] == site(n).name) {
                None => (ike, child),
                Some(loss) => (ike.filter(|_| !loss["child_sa"].is_null()), None),
            }
        });
        let is_as_expected = || {
            let sas = self.peer.sas()?;
            let found = SITES.map(|n| tunnel(&sas, n));
            ensure!(
                found == expected,
                "{found:?}, not {expected:?}: {predicted}"
            );
            Ok(true)
        };
        until(secs(20), "the SAs are as predicted", is_as_expected)?;

        let effects = items(&predicted, "effects");
        let effects = effects.filter(|e| e["kind"] == "POLICY_EFFECT_KIND_UNPROTECTED");
        let unprotected = Vec::from_iter(effects.flat_map(|effect| items(effect, "subjects")));
        let is_reachable = |(n, (_, child)): &(u8, (_, Option<u32>))| {
            child.is_some() || unprotected.iter().any(|net| **net == site(*n).local_ts[0])
        };
        let reachable = SITES.into_iter().zip(expected).filter(is_reachable);
        let reachable = BTreeSet::from_iter(reachable.map(|(n, _)| n));
        let mut seen = BTreeSet::new();
        until(secs(20), "datagrams arrive as predicted", || {
            seen.extend(self.reached(&round.to_string())?);
            Ok(seen.is_superset(&reachable))
        })?;
        ensure!(seen == reachable, "{seen:?} are reached: {predicted}");
        is_as_expected().map(drop)
    }
}

fn play(rounds: u64) -> Result<()> {
    let seed = std::env::var("EVERGATE_SEED").unwrap_or_default();
    let mut bench = Bench::start()?;
    for round in 0..rounds {
        let draw = |n| BuildHasherDefault::<DefaultHasher>::new().hash_one((&seed, round, n)) % 16;
        let edits = SITES.map(|n| if n == SITES[0] { 15 } else { draw(n) });
        let played = bench.round(edits, round);
        played.with_context(|| format!("seed {seed:?}, round {round}, edits {edits:?}"))?;
    }
    bench.lab.passed();
    Ok(())
}

#[drill]
fn drawn_changes_do_what_was_predicted() -> Result<()> {
    play(12)
}

#[drill(everything, long)]
fn many_drawn_changes_do_what_was_predicted() -> Result<()> {
    play(200)
}
