//! Streams of packets to another member, which leave a path that has failed.

use super::{
    client::{MemberClients, Purpose, payloads, within},
    error::MemberCallError,
};
use crate::raft::types::RaftNode;
use bytes::Bytes;
use evergate_ownership::paths::split;
use evergate_tasks::Task;
use futures::{FutureExt, StreamExt, future::BoxFuture};
use std::{future::pending, sync::Arc, time::Duration};
use tokio::{
    sync::{Notify, mpsc},
    time::{sleep, timeout},
};

evergate_catalog::limits! {
    /// Time beyond two round trips after which relayed packets leave a silent path for another. TCP
    /// would need more than a second to notice.
    const PATH_SILENCE: Duration = Duration::from_millis(250);
}

/// The pause between two checks of a path while packets are relayed.
const CHECK_PAUSE: Duration = Duration::from_millis(100);

/// The time that the last packets on an abandoned path have to arrive. The path may only be slow.
const LAST_PACKETS: Duration = Duration::from_secs(3);

impl MemberClients {
    /// Streams a gateway's packets, in order. Returns once the member is ready for them. The
    /// returned future completes when the member stops accepting, or another path is to be used.
    pub(crate) async fn relay(
        &self,
        node: &RaftNode,
        first: Bytes,
        packets: mpsc::Receiver<Bytes>,
        deadline: Duration,
    ) -> Result<BoxFuture<'static, ()>, MemberCallError> {
        let (name, address) = self.choose(node);
        let sent = Arc::new(Notify::new());
        let on_send = Arc::clone(&sent);
        let payloads = payloads(first, packets).inspect(move |_| on_send.notify_one());
        let mut client = self.client((name, address), Purpose::Relay);
        let mut answers = within(deadline, client.relay(payloads)).await?.into_inner();
        // Any message or error ends the relay.
        let mut end = async move { drop(answers.message().await) }.boxed();
        let clients = self.clone();
        let node = node.clone();
        let address = address.to_owned();
        Ok(Box::pin(async move {
            tokio::select! {
                biased;
                () = &mut end => return,
                () = clients.path_failure(&node, &address, &sent) => {}
            }
            Task::contained("relay-end").spawn(timeout(LAST_PACKETS, end));
        }))
    }

    /// Resolves when a path on which packets are `sent` is silent, and the member has a better one.
    /// Between two followers, nothing else would show that soon.
    async fn path_failure(&self, node: &RaftNode, address: &str, sent: &Notify) {
        if split(&node.address).nth(1).is_none() {
            return pending().await;
        }
        loop {
            sent.notified().await;
            let round_trip = self.lease_heartbeats().measurements().read().round_trip;
            let answers = timeout(
                PATH_SILENCE + round_trip * 2,
                self.answers_on(node, address),
            );
            if answers.await != Ok(true) && self.choose(node).1 != address {
                return;
            }
            sleep(CHECK_PAUSE).await;
        }
    }
}
