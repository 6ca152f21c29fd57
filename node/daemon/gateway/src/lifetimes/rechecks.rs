//! Asks at intervals whether the credentials of established SAs still hold, since no issuer and no
//! zone announces their end (invariant 20).

use super::reauthorization::{PIECE, end};
use crate::service::GatewayService;
use evergate_ike::{
    record::Record,
    sa::{Loss, Withdrawal},
};
use evergate_state::State;
use futures::{StreamExt, stream};
use std::{sync::Arc, time::Duration};
use tokio::{task::yield_now, time::sleep};

evergate_catalog::limits! {
    /// Pause between two rounds of questions about the credentials of established SAs. Most are
    /// answered from a cache.
    const RECHECK_PERIOD: Duration = Duration::from_secs(600);

    /// Such questions that a gateway has under way. They must not crowd out those of logins.
    const MAX_RECHECKS: usize = 4;
}

/// Never returns.
pub(super) async fn run(service: &GatewayService) {
    let mut reloads = service.parts.authenticator.reloads();
    // The first round waits for the takeover to settle, but not so long that a gateway which moves
    // often is never checked.
    let mut pause = RECHECK_PERIOD / 10;
    loop {
        tokio::select! {
            biased;
            Ok(()) = reloads.changed() => {}
            () = sleep(pause) => {}
        }
        round(service).await;
        pause = RECHECK_PERIOD;
    }
}

async fn round(service: &GatewayService) {
    let mut after = None;
    loop {
        let read = |state: &State| state.sas_after(after).take(PIECE).cloned().collect();
        let mut piece: Vec<Arc<Record>> = service.parts.log.read(read);
        let Some(last) = piece.last() else {
            return;
        };
        after = Some(last.id);
        piece.retain(|record| record.gateway == service.gateway && record.identities().is_some());
        stream::iter(piece)
            .for_each_concurrent(MAX_RECHECKS, |record| recheck(service, record))
            .await;
        yield_now().await;
    }
}

async fn recheck(service: &GatewayService, record: Arc<Record>) {
    let parts = &service.parts;
    let (policy, now) = (parts.policy.load_full(), parts.local.clock.calendar());
    let asked = parts
        .authenticator
        .recheck(policy, now, Arc::clone(&record));
    if let Err(error) = asked.await {
        let loss = Loss {
            child: None,
            reason: Withdrawal::Certificate(error),
        };
        // An SA that was rekeyed meanwhile is found in the next round.
        end(service, &record, &loss).await;
    }
}
