//! Alerts: the conditions that the members [observe](crate::observed), and those that the leader
//! finds in the replicated state.
//!
//! The leader commits them, so that they become events, and a new leader neither repeats nor
//! forgets an alert. Neither the list nor the webhook waits for that commit.

use super::condition::Found;
use crate::{certificates, doctor::Doctor, forward, observed::ClusterView, pools};
use evergate_api::error::clipped;
use evergate_config::review::renewal_overdue;
use evergate_gateway::clock::calendar;
use evergate_host::until_tick;
use evergate_member::{cluster::MemberContext, running::RunningMember};
use evergate_model::UnixMillis;
use evergate_monitor::{AlertKind, Monitor, PERIOD};
use evergate_oidc::{CHECKS_FAILING, Providers};
use evergate_proto::admin::{self, ListAlertsResponse};
use evergate_state::{Alert, Command, MAX_ALERTS};
use evergate_tasks::Task;
use std::{sync::Arc, time::Duration};
use tokio::sync::watch;

/// Time without an answer after which a member counts as unreachable.
const SILENCE: Duration = Duration::from_secs(3);

/// Checks forever while this member leads or has no majority, and publishes the result. An alert is
/// raised when two checks in a row find it, and cleared when two do not.
pub(crate) async fn keep(
    member: Arc<RunningMember>,
    doctor: Arc<Doctor>,
    providers: Arc<Providers>,
    publisher: watch::Sender<Option<ListAlertsResponse>>,
) {
    let node = Arc::clone(&member.context);
    let mut checks = StateChecks::default();
    let mut revocation_alerts = Vec::new();
    let mut previous: Option<(Vec<Alert>, Vec<Alert>)> = None;
    loop {
        // The monitors have finished their rounds by then.
        tokio::time::sleep(until_tick(PERIOD) + PERIOD / 6).await;
        report_portal(&node, &doctor);
        share_revocation_outage(&member, &mut revocation_alerts);
        report_revocation(&member, &doctor);
        let has_majority = node.coordinator.quorum.lost_for().is_none();
        if has_majority && !node.coordinator.leads() {
            previous = None;
            publisher.send_replace(None);
            continue;
        }
        let view = ClusterView::gather(&node, &doctor.monitor).await;
        let mut found = live(&node, &view);
        found.extend(
            checks
                .run(&node, &providers)
                .await
                .into_iter()
                .map(|found| alert(&node, found)),
        );
        let committed = node.replica.read(|state| state.alerts().to_vec());
        let (suspected, mut raised) = previous
            .take()
            .unwrap_or_else(|| (committed.clone(), committed.clone()));
        raised.retain(|alert| is_among(&found, alert) || is_among(&suspected, alert));
        for alert in found.iter().filter(|alert| is_among(&suspected, alert)) {
            if !is_among(&raised, alert) && raised.len() < MAX_ALERTS {
                raised.push(alert.clone());
            }
        }
        if has_majority
            && (raised.len() != committed.len()
                || !raised.iter().all(|alert| is_among(&committed, alert)))
        {
            // If the queue is full, the next check tries again.
            let _ = node
                .replica
                .propose_lazy(vec![Command::SetAlerts(raised.clone())]);
        }
        publisher.send_replace(Some(response(&node, raised.clone(), &view)));
        previous = Some((found, raised));
    }
}

/// The alerts that are raised. The members' own are those of this moment.
pub(crate) async fn list(node: &MemberContext, monitor: &Monitor) -> ListAlertsResponse {
    let view = ClusterView::gather(node, monitor).await;
    let found = live(node, &view);
    let mut all = node.replica.read(|state| state.alerts().to_vec());
    all.retain(|alert| {
        is_among(&found, alert) || AlertKind::ALL.iter().all(|kind| kind.name() != alert.name)
    });
    for alert in found {
        match all.iter_mut().find(|known| known.is_same(&alert)) {
            Some(known) => known.text = alert.text,
            None => all.push(alert),
        }
    }
    response(node, all, &view)
}

fn response(node: &MemberContext, alerts: Vec<Alert>, view: &ClusterView) -> ListAlertsResponse {
    let alerts = alerts.into_iter().map(|alert| admin::Alert {
        name: alert.name,
        subject: alert.subject,
        text: alert.text,
        since_ms: node.date_of(alert.since),
    });
    ListAlertsResponse {
        alerts: alerts.collect(),
        traffic: Some(view.summary()),
    }
}

fn is_among(all: &[Alert], alert: &Alert) -> bool {
    all.iter().any(|other| other.is_same(alert))
}

fn alert(node: &MemberContext, (name, subject, text): (&str, String, String)) -> Alert {
    Alert {
        name: name.to_owned(),
        subject: clipped(&subject),
        text: clipped(&text),
        since: node.clock.now(),
    }
}

/// The alerts that need no leader.
fn live(node: &MemberContext, view: &ClusterView) -> Vec<Alert> {
    let observed = view
        .conditions()
        .filter_map(|condition| condition.alert.clone());
    let older = |found: (&str, String, String), age_ms: u64| {
        let mut alert = alert(node, found);
        alert.since.0 = alert.since.0.saturating_sub(age_ms);
        alert
    };
    let mut all = Vec::from_iter(observed.map(|seen| {
        let age = calendar().0.saturating_sub(seen.since_ms);
        older((&seen.name, seen.subject, seen.text), age)
    }));
    if all
        .iter()
        .any(|a| a.name == AlertKind::GatewayUnowned.name())
    {
        // Nobody can see these end, and the next owner takes them over.
        let mut raised = node.replica.read(|state| state.alerts().to_vec());
        raised.retain(|alert| AlertKind::inherited(alert).is_some() && !is_among(&all, alert));
        all.extend(raised);
    }
    if let Some(age) = node.coordinator.quorum.lost_for() {
        let age = u64::try_from(age.as_millis()).unwrap_or(u64::MAX);
        all.extend(unreachable(node).into_iter().map(|found| older(found, age)));
    }
    all
}

fn report_portal(node: &MemberContext, doctor: &Doctor) {
    let has_portal = node.gateways.parts.policy.load().access.portal.is_some();
    let is_down = has_portal && doctor.portal.is_unused() && !node.gateways.all().is_empty();
    let text = is_down.then(|| {
        format!(
            "no portal runs on {}, which serves a gateway: nobody can sign in",
            node.name
        )
    });
    doctor
        .monitor
        .report(AlertKind::PortalDown, &node.name, text);
}

/// Fetches the CRLs again when another member has raised a new alert about them, so that a takeover
/// does not end that alert. `known` are the alerts at the last call.
fn share_revocation_outage(node: &RunningMember, known: &mut Vec<Alert>) {
    let mut raised = node.replica.read(|state| state.alerts().to_vec());
    raised.retain(|a| a.name == AlertKind::RevocationUnavailable.name() && a.subject != node.name);
    if raised.iter().any(|alert| !is_among(known, alert)) {
        let (credentials, now) = (Arc::clone(&node.credentials), node.clock.calendar());
        // It waits for the fetches that are under way.
        let refresh = async move { credentials.refresh_revocations(now).await };
        Task::contained("crl-fetch").spawn(refresh);
    }
    *known = raised;
}

/// A member without a gateway checks no peer, and so does not notice when a server returns.
fn report_revocation(node: &RunningMember, doctor: &Doctor) {
    let now = node.clock.calendar();
    let outages = node.credentials.outages(now);
    // An alert has room for one cause.
    let further = match outages.len() {
        0 | 1 => String::new(),
        all => format!("; {all} addresses fail in all"),
    };
    let cause = (outages.into_iter().next()).or_else(|| node.credentials.refusal(now));
    let cause = cause.filter(|_| !node.gateways.all().is_empty());
    let text = cause.map(|cause| format!("at {}, {cause}{further}", node.name));
    let kind = AlertKind::RevocationUnavailable;
    doctor.monitor.report(kind, &node.name, text);
}

/// The checks of the replicated state.
#[derive(Default)]
struct StateChecks {
    /// The versions of the policy and of the ACME orders from which the certificates were read.
    versions: (u64, u64),
    certificates: Vec<admin::Certificate>,
}

impl StateChecks {
    async fn run(&mut self, node: &MemberContext, providers: &Providers) -> Vec<Found> {
        let versions = node
            .replica
            .read(|s| (s.policy_version(), s.acme().issued()));
        if std::mem::replace(&mut self.versions, versions) != versions {
            let (policy, orders) = node.policy_and_orders();
            let listed = evergate_api::blocking(move || certificates::list(&policy, &orders)).await;
            self.certificates = listed.unwrap_or_default();
        }
        let now = node.clock.now();
        let mut found = unreachable(node);
        found.extend(
            node.replica
                .read(|s| super::radius::failures(s, &found, now)),
        );
        let unchecked = node
            .replica
            .read(|s| providers.failing_checks(&s.policy().access));
        found.extend(
            unchecked
                .into_iter()
                .map(|(name, text)| (CHECKS_FAILING, name, text)),
        );
        found.extend(scarce(pools::list(node).await));
        found.extend(expiring(&self.certificates, calendar().0));
        found
    }
}

fn unreachable(node: &MemberContext) -> Vec<Found> {
    let leads = node.coordinator.leads() && node.coordinator.quorum.lost_for().is_none();
    let others = node
        .replica
        .cluster()
        .members()
        .into_iter()
        .filter(|m| m.name != node.name);
    let silent = others.filter(|m| match leads {
        true => m.acknowledged.is_none_or(|ago| ago > SILENCE),
        false => forward::is_unreachable(node, &m.name),
    });
    let asker = if leads { "the leader" } else { &node.name };
    let found = silent.map(|m| {
        let text = format!("member {} does not answer {asker}", m.name);
        ("member-unreachable", m.name, text)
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
        let when = if c.not_after_ms <= now_ms {
            "has expired"
        } else {
            "expires soon"
        };
        let text = format!("certificate {subject} {when}, and has not been replaced");
        ("certificate-expiring", subject, text)
    });
    found.collect()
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
