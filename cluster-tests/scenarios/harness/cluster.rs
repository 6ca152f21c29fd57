//! The members together, and the tunnel to their peer.

use super::{G, Member, Result, Setup, secs, until};
use anyhow::{Context, bail, ensure};
use evergate_proto::admin::{
    ChildSaState, IkePhase, MoveGatewayRequest, RekeyRequest, rekey_request::Target,
};
use evergate_simulation::directed::handshakes;
use std::collections::BTreeSet;

/// The hosts of a scenario.
pub(crate) struct Cluster {
    pub(super) setup: Setup,
    /// The founders, and then the spares.
    pub(crate) members: Vec<Member>,
    /// The peer. Its connection is `c1` at both ends, with the child `net`.
    pub(crate) peer: Member,
}

/// The ways in which a member is cut off from the other members. It still reaches the peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cut {
    /// The member neither sends nor receives.
    Both,
    /// The member receives, but what it sends is dropped.
    Unheard,
    /// The member sends, but receives nothing.
    Deaf,
}

/// The live SAs between the cluster and its peer. Each pair has the cluster's SPI first.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Tunnel {
    pub(crate) ike: BTreeSet<(u64, u64)>,
    pub(crate) children: BTreeSet<(u32, u32)>,
    /// The handshakes so far, which tell whether anybody has authenticated again.
    handshakes: usize,
}

impl Cluster {
    /// The hosts of the members, for a pattern: `let [m1, m2, m3] = cluster.hosts();`
    pub(crate) fn hosts<const N: usize>(&self) -> [Member; N] {
        let hosts = self.members.as_slice().try_into();
        hosts.expect("as many as the setup has")
    }

    /// The hosts of all members but one, for a pattern.
    pub(crate) fn others<const N: usize>(&self, but: Member) -> [Member; N] {
        let others = self.members.iter().copied().filter(|member| *member != but);
        let others = Vec::from_iter(others).try_into();
        others.expect("one less than the setup has")
    }

    /// Starts the founders and the peer, and waits until the tunnel is up.
    pub(crate) fn start(&self) -> Result<Tunnel> {
        self.start_founders()?;
        self.peer.start()?;
        self.tunnel()
    }

    /// Starts the founders, and waits until all of them vote and the first gateway is served.
    pub(crate) fn start_founders(&self) -> Result<()> {
        let founders = &self.members[..self.setup.founders];
        founders.iter().for_each(|member| member.spawn());
        founders.iter().try_for_each(|m| m.await_start())?;
        self.leader()?.has_voters(founders)?;
        self.owner(G).map(drop)
    }

    /// Waits until `is_it` holds for exactly one of the members that can answer.
    fn only(&self, what: &str, is_it: &dyn Fn(Member) -> Result<bool>) -> Result<Member> {
        until(secs(20), what, || {
            let mut found = Vec::new();
            for &member in &self.members {
                if member.has_api() && !member.is_paused() && is_it(member)? {
                    found.push(member);
                }
            }
            match found[..] {
                [member] => Ok(member),
                _ => bail!("{} members say so", found.len()),
            }
        })
    }

    /// Waits until exactly one member says that it leads.
    pub(crate) fn leader(&self) -> Result<Member> {
        self.only("one member leads", &|member| Ok(member.status()?.leads))
    }

    /// Waits until exactly one member says that it serves a gateway.
    pub(crate) fn owner(&self, gateway: &str) -> Result<Member> {
        self.only("one member serves", &|member| member.serves(gateway))
    }

    /// Moves a gateway. Retries, because the leader may not have heard from a new process yet.
    pub(crate) fn move_to(&self, gateway: &str, to: Member) -> Result<()> {
        until(secs(30), "the gateway moves", || {
            let request = MoveGatewayRequest {
                gateway: gateway.to_owned(),
                member: to.name(),
            };
            to.call(async |api| api.move_gateway(request).await)?;
            ensure!(self.owner(gateway)? == to);
            Ok(())
        })
    }

    /// Starts a member, and waits until it has caught up. The next step may need its vote.
    pub(crate) fn start_again(&self, member: Member) -> Result<()> {
        member.start()?;
        self.has_caught_up(member)
    }

    /// Waits until the leader finds that a member has caught up.
    pub(crate) fn has_caught_up(&self, member: Member) -> Result<()> {
        until(secs(60), "the member has caught up", || {
            let leader = self.leader()?;
            let view = leader.view_of(member)?;
            let is_close = view.lag.is_some_and(|lag| lag <= 2);
            let is_heard = view.acknowledged_ms.is_some_and(|ago| ago < 1000);
            ensure!(leader == member || (is_close && is_heard), "{view:?}");
            Ok(())
        })
    }

    /// Cuts a member off from the other members, until [`heal`](super::heal).
    pub(crate) fn cut(&self, member: Member, cut: Cut) {
        for other in self.members.iter().filter(|other| **other != member) {
            if cut != Cut::Deaf {
                member.cut_towards(**other);
            }
            if cut != Cut::Unheard {
                other.cut_towards(*member);
            }
        }
    }

    /// The live SAs as one end knows them.
    fn tunnel_at(&self, end: Member) -> Result<Tunnel> {
        let mut tunnel = Tunnel {
            handshakes: handshakes(),
            ..Tunnel::default()
        };
        let is_peer = end == self.peer;
        let sas = end.sas()?;
        for sa in sas.iter().filter(|sa| sa.phase() == IkePhase::Established) {
            tunnel.ike.insert(ordered(sa.id, sa.remote_spi, is_peer));
            let all = sa.children.iter();
            let live = all.filter(|child| child.state() == ChildSaState::Live);
            let spis = live.map(|child| ordered(child.spi_in, child.spi_out, is_peer));
            tunnel.children.extend(spis);
        }
        Ok(tunnel)
    }

    /// Waits until the peer and the owner agree on their SAs, and have a Child SA.
    pub(crate) fn tunnel(&self) -> Result<Tunnel> {
        until(secs(30), "both ends agree on their SAs", || {
            let ours = self.tunnel_at(self.owner(G)?)?;
            let theirs = self.tunnel_at(self.peer)?;
            let is_up = ours == theirs && !ours.children.is_empty();
            ensure!(is_up, "the cluster has {ours:x?}, and the peer {theirs:x?}");
            Ok(ours)
        })
    }

    /// Checks that both ends still have exactly these SAs, and that nobody has authenticated since.
    pub(crate) fn keeps(&self, before: &Tunnel) -> Result<()> {
        let now = self.tunnel()?;
        ensure!(now == *before, "{before:x?} has become {now:x?}");
        Ok(())
    }

    /// Has one end rekey the Child SA of a tunnel that must still be up, which shows that the
    /// cluster commits. Returns the new SAs.
    pub(crate) fn rekey(&self, by: Member, before: &Tunnel) -> Result<Tunnel> {
        self.keeps(before)?;
        let &(ours, theirs) = before.children.first().context("no Child SA")?;
        let request = RekeyRequest {
            target: Some(Target::Child(if by == self.peer { theirs } else { ours })),
            reauth: false,
        };
        by.call(async |api| api.rekey(request).await)?;
        until(secs(30), "the Child SA is replaced", || {
            let now = self.tunnel()?;
            let is_new = now.children.is_disjoint(&before.children);
            ensure!(is_new && now.ike == before.ike, "{now:x?}");
            Ok(now)
        })
    }
}

/// Puts the SPIs of one end into the cluster's order.
fn ordered<T>(own: T, other: T, is_peer: bool) -> (T, T) {
    if is_peer { (other, own) } else { (own, other) }
}
