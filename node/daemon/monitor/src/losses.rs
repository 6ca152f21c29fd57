//! Decides from single samples whether a kind of packet has stopped passing. No I/O.
//!
//! Firewalls drop some packets on purpose. A loss therefore counts only if no sample of the same
//! class and direction has passed in between.

use crate::host::Egress;
use evergate_host::packet_path::Packet;
use evergate_model::{SaId, rights::UDP};
use evergate_proto::admin::TrafficState;
use std::{
    collections::BTreeMap,
    net::IpAddr,
    sync::Arc,
    time::{Duration, Instant},
};

evergate_catalog::limits! {
    /// Time for which all samples of a kind must be lost. TCP sends its fifth SYN after 15 s.
    const LOST_FOR: Duration = Duration::from_secs(14);
}

/// The number of rounds in which samples must be lost.
const LOST_ROUNDS: u32 = 3;
/// The time after which a sample says nothing about the present.
const RECENT: Duration = Duration::from_secs(20);
/// The time for which a class is known to have passed. It bounds the memory.
const REMEMBERED: Duration = Duration::from_secs(600);

/// The end of a packet that should have passed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Loss {
    /// The state of a tunnel that loses all such packets.
    pub(crate) state: TrafficState,
    /// Whether the host has lost an inner packet, which says nothing about other packets.
    pub(crate) is_inner: bool,
    pub(crate) text: String,
    pub(crate) remedy: String,
    /// The way of a packet that has passed all rules and routes.
    pub(crate) egress: Option<Egress>,
}

/// Those whose packets are judged together.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Party {
    Tunnel(SaId),
    /// The outer packets of one address.
    Peer(IpAddr),
    Everybody,
}

/// The packets that a firewall is likely to treat alike.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Class {
    /// Outer packets with this protocol and this port of ours.
    Outer(u8, u16),
    /// ESP that has reached the data plane.
    Esp,
    Syn,
    Udp,
    Other,
    Icmp,
    /// The handshakes of TCP that the senders of this direction begin.
    Handshake,
}

/// A class in one direction and one address family.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Stream {
    pub(crate) class: Class,
    pub(crate) is_inbound: bool,
    pub(crate) is_ipv6: bool,
}

impl Stream {
    pub(crate) fn of(packet: &Packet, is_inbound: bool) -> Self {
        let class = match packet.protocol {
            _ if packet.is_syn() => Class::Syn,
            _ if packet.is_icmp() => Class::Icmp,
            UDP => Class::Udp,
            _ => Class::Other,
        };
        Self {
            class,
            is_inbound,
            is_ipv6: packet.source.is_ipv6(),
        }
    }

    pub(crate) fn with(self, class: Class) -> Self {
        Self { class, ..self }
    }
}

#[derive(Default)]
struct History {
    passed: Option<Instant>,
    streak: Option<Streak>,
}

/// Losses without a sample that has passed.
struct Streak {
    first: Instant,
    last: Instant,
    rounds: u32,
    loss: Arc<Loss>,
}

/// The recent fates of all samples.
#[derive(Default)]
pub(crate) struct Losses(BTreeMap<Party, BTreeMap<Stream, History>>);

impl Losses {
    /// Notes a sample of the round at `now`, which has passed unless there is a `loss`.
    pub(crate) fn note(
        &mut self,
        party: Party,
        stream: Stream,
        loss: Option<&Arc<Loss>>,
        now: Instant,
    ) {
        let history = self.0.entry(party).or_default().entry(stream).or_default();
        let Some(loss) = loss else {
            *history = History {
                passed: Some(now),
                streak: None,
            };
            return;
        };
        let (first, rounds) = match &history.streak {
            Some(streak) if now - streak.last < RECENT => {
                (streak.first, streak.rounds + u32::from(streak.last != now))
            }
            _ => (now, 1),
        };
        history.streak = Some(Streak {
            first,
            last: now,
            rounds,
            loss: Arc::clone(loss),
        });
    }

    pub(crate) fn has_passed(&self, party: Party, stream: Stream, now: Instant) -> bool {
        let passed = self.0.get(&party).and_then(|all| all.get(&stream)?.passed);
        passed.is_some_and(|at| now - at < RECENT)
    }

    /// Whether an inner packet has lately been passed on to a party.
    pub(crate) fn has_sent_to(&self, party: Party, now: Instant) -> bool {
        let mut all = self.0.get(&party).into_iter().flat_map(BTreeMap::keys);
        all.any(|stream| {
            !stream.is_inbound
                && stream.class != Class::Handshake
                && self.has_passed(party, *stream, now)
        })
    }

    /// Whether a party has sent other TCP segments than requests for a connection in this round.
    pub(crate) fn has_tcp_from(&self, party: Party) -> bool {
        let mut all = self.0.get(&party).into_iter().flatten();
        all.any(|(stream, history)| {
            stream.is_inbound
                && stream.class == Class::Other
                && history
                    .passed
                    .is_some_and(|at| at.elapsed() < crate::PERIOD / 2)
        })
    }

    /// Whether a stream of a party has passed in this round or the one before.
    pub(crate) fn is_passing(&self, party: Party, stream: Stream) -> bool {
        let passed = self.0.get(&party).and_then(|all| all.get(&stream)?.passed);
        passed.is_some_and(|at| at.elapsed() < crate::PERIOD * 3 / 2)
    }

    /// A loss by which a whole stream of a party has stopped.
    pub(crate) fn lasting(&self, party: Party, now: Instant) -> Option<Arc<Loss>> {
        self.0.get(&party)?.iter().find_map(|(stream, history)| {
            let streak = history.streak.as_ref()?;
            let others_pass = [Class::Syn, Class::Udp, Class::Other]
                .into_iter()
                .any(|class| {
                    class != stream.class && self.has_passed(party, stream.with(class), now)
                });
            // Many firewalls never admit pings or UDP.
            let is_denied = others_pass
                && (stream.class == Class::Icmp
                    || (stream.class == Class::Udp && history.passed.is_none()));
            let lasts = streak.rounds >= LOST_ROUNDS && streak.last - streak.first >= LOST_FOR;
            (lasts && !is_denied && now - streak.last < RECENT).then(|| Arc::clone(&streak.loss))
        })
    }

    /// A party's last loss on this host that no passing sample has followed.
    pub(crate) fn latest(&self, party: Party) -> Option<&Loss> {
        let streaks = self
            .0
            .get(&party)?
            .values()
            .filter_map(|history| history.streak.as_ref())
            .filter(|streak| streak.loss.state == TrafficState::Blocked);
        streaks
            .max_by_key(|streak| streak.last)
            .map(|streak| &*streak.loss)
    }

    pub(crate) fn forget_old(&mut self, now: Instant) {
        self.0.retain(|_, all| {
            all.retain(|_, history| {
                let last = history
                    .streak
                    .as_ref()
                    .map(|streak| streak.last)
                    .or(history.passed);
                last.is_some_and(|at| now - at < REMEMBERED)
            });
            !all.is_empty()
        });
    }
}

#[cfg(test)]
mod tests {
    use super::{Class::*, *};

    /// Whether there is an outage after some rounds with these samples, and a quiet time.
    fn is_outage(rounds: u32, lost: &[Class], passed: &[Class], quiet: Duration) -> bool {
        let loss = Arc::new(Loss {
            state: TrafficState::Blocked,
            is_inner: true,
            egress: None,
            text: String::new(),
            remedy: String::new(),
        });
        let mut losses = Losses::default();
        let mut now = Instant::now();
        for _ in 0..rounds {
            now += crate::PERIOD;
            for (classes, loss) in [(passed, None), (lost, Some(&loss))] {
                for &class in classes {
                    losses.note(
                        Party::Everybody,
                        Stream {
                            class,
                            is_inbound: true,
                            is_ipv6: false,
                        },
                        loss,
                        now,
                    );
                }
            }
        }
        losses.lasting(Party::Everybody, now + quiet).is_some()
    }

    #[test]
    fn pings_and_old_connections_do_not_hide_that_no_connection_opens() {
        assert!(is_outage(6, &[Syn], &[Icmp, Other], Duration::ZERO));
    }

    #[test]
    fn a_firewall_that_admits_some_traffic_is_no_outage() {
        assert!(!is_outage(20, &[Syn, Udp, Icmp], &[Syn], Duration::ZERO));
        assert!(is_outage(20, &[Icmp], &[], Duration::ZERO));
    }

    #[test]
    fn a_short_or_an_old_loss_is_no_outage() {
        assert!(!is_outage(4, &[Syn, Syn], &[], Duration::ZERO));
        assert!(!is_outage(20, &[Syn], &[], RECENT));
    }
}
