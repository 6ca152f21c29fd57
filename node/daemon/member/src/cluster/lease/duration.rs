//! Makes the duration of this process's leases follow the measured round trips and sync times.
//!
//! A new leader waits for the terms in the replicated state. So a longer lease is declared before
//! it is used, and a shorter one after the last long one has run out (invariant 2).

use crate::{cluster::MemberContext, registration::commit};
use evergate_catalog::log;
use evergate_state::{Command, LeaseTerms, Topic};
use std::time::Duration;
use tokio::time::sleep;

/// The minimum interval between two checks of the measurements.
const DWELL: Duration = Duration::from_secs(1);

/// Further measurements that must agree before a lease grows. A host that is busy for a moment must
/// not slow the next takeover.
const CONFIRMATIONS: usize = 5;

/// Checks the measurements after commits, until the log fails.
pub(in crate::cluster) async fn follow_measurements(context: MemberContext) -> anyhow::Result<()> {
    let timing = context.coordinator.timing;
    let leases = &context.coordinator.leases;
    let mut current = timing.grant;
    let mut applied = context.replica.follow(Topic::Entries);
    loop {
        sleep(DWELL).await;
        let mut wanted = suitable(&context);
        for _ in 0..CONFIRMATIONS {
            if wanted > current {
                sleep(DWELL).await;
                wanted = wanted.min(suitable(&context));
            }
        }
        if wanted > current {
            declare(&context, wanted).await?;
            leases.holder().set_duration(wanted);
        } else if (wanted - timing.grant) * 2 < current - timing.grant {
            leases.holder().set_duration(wanted);
            sleep(current).await;
            declare(&context, wanted).await?;
        } else {
            applied.changed().await?;
            continue;
        }
        current = wanted;
        let millis = wanted.as_millis();
        log!(
            LeaseAdapted,
            "leases now last {millis} ms, to suit round trips and disks"
        );
    }
}

fn suitable(context: &MemberContext) -> Duration {
    let coordinator = &context.coordinator;
    let policy = context.gateways.parts.policy.load();
    let holds_over = policy
        .gateways
        .iter()
        .all(|g| coordinator.watches_for_successor(g));
    let measured = coordinator.cluster.measured();
    coordinator
        .timing
        .suitable_grant(measured.round_trip, measured.usual_write, holds_over)
}

async fn declare(context: &MemberContext, grant: Duration) -> anyhow::Result<()> {
    let me = &context.coordinator.me;
    let configured = context.coordinator.timing.terms();
    let declaration = Command::DeclareLeaseTerms {
        member: me.member.clone(),
        incarnation: me.incarnation,
        terms: LeaseTerms {
            grant,
            ..configured
        },
    };
    commit(&context.replica, declaration).await.map(drop)
}
