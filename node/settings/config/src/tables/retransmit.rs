//! `[retransmit]`: the retransmission of requests.

use crate::{
    exporter::Exporter,
    schema::{numbers, table},
    validator::Validator,
};
use evergate_ike::policy::RetransmitPolicy;
use std::time::Duration;
use toml::Spanned;

/// The time that every wait for a response must stay below, in seconds.
const LONGEST_WAIT: f64 = 86_400.0;

table! {
    /// `[retransmit]`: the retransmission of requests.
    pub(crate) struct RetransmitTable {
        /// Time before the first retransmission.
        #[default(RetransmitPolicy::default().timeout)]
        timeout: Duration,
        /// Backoff factor between successive intervals.
        #[default(factor(RetransmitPolicy::default().growth_percent))]
        #[range(numbers(1..=10))]
        base: f64,
        /// Number of retransmissions before giving up on the peer.
        #[default(RetransmitPolicy::default().tries)]
        #[range(numbers(0..=100))]
        tries: u32,
    }
}

fn factor(percent: u32) -> f64 {
    f64::from(percent) / 100.0
}

impl Validator<'_> {
    pub(crate) fn retransmit(&mut self, table: &Spanned<RetransmitTable>) -> RetransmitPolicy {
        let RetransmitTable {
            timeout,
            base,
            tries,
        } = *table.get_ref();
        #[expect(clippy::cast_possible_truncation, reason = "between 100 and 1000")]
        let growth_percent = (base * 100.0).round() as u32;
        let longest = timeout.as_secs_f64() * factor(growth_percent).powf(f64::from(tries));
        if timeout.is_zero() || longest >= LONGEST_WAIT {
            let what =
                "invalid timing, expected a timeout above zero, and no wait of a day or more";
            self.error(table.span(), what);
        }
        RetransmitPolicy {
            timeout,
            growth_percent,
            tries,
        }
    }
}

impl Exporter<'_> {
    pub(crate) fn retransmit(policy: RetransmitPolicy) -> RetransmitTable {
        let RetransmitPolicy {
            timeout,
            growth_percent,
            tries,
        } = policy;
        RetransmitTable {
            timeout,
            base: factor(growth_percent),
            tries,
        }
    }
}
