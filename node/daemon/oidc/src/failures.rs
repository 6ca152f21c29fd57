//! Checks of sign-ins that fail. Meanwhile nobody who leaves loses access before the sign-in
//! lapses, so a lasting failure raises an alert.

use crate::{OidcError, Providers, following::portal_providers};
use evergate_catalog::log;
use evergate_ike::policy::AccessPolicy;
use evergate_model::portal::OidcProvider;
use evergate_state::Alert;
use evergate_sync::Mutex;
use std::collections::BTreeMap;
use tokio::time::Instant;

/// The name of the alert for [checks that keep failing](Providers::failing_checks).
pub const CHECKS_FAILING: &str = "provider-check-failing";

/// The results of a batch of checks.
#[derive(Default)]
pub(crate) struct Tally {
    pub(crate) answered: usize,
    pub(crate) unavailable: usize,
    pub(crate) failure: Option<OidcError>,
}

impl Tally {
    pub(crate) fn is_down(&self) -> bool {
        self.unavailable > self.answered
    }
}

/// The failures at one provider since it last answered every check.
struct Failing {
    first: Instant,
    latest: Instant,
    /// The text of the alert, once a check has failed a whole interval after the first.
    alert: Option<String>,
}

/// The failures by the provider's name.
#[derive(Default)]
pub(crate) struct Failures(Mutex<BTreeMap<String, Failing>>);

impl Failures {
    /// Continues from the alerts of an earlier leader, which only answers can end.
    pub(crate) fn resume(&self, alerts: &[Alert]) {
        let now = Instant::now();
        for alert in alerts.iter().filter(|alert| alert.name == CHECKS_FAILING) {
            self.0
                .lock()
                .entry(alert.subject.clone())
                .or_insert(Failing {
                    first: now,
                    latest: now,
                    alert: Some(alert.text.clone()),
                });
        }
    }

    /// Forgets all failures, on a member that no longer checks.
    pub(crate) fn clear(&self) {
        self.0.lock().clear();
    }

    /// Takes the results of a batch. Each sign-in is checked once in an interval, so only a longer
    /// time without a failure shows that all checks succeed.
    pub(crate) fn note(&self, provider: &OidcProvider, tally: &Tally, now: Instant) {
        let name = &provider.name;
        let interval = provider.check_interval;
        let mut all = self.0.lock();
        if let Some(error) = &tally.failure {
            let text = format!(
                "cannot ask {name} about sign-ins, so people who have left keep their access until their sign-ins lapse: {error}"
            );
            let failing = all.entry(name.clone()).or_insert_with(|| {
                log!(ProviderCheckFailed, provider = name, "{text}");
                Failing {
                    first: now,
                    latest: now,
                    alert: None,
                }
            });
            failing.latest = now;
            if now - failing.first >= interval {
                failing.alert = Some(text);
            }
        } else if tally.answered > 0 && all.get(name).is_some_and(|f| now - f.latest > interval * 2)
        {
            all.remove(name);
            log!(
                ProviderCheckRecovered,
                provider = name,
                "{name} answers about sign-ins again"
            );
        }
    }
}

impl Providers {
    /// The providers at which this member's checks of sign-ins keep failing, each with a text for
    /// the operator. Only the leader checks.
    pub fn failing_checks(&self, access: &AccessPolicy) -> Vec<(String, String)> {
        let all = self.failures.0.lock();
        let alert = |p: &OidcProvider| Some((p.name.clone(), all.get(&p.name)?.alert.clone()?));
        portal_providers(access)
            .into_iter()
            .filter_map(alert)
            .collect()
    }
}
