//! Never green during an outage (invariant 16). The peer is strongSwan with the file that `ctl site
//! add` prints, and all times are the defaults.

mod alertmanager;
mod cluster;
mod evidence;
mod faults;
mod firewalls;
mod pages;
mod sites;
mod ways_around;

use anyhow::ensure;
use evergate_cluster_tests::Result;
use evergate_cluster_tests::lab::{Lab, PROTECTED, inside};
use evergate_cluster_tests::member::Member;
use evergate_cluster_tests::outage::{Service, is_cleared};
use evergate_cluster_tests::strongswan::{Esp, StrongSwan};

/// Arguments of `nft` with which a host drops IKE_SA_INIT requests, and accepts them again.
pub(crate) const DROP_CALLS: &str =
    "table inet calls { chain input { type filter hook input priority 0;
    udp dport 500 @th,208,16 0x2208 counter drop; }; }";
pub(crate) const ACCEPT_CALLS: &str = "delete table inet calls";

/// A command with which a host drops ESP in UDP, and still accepts IKE.
const DROP_ESP: &str = "nft 'table ip path { chain in {
    type filter hook input priority 0; udp dport 4500 @th,64,32 != 0 drop; }; }'";

/// A standalone member with one site.
struct Site {
    branch: StrongSwan,
    /// The branch's file.
    file: String,
    member: Member,
    services: Services,
    lab: Lab,
}

impl Site {
    fn start() -> Result<Self> {
        Self::start_with(Esp::InUdp, "--peer 192.0.2.1", &[])
    }

    fn start_with(esp: Esp, options: &str, env: &[(&str, &str)]) -> Result<Self> {
        let mut lab = Lab::new(1500)?;
        let host = lab.add_peer(1)?;
        let member = Member::start_with(&lab, "gw", &[], &[], env)?;
        let file = member.ctl(&words(&format!("site add branch {options} --remote-net 10.10.1.0/24 --remote-net fd00:10:1::/64 --local-net 10.10.2.0/24 --local-net fd00:10:2::/64")))?;
        let branch = StrongSwan::shipped(&lab, &host, esp, &file)?;
        let site = Self {
            branch,
            file,
            member,
            services: Services::open(&lab)?,
            lab,
        };
        is_cleared(&site.member, || site.works())?;
        Ok(site)
    }

    /// Whether the branch reaches the head office.
    fn works(&self) -> Result<bool> {
        self.services.office[0].works(&self.lab)
    }

    fn shell(&self, host: &str, script: &str) -> Result<String> {
        self.lab.exec(host, &["sh", "-ec", script])
    }

    fn finish(mut self) -> Result<()> {
        self.member.stop()?;
        self.lab.passed();
        Ok(())
    }
}

/// Servers at both sites, for IPv4 and IPv6. Their clients are at the other site.
struct Services {
    office: [Service; 2],
    branch: [Service; 2],
}

impl Services {
    fn open(lab: &Lab) -> Result<Self> {
        let office = |i: usize| Service::open(lab, "peer1", ("host", PROTECTED[i]));
        let branch = |i: usize| Service::open(lab, "host", ("peer1", &inside(1)[i]));
        Ok(Self {
            office: [office(0)?, office(1)?],
            branch: [branch(0)?, branch(1)?],
        })
    }
}

fn words(line: &str) -> Vec<&str> {
    line.split_whitespace().collect()
}

fn has(text: &str, part: &str) -> Result<()> {
    ensure!(text.contains(part), "{part:?} is not in:\n{text}");
    Ok(())
}

/// Checks whether a traced packet passes, and returns the trace.
fn trace(member: &Member, ends: &str, passes: bool) -> Result<String> {
    let (text, has_ended) = member.diagnosis(&words(&format!("trace {ends}")))?;
    ensure!(has_ended != passes, "the trace of {ends} is wrong:\n{text}");
    Ok(text)
}
