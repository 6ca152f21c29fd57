//! A revocation reaches the log, however long that takes (invariants 3 and 20).

use super::*;
use evergate_ike::certificate::Certificate;
use evergate_state::FormatVersion;
use std::sync::atomic::AtomicBool;
use tokio_util::task::AbortOnDropHandle;

/// A log that loses proposals while it is down.
#[derive(Clone, Default)]
struct Unsteady {
    log: MemoryLog,
    is_down: Arc<AtomicBool>,
    lost: Arc<AtomicUsize>,
}

impl Replicated for Unsteady {
    fn propose(&self, command: Command) -> BoxFuture<'static, Result<Outcome, LogFailed>> {
        if !self.is_down.load(Ordering::SeqCst) {
            return self.log.propose(command);
        }
        self.lost.fetch_add(1, Ordering::SeqCst);
        std::future::ready(Err(LogFailed::NoOutcome)).boxed()
    }

    fn show(&self, to: &mut dyn FnMut(&State)) {
        self.log.show(to);
    }
}

impl Unsteady {
    fn statuses(&self) -> (Arc<UncommittedStatuses>, AbortOnDropHandle<()>) {
        let statuses = Arc::new(UncommittedStatuses::new(ReplicatedLog::new(self.clone())));
        let own = Arc::clone(&statuses);
        let task = tokio::spawn(async move { own.commit().await });
        (statuses, AbortOnDropHandle::new(task))
    }

    async fn finalise(&self) {
        let raise = Command::RaiseFormatVersion(FormatVersion::THIRD);
        self.propose(raise).await.unwrap();
    }

    fn has_revoked(&self, of: CertificateRef) -> bool {
        self.log.0.lock().statuses().about(of).any(|s| s.revoked)
    }
}

fn revocation(source: StatusSource) -> CertificateStatus {
    let own = CertificateParams::default().self_signed(&KeyPair::generate().unwrap());
    let own = Certificate::parse(own.unwrap().der()).unwrap();
    CertificateStatus {
        of: CertificateRef::of(&own, &own),
        source,
        revoked: true,
        as_of: NOW,
        until: NOW,
        checked: NOW,
        not_after: own.not_after,
    }
}

#[tokio::test]
async fn a_refusal_waits_for_the_commit_and_a_lost_revocation_is_proposed_again() {
    let log = Unsteady::default();
    log.finalise().await;
    let (statuses, _task) = log.statuses();
    let [first, second] = StatusSource::ALL.map(revocation);
    statuses.report(vec![first]).await;
    assert!(log.has_revoked(first.of) && !statuses.revokes(&[first.of]));

    log.is_down.store(true, Ordering::SeqCst);
    assert!(statuses.report(vec![second]).now_or_never().is_none());
    until(|| log.lost.load(Ordering::SeqCst) > 0).await;
    assert!(statuses.revokes(&[second.of]));
    log.is_down.store(false, Ordering::SeqCst);
    until(|| !statuses.revokes(&[second.of])).await;
    assert!(log.has_revoked(second.of));
}

#[tokio::test]
async fn revocations_wait_for_the_end_of_an_upgrade_but_a_hold_that_has_ended_does_not() {
    let log = Unsteady::default();
    let (statuses, _task) = log.statuses();
    let [hold, lasting] = StatusSource::ALL.map(revocation);
    let release = CertificateStatus {
        revoked: false,
        as_of: NOW + Duration::from_secs(1),
        ..hold
    };
    let reported = statuses.report(vec![hold, lasting]).now_or_never();
    assert!(reported.is_some() && statuses.revokes(&[hold.of]));
    statuses.report(vec![release]).await;
    assert!(statuses.revokes(&[lasting.of]) && !statuses.revokes(&[hold.of]));
    log.finalise().await;
    until(|| log.has_revoked(lasting.of)).await;
    assert!(!log.has_revoked(hold.of));
}
