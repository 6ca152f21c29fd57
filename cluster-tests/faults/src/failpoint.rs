//! Points at which a drill can make the process die, as if by `kill -9`, at exactly the worst
//! moment.
//!
//! `EVERGATE_FAILPOINT` names the point and optionally the passage that kills: `after-append`,
//! `after-append:7`, `after-commit:IKE_AUTH:2`.
//!
//! | point | counts |
//! | --- | --- |
//! | `before-append`, `after-append` | writes to the stored log that contain proposals |
//! | `before-commit:EXCHANGE`, `after-commit:EXCHANGE` | records that hold a new message |
//! | `request-arrived:EXCHANGE` | datagrams that begin an SA or belong to one |
//! | `request-sent:EXCHANGE`, `response-sent:EXCHANGE` | datagrams that the data plane has taken |

use crate::{log, plane, store, unsent::SendHistory};
use evergate_cluster::raft::sealed_proposals;
use evergate_dataplane::PlaneEvent;
use evergate_gateway::{log::ReplicatedLog, service::ServiceParts};
use evergate_ike::wire::{ExchangeType, Header};
use evergate_model::SaId;
use evergate_state::Outcome;
use evergate_store::Storage;
use futures::{FutureExt, TryFutureExt};
use nix::{sys::signal, unistd::Pid};
use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};
use tokio::sync::mpsc::{self, Receiver};

/// The point at which this process dies. Clones share the count.
#[derive(Clone)]
pub(crate) struct FailPoint {
    name: String,
    /// Passages that are left, the deadly one included.
    left: Arc<AtomicU64>,
}

impl FailPoint {
    /// Parses a fail point. The text after the last colon counts only if it is a number: names have
    /// colons of their own.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let numbered = text
            .rsplit_once(':')
            .and_then(|(name, nth)| Some((name, nth.parse().ok()?)));
        let (name, nth) = numbered.unwrap_or((text, 1));
        (nth > 0 && !name.is_empty()).then(|| Self {
            name: name.to_owned(),
            left: Arc::new(AtomicU64::new(nth)),
        })
    }

    /// Adds `before-append` and `after-append`.
    pub(crate) fn around_appends(&self, storage: Storage) -> Storage {
        let point = self.clone();
        store::on_append(storage, move |first, entries, write| {
            let mut indexed = (first..).zip(entries);
            if !indexed.any(|(index, entry)| sealed_proposals(index, entry).is_some()) {
                return write(entries);
            }
            point.pass("before-append");
            write(entries)?;
            point.pass("after-append");
            Ok(())
        })
    }

    /// Adds `before-commit` and `after-commit`, for the exchange of the first message that waits.
    pub(crate) fn around_commits(&self, parts: &mut ServiceParts) {
        let point = self.clone();
        let history = SendHistory::record(parts);
        log::on_propose(parts, move |log, command| {
            let waiting = history.waiting_for(&command, log);
            let Some(exchange) = waiting.first().map(|first| first.header.exchange) else {
                return log.propose(command);
            };
            point.pass_in("before-commit", exchange);
            let point = point.clone();
            let decided = move |outcome: &Outcome| {
                if !matches!(outcome, Outcome::Refused(_)) {
                    point.pass_in("after-commit", exchange);
                }
            };
            log.propose(command).inspect_ok(decided).boxed()
        });
    }

    /// Adds `request-sent` and `response-sent`.
    pub(crate) fn after_sends(&self, parts: &mut ServiceParts) {
        let point = self.clone();
        let log = parts.log.clone();
        plane::on_send(parts, move |plane, ends, message| {
            plane.send_ike(ends, message)?;
            if let Ok(header) = Header::parse(message)
                && !is_stray(&header, &log)
            {
                let name = match header.is_response {
                    false => "request-sent",
                    true => "response-sent",
                };
                point.pass_in(name, header.exchange);
            }
            Ok(())
        });
    }

    /// Adds `request-arrived`.
    pub(crate) fn on_arrivals(
        &self,
        mut events: Receiver<PlaneEvent>,
        log: ReplicatedLog,
    ) -> Receiver<PlaneEvent> {
        let point = self.clone();
        // The plane's own queue stays the one that fills up.
        let (forward, forwarded) = mpsc::channel(1);
        tokio::spawn(async move {
            while let Some(event) = events.recv().await {
                if let PlaneEvent::Ike { bytes, .. } = &event
                    && let Ok(header) = Header::parse(bytes)
                    && !header.is_response
                    && !is_stray(&header, &log)
                {
                    point.pass_in("request-arrived", header.exchange);
                }
                if forward.send(event).await.is_err() {
                    break;
                }
            }
        });
        forwarded
    }

    fn pass_in(&self, point: &str, exchange: ExchangeType) {
        let exchange = match exchange {
            ExchangeType::IKE_SA_INIT => "IKE_SA_INIT",
            ExchangeType::IKE_AUTH => "IKE_AUTH",
            ExchangeType::CREATE_CHILD_SA => "CREATE_CHILD_SA",
            ExchangeType::INFORMATIONAL => "INFORMATIONAL",
            ExchangeType::IKE_INTERMEDIATE => "IKE_INTERMEDIATE",
            ExchangeType::IKE_FOLLOWUP_KE => "IKE_FOLLOWUP_KE",
            _ => return,
        };
        self.pass(&format!("{point}:{exchange}"));
    }

    fn pass(&self, name: &str) {
        if self.name == name && self.left.fetch_sub(1, Ordering::SeqCst) == 1 {
            // No destructor, no flush, no farewell. The signal arrives before the call returns.
            let _ = signal::kill(Pid::this(), signal::Signal::SIGKILL);
        }
    }
}

/// Whether a message neither begins an SA nor belongs to one.
fn is_stray(header: &Header, log: &ReplicatedLog) -> bool {
    let spis = [header.initiator_spi, header.responder_spi];
    !header.exchange.is_first()
        && log.read(|state| spis.iter().all(|spi| state.sa(SaId(*spi)).is_none()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_may_have_colons() {
        let parsed = |text| FailPoint::parse(text).map(|p| (p.name, p.left.load(Ordering::SeqCst)));
        let point = |name: &str, nth| Some((name.to_owned(), nth));
        assert_eq!(parsed("after-append"), point("after-append", 1));
        assert_eq!(parsed("after-append:7"), point("after-append", 7));
        assert_eq!(
            parsed("after-commit:IKE_AUTH"),
            point("after-commit:IKE_AUTH", 1)
        );
        assert_eq!(
            parsed("after-commit:IKE_AUTH:2"),
            point("after-commit:IKE_AUTH", 2)
        );
        assert_eq!(parsed("after-append:0"), None);
        assert_eq!(parsed(""), None);
    }
}
