//! Probes through the tunnels of sites with `always_up`. They tell a dead SA, or a path that drops
//! ESP, from a far server that is down.
//!
//! Not every gateway answers an [`Echo`], so silence counts only for a site that has answered, at
//! this member or at another.

use crate::{
    losses::{Losses, Party},
    round::PROBES,
    tunnel::{Evidence, PROBE_AFTER, is_recent},
};
use evergate_host::{host_links, packet_path::Echo};
use evergate_ike::record::{ChildRecord, ChildState, Record};
use evergate_member::cluster::MemberContext;
use evergate_model::SaId;
use evergate_state::{Command, SiteRecord};
use std::{
    cell::LazyCell,
    collections::HashMap,
    net::IpAddr,
    sync::Arc,
    time::{Duration, Instant},
};

evergate_catalog::limits! {
    /// Interval between two probes through the tunnel of a site that answers none. Its filter may
    /// change.
    const ECHO_RETRY: Duration = Duration::from_secs(60);
    /// Probes through a tunnel that must be missed in a row, while no TCP connection works. Routers
    /// limit the rate of ICMP.
    pub(crate) const MISSED_ECHOES: u8 = 4;
}

/// Attempts after which a site counts as one that answers no probes. The first may come before
/// either end has installed the Child SA.
const FIRST_ATTEMPTS: u8 = 3;

/// Records of sites that are proposed in one round. The others follow.
const RECORDS: usize = 1024;

/// The sites, by the names of their connections.
#[derive(Default)]
pub(crate) struct Echoes(HashMap<String, Site>);

#[derive(Default)]
struct Site {
    /// The epoch of the gateway in which this member has begun to watch the site, and the time.
    watched: Option<(u32, Instant)>,
    /// What is known of the site, and the last version of that which was seen in the state.
    known: SiteRecord,
    stored: Option<SiteRecord>,
    /// The IKE SA, if it was visited in this round.
    record: Option<Arc<Record>>,
    sent: Option<Instant>,
    /// The attempts to probe the site, up to 255.
    attempts: u8,
    pending: Option<Pending>,
    answered: Option<Instant>,
    /// The probes in a row that were missed.
    missed: u8,
    /// Whether the site has answered, but not the last probe.
    is_in_doubt: bool,
    /// Whether the peer did not answer IKE either at the last visit.
    was_silent: bool,
    /// The large probes in a row that were missed beside an answer to a small one.
    missed_large: u8,
    /// Whether the site has had traffic lately. An idle one may pay for each byte.
    is_used: bool,
    /// Inbound and outbound.
    traffic: [RealTraffic; 2],
}

/// A probe, with the Child SA and its packets in and out before the probe.
struct Pending {
    small: Echo,
    large: Option<Echo>,
    sa: SaId,
    spi_in: u32,
    packets: [u64; 2],
}

/// Keeps probes and their answers from counting as traffic.
#[derive(Default)]
struct RealTraffic {
    last: Option<Instant>,
    /// The time up to which all later packets were probes.
    only_probes: Option<Instant>,
}

impl RealTraffic {
    fn age(&mut self, of_any_packet: Option<Duration>) -> Option<Duration> {
        let at = of_any_packet.and_then(|age| Instant::now().checked_sub(age));
        if at > self.only_probes {
            self.last = at;
        }
        self.last.map(|at| at.elapsed())
    }
}

impl Site {
    fn last_use(&self) -> Option<Instant> {
        self.sent.or(self.watched.map(|(_, since)| since))
    }

    /// Starts from the `stored` record in a new epoch, or if the policy has replaced the site.
    fn follow(&mut self, epoch: u32, stored: Option<SiteRecord>) {
        let is_replaced = self.stored.is_some() && stored.is_none();
        if is_replaced || self.watched.is_none_or(|(own, _)| own != epoch) {
            *self = Self {
                watched: Some((epoch, Instant::now())),
                known: stored.unwrap_or_default(),
                stored,
                ..Self::default()
            };
        } else if stored == Some(self.known) {
            self.stored = stored;
        }
    }

    /// The time from one probe to the next, unless the site is in doubt.
    fn pause(&self) -> Duration {
        match self.known.answers_probes || self.attempts < FIRST_ATTEMPTS {
            true => PROBE_AFTER,
            false => ECHO_RETRY,
        }
    }

    /// The probes that a silent peer has missed say nothing of ESP. When the peer is back, the next
    /// probe decides.
    fn note_silence(&mut self, is_silent: bool) {
        if std::mem::replace(&mut self.was_silent, is_silent) && !is_silent {
            self.missed = self.missed.min(MISSED_ECHOES - 1);
        }
    }

    /// Notes the answers to a probe, with the packets that the Child SA has had since.
    fn note(
        &mut self,
        small: bool,
        large: Option<bool>,
        [received, sent]: [u64; 2],
        has_tcp: bool,
    ) {
        const MUCH: u64 = 100;
        const FILTERED_AFTER: Duration = Duration::from_secs(60);
        // The kernel's data plane dates a packet when it is asked for its counters.
        const MARGIN: Duration = Duration::from_millis(100);
        let answers = u64::from(small) + u64::from(large == Some(true));
        let known = &mut self.known;
        if answers > 0 {
            self.missed = 0;
            self.answered = self.sent;
            known.answers_probes = true;
        } else if received > MUCH || has_tcp {
            // Our packets must arrive too, so the far side filters or limits ICMP.
            self.missed = 0;
            let last = self.answered.or(self.watched.map(|(_, since)| since));
            if last.is_some_and(|at| at.elapsed() > FILTERED_AFTER) {
                (self.answered, self.missed_large) = (None, 0);
                (known.answers_probes, known.answers_large_probes) = (false, false);
            }
        } else if sent > 0 && known.answers_probes {
            self.missed = self.missed.saturating_add(1);
        }
        match large {
            Some(true) => (self.missed_large, known.answers_large_probes) = (0, true),
            Some(false) if small && known.answers_large_probes => {
                self.missed_large = self.missed_large.saturating_add(1);
            }
            _ => {}
        }
        self.is_in_doubt = (known.answers_probes && answers == 0) || self.missed_large > 0;
        let only_probes = [received == answers, sent == 1 + u64::from(large.is_some())];
        for (traffic, _) in self
            .traffic
            .iter_mut()
            .zip(only_probes)
            .filter(|(_, only)| *only)
        {
            traffic.only_probes = Some(Instant::now() + MARGIN);
        }
    }
}

impl Echoes {
    /// Reads the answers to the probes of the last round.
    pub(crate) fn collect(&mut self, node: &MemberContext, losses: &Losses) {
        const FORGOTTEN_AFTER: Duration = Duration::from_secs(3 * 3600);
        self.0.retain(|_, site| {
            site.last_use()
                .is_some_and(|at| at.elapsed() < FORGOTTEN_AFTER)
        });
        for site in self.0.values_mut() {
            if let Some(probe) = site.pending.take()
                && let Some(now) = packets(node, probe.spi_in)
            {
                let has_tcp = losses.has_tcp_from(Party::Tunnel(probe.sa));
                let passed = [0, 1].map(|way| now[way].saturating_sub(probe.packets[way]));
                // The host itself may answer with an error.
                let is_answered = |echo: Echo| passed[0] > 0 && echo.is_answered();
                site.note(
                    is_answered(probe.small),
                    probe.large.map(is_answered),
                    passed,
                    has_tcp,
                );
            }
        }
    }

    /// Adds the results of a site's probes to the evidence of the IKE SA that sends, and takes
    /// their packets out of it.
    pub(crate) fn visit(
        &mut self,
        node: &MemberContext,
        record: &Arc<Record>,
        evidence: &mut Evidence,
    ) {
        let site = self.0.entry(record.connection.clone()).or_default();
        node.replica.read(|state| {
            // Siblings on one member share the site.
            let policy = state.policy();
            let first = policy.first_sibling(record.gateway);
            let epoch = state.epoch(first.unwrap_or(record.gateway));
            site.follow(epoch, state.site(&record.connection));
        });
        site.known.has_sent_esp |= evidence.received.is_some();
        let watched = site.watched.filter(|_| !site.known.has_sent_esp);
        evidence.unconfirmed = watched.map(|(_, since)| since.elapsed());
        site.record = Some(Arc::clone(record));
        site.note_silence(evidence.is_waiting && evidence.asked > crate::PERIOD);
        evidence.received = site.traffic[0].age(evidence.received);
        evidence.sent = site.traffic[1].age(evidence.sent);
        evidence.echoed = site.answered.map(|at| at.elapsed());
        evidence.is_echo_missing = site.is_in_doubt;
        evidence.loses_large = site.missed_large >= MISSED_ECHOES;
        site.is_used = is_recent(evidence.sent);
        evidence.missed_echoes = site.missed;
    }

    /// Tells the cluster what this member has learnt of the visited sites.
    pub(crate) fn share(&self, node: &MemberContext) {
        let visited = self.0.iter().filter(|(_, site)| site.record.is_some());
        let news = visited.filter(|(_, site)| site.known != site.stored.unwrap_or_default());
        let news = Vec::from_iter(
            news.take(RECORDS)
                .map(|(name, site)| (name.clone(), site.known)),
        );
        if !news.is_empty() && node.coordinator.quorum.lost_for().is_none() {
            // The next round tries again, also while an upgrade is not finalised.
            let _ = node.replica.propose_lazy(vec![Command::NoteSites(news)]);
        }
    }

    /// Probes the visited sites that have waited longest for it.
    pub(crate) fn send(&mut self, node: &MemberContext, mtu: u32) {
        let own = LazyCell::new(|| {
            Vec::from_iter(
                host_links()
                    .iter()
                    .flat_map(|link| &link.addresses)
                    .map(|net| net.addr()),
            )
        });
        let visited = self
            .0
            .values_mut()
            .filter_map(|site| Some((site.record.take()?, site)));
        let due = visited.filter(|(_, site)| {
            site.is_in_doubt || site.sent.is_none_or(|at| at.elapsed() >= site.pause())
        });
        let (in_doubt, others): (Vec<_>, Vec<_>) = due.partition(|(_, site)| site.is_in_doubt);
        for mut due in [in_doubt, others] {
            due.sort_by_key(|(_, site)| (site.missed >= MISSED_ECHOES, site.sent));
            for (record, site) in due.into_iter().take(PROBES) {
                let is_first = site.answered.is_none() && site.attempts < FIRST_ATTEMPTS;
                site.sent = Some(Instant::now());
                site.attempts = site.attempts.saturating_add(1);
                let has_large = site.is_used || is_first || site.missed_large > 0;
                site.pending = record.children().iter().find_map(|child| {
                    probe(node, record.id, child, &own, has_large.then_some(mtu))
                });
                if site.pending.is_none() {
                    site.missed = 0;
                    site.is_in_doubt = site.known.answers_probes;
                }
            }
        }
    }
}

/// Sends a probe, if one of this host's `own` addresses may send it through a Child SA. With an
/// `mtu`, a large one follows.
fn probe(
    node: &MemberContext,
    sa: SaId,
    child: &ChildRecord,
    own: &[IpAddr],
    mtu: Option<u32>,
) -> Option<Pending> {
    // The selectors of a route-based tunnel do not say what is behind it.
    if child.state != ChildState::Live || child.interface.is_some() || child.per_cpu.is_some() {
        return None;
    }
    let mut remote = child
        .remote_ts
        .iter()
        .filter(|s| s.protocol == 0 && !s.start.is_unspecified());
    let (from, to) = remote.find_map(|selector| {
        let to = selector
            .networks()
            .first()?
            .hosts()
            .take(2)
            .find(|host| *host != selector.start)
            .unwrap_or(selector.start);
        let fits = |from: &&IpAddr| {
            from.is_ipv4() == to.is_ipv4()
                && child.local_ts.iter().any(|s| s.matches(**from, 0, None))
        };
        Some((*own.iter().find(fits)?, to))
    })?;
    const OVERHEAD: u32 = 130;
    let of_path = node
        .gateways
        .parts
        .plane
        .stats(child.spi_in)?
        .path_mtu
        .unwrap_or(1500);
    let size = mtu.map(|mtu| mtu.min(of_path.saturating_sub(OVERHEAD)) as usize);
    Some(Pending {
        sa,
        spi_in: child.spi_in,
        packets: packets(node, child.spi_in)?,
        // After a large packet, a small one would travel in the same GSO buffer.
        small: Echo::send(from, to, 0).ok()?,
        large: size.and_then(|size| Echo::send(from, to, size).ok()),
    })
}

fn packets(node: &MemberContext, spi_in: u32) -> Option<[u64; 2]> {
    let stats = node.gateways.parts.plane.stats(spi_in)?;
    Some([stats.packets_in, stats.packets_out])
}

#[cfg(test)]
mod tests {
    use super::*;

    const ANSWERS: SiteRecord = SiteRecord {
        has_sent_esp: true,
        answers_probes: true,
        answers_large_probes: false,
    };

    #[test]
    fn a_successor_misses_what_its_predecessor_got_unless_the_site_was_replaced() {
        let mut site = Site::default();
        for (epoch, stored, missed) in [
            (1, Some(ANSWERS), 1),
            (1, Some(ANSWERS), 2),
            (2, Some(ANSWERS), 1),
            (2, None, 0),
        ] {
            site.follow(epoch, stored);
            site.note(false, None, [0, 1], false);
            assert_eq!(site.missed, missed);
        }
    }

    #[test]
    fn a_peer_that_returns_gets_one_more_probe() {
        let mut site = Site {
            known: ANSWERS,
            missed: 20,
            ..Site::default()
        };
        for (is_silent, is_outage) in [(false, true), (true, true), (false, false)] {
            site.note_silence(is_silent);
            assert_eq!(site.missed >= MISSED_ECHOES, is_outage);
        }
        site.note(false, None, [0, 1], false);
        assert_eq!(site.missed, MISSED_ECHOES);
    }

    #[test]
    fn one_lost_probe_does_not_leave_a_new_tunnel_unobserved_for_a_minute() {
        let pause = |attempts, known| {
            let site = Site {
                attempts,
                known,
                ..Site::default()
            };
            site.pause()
        };
        assert_eq!(pause(1, SiteRecord::default()), PROBE_AFTER);
        assert_eq!(pause(FIRST_ATTEMPTS, SiteRecord::default()), ECHO_RETRY);
        assert_eq!(pause(FIRST_ATTEMPTS, ANSWERS), PROBE_AFTER);
    }

    #[test]
    fn only_what_was_answered_before_can_be_missed() {
        let mut site = Site {
            sent: Some(Instant::now()),
            ..Site::default()
        };
        for (small, large, has_tcp, expected) in [
            (false, false, false, (0, 0)),
            (true, false, false, (0, 0)),
            (true, true, false, (0, 0)),
            (true, false, true, (0, 1)),
            (false, false, false, (1, 1)),
            (false, false, true, (0, 1)),
        ] {
            site.note(small, Some(large), [5, 5], has_tcp);
            assert_eq!((site.missed, site.missed_large), expected);
        }
    }
}
