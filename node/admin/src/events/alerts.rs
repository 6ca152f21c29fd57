//! Alerts: lasting conditions that the leader finds without querying other members. They are
//! replicated, so a new leader neither repeats nor forgets an alert.

use super::condition::Found;
use crate::{acme, certificates, error::clipped, pools};
use evergate_config::review::renewal_overdue;
use evergate_gateway::clock::calendar;
use evergate_host::until_tick;
use evergate_member::running::RunningMember;
use evergate_model::UnixMillis;
use evergate_oidc::{CHECKS_FAILING, Providers};
use evergate_proto::admin::{self, ListAlertsResponse};
use evergate_state::{Alert, Command, MAX_ALERTS, State};
use std::{sync::Arc, time::Duration};

/// Interval between checks. An alert is raised when two in a row find it.
const CHECK_INTERVAL: Duration = Duration::from_secs(3);

/// Time without an answer after which a member counts as unreachable.
const SILENCE: Duration = Duration::from_secs(3);

/// Checks forever, whenever this member leads.
pub(crate) async fn keep(node: Arc<RunningMember>, providers: Arc<Providers>) {
    let (mut suspected, mut known) = (Vec::<Alert>::new(), ((0, 0), Vec::new()));
    loop {
        tokio::time::sleep(until_tick(CHECK_INTERVAL)).await;
        if !node.coordinator.leads() || node.coordinator.quorum.lost_for().is_some() {
            suspected.clear();
            continue;
        }
        let (version, raised) = node
            .replica
            .read(|s| ((s.policy_version(), s.acme().issued()), s.alerts().to_vec()));
        if known.0 != version {
            let (policy, orders) = acme::current(&node);
            let listed = crate::blocking(move || certificates::list(&policy, &orders)).await;
            known = (version, listed.unwrap_or_default());
        }
        let scarce = scarce(pools::list(&node).await);
        let (unreachable, now) = (unreachable(&node), node.gateways.parts.local.clock.now());
        let radius = node
            .replica
            .read(|s| super::radius::failures(s, &unreachable, now));
        let unchecked = node
            .replica
            .read(|s| providers.failing_checks(&s.policy().access));
        let unchecked = unchecked
            .into_iter()
            .map(|(name, text)| (CHECKS_FAILING, name, text));
        let found = [
            unreachable,
            radius,
            unchecked.collect(),
            node.replica.read(unowned),
            scarce,
            expiring(&known.1, calendar().0),
        ];
        let found = found
            .into_iter()
            .flatten()
            .take(MAX_ALERTS)
            .map(|(name, subject, text)| Alert {
                name: name.to_owned(),
                subject: clipped(&subject),
                text: clipped(&text),
                since: now,
            });
        let found: Vec<Alert> = found.collect();
        let is_among = |all: &[Alert], alert: &Alert| all.iter().any(|a| a.is_same(alert));
        let mut lasting = found.clone();
        lasting.retain(|alert| is_among(&raised, alert) || is_among(&suspected, alert));
        suspected = found;
        let is_known = |a: &[Alert], b: &[Alert]| a.iter().all(|alert| is_among(b, alert));
        if !is_known(&lasting, &raised) || !is_known(&raised, &lasting) {
            // If the queue is full, the next check tries again.
            let _ = node.replica.propose_lazy(vec![Command::SetAlerts(lasting)]);
        }
    }
}

fn unreachable(node: &RunningMember) -> Vec<Found> {
    let others = node
        .replica
        .cluster()
        .members()
        .into_iter()
        .filter(|m| m.name != node.name);
    let silent = others.filter(|m| m.acknowledged.is_none_or(|ago| ago > SILENCE));
    let found = silent.map(|m| {
        let text = format!("member {} does not answer the leader", m.name);
        ("member-unreachable", m.name, text)
    });
    found.collect()
}

fn unowned(state: &State) -> Vec<Found> {
    let has_owner = |id| {
        let owner = state.gateway(id).and_then(|gateway| gateway.owner.as_ref());
        owner.is_some_and(|owner| state.is_current(owner))
    };
    let unowned = state.policy().gateways.iter().filter(|g| !has_owner(g.id));
    let found = unowned.map(|g| {
        let text = format!("no member serves gateway {}", g.name);
        ("gateway-unowned", g.name.clone(), text)
    });
    found.collect()
}

fn scarce(pools: Vec<admin::Pool>) -> Vec<Found> {
    let scarce = pools
        .into_iter()
        .filter(|p| p.size.saturating_sub(p.leased) < p.size.div_ceil(10));
    let found = scarce.map(|pool| {
        let text = format!(
            "pool {} has less than a tenth of its {} addresses left",
            pool.name, pool.size
        );
        ("pool-scarce", pool.name, text)
    });
    found.collect()
}

fn expiring(all: &[admin::Certificate], now_ms: u64) -> Vec<Found> {
    let validity =
        |c: &admin::Certificate| (UnixMillis(c.not_before_ms), UnixMillis(c.not_after_ms));
    let soon = all
        .iter()
        .filter(|c| renewal_overdue(validity(c)).0 < now_ms);
    let found = soon.map(|c| {
        let name = Some(&c.subject)
            .filter(|s| !s.is_empty())
            .or(c.names.first());
        let subject = format!("{} (serial {})", name.unwrap_or(&c.subject), c.serial);
        let text = format!("certificate {subject} expires soon, and has not been replaced");
        ("certificate-expiring", subject, text)
    });
    found.collect()
}

/// The alerts that are raised.
pub(crate) fn list(node: &RunningMember) -> ListAlertsResponse {
    let raised = node.replica.read(|state| state.alerts().to_vec());
    let alerts = raised.into_iter().map(|alert| admin::Alert {
        name: alert.name,
        subject: alert.subject,
        text: alert.text,
        since_ms: node.gateways.parts.local.clock.shown(alert.since),
    });
    ListAlertsResponse {
        alerts: alerts.collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pools_and_certificates_raise_alerts_before_they_run_out() {
        let pool = |leased| admin::Pool {
            size: 100,
            leased,
            ..admin::Pool::default()
        };
        assert_eq!(
            [90, 91, 100].map(|n| scarce(vec![pool(n)]).len()),
            [0, 1, 1]
        );
        const DAY_MS: u64 = 86_400_000;
        let raised = |lifetime: u64, days: [u64; 3]| {
            let ends = [admin::Certificate {
                not_after_ms: lifetime * DAY_MS,
                ..admin::Certificate::default()
            }];
            days.map(|day| expiring(&ends, day * DAY_MS + 1).len())
        };
        assert_eq!(raised(365, [350, 351, 366]), [0, 1, 1]);
        assert_eq!(raised(6, [0, 4, 5]), [0, 0, 1]);
    }
}
