//! Sends a queue to its destination, over a stream that is opened when there are packets.

use super::{
    Destination, Stage,
    wire::{self, RelayHeader},
};
use crate::{cluster::MemberContext, error::CoordinationError};
use bytes::Bytes;
use evergate_catalog::log;
use evergate_dataplane::Hold;
use evergate_state::Topic;
use evergate_tasks::Task;
use futures::{
    FutureExt,
    future::{BoxFuture, pending},
};
use std::{sync::Arc, time::Duration};
use tokio::{
    sync::mpsc,
    time::{Instant, sleep, timeout},
};
use tokio_util::{sync::CancellationToken, task::AbortOnDropHandle};

evergate_catalog::limits! {
    /// Timeout for a member's acceptance of relayed packets. Then the attempt is repeated.
    const OPEN_TIMEOUT: Duration = Duration::from_millis(500);
    /// Approximate size of a relay message, in bytes. The size is small enough not to delay other
    /// messages for long.
    const PORTION: usize = 64 << 10;
    /// Queued relay messages. Further packets stay in the gateway's bounded queue.
    const PORTIONS: usize = 4;
    /// Time that packets wait for a gateway to have an owner that can be reached. A takeover is
    /// faster, and older packets have been retransmitted.
    const MAX_WAIT: Duration = Duration::from_secs(3);
    /// Timeout for the last relayed packets. Shutdown must finish.
    const FLUSH_TIMEOUT: Duration = Duration::from_millis(500);
}

/// The pause after a failed attempt to open a stream.
const OPEN_AGAIN: Duration = Duration::from_millis(50);

/// Time after which packets for an unreachable owner go through the leader. The owner of a lease
/// can reach the leader, and a dead owner has usually been replaced by then.
const DETOUR_AFTER: Duration = Duration::from_millis(400);

/// The pause between attempts to end such a detour.
const DIRECT_AGAIN: Duration = Duration::from_secs(1);

/// The member that a queue's packets go to at the moment.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Receiver {
    Other(String, RelayHeader),
    /// This process, which takes the packets when it serves the gateway.
    Own,
    Nobody,
}

struct Stream {
    to: Receiver,
    messages: mpsc::Sender<Bytes>,
    /// Completes when the receiver has taken all messages, or takes no more.
    end: BoxFuture<'static, ()>,
    /// Set if the stream leads to the leader instead: the attempts to reach the receiver itself.
    direct: Option<AbortOnDropHandle<Self>>,
}

impl Stream {
    /// Waits until the receiver has all messages.
    async fn close(self) {
        drop((self.messages, self.direct));
        self.end.await;
    }
}

struct Sender {
    context: MemberContext,
    destination: Destination,
    queue: Arc<Hold>,
    stream: Option<Stream>,
    /// The start of the attempts that have failed, and the reason of the last failure.
    failure: Option<(Instant, String)>,
    has_problem: bool,
}

/// Sends until `over` is cancelled, and then sends what is left.
pub(super) async fn run(
    context: MemberContext,
    destination: Destination,
    queue: Arc<Hold>,
    over: CancellationToken,
) {
    let mut sender = Sender {
        context,
        destination,
        queue,
        stream: None,
        failure: None,
        has_problem: false,
    };
    let sending = async {
        loop {
            sender.wait_for_packets().await;
            sender.send_or_discard().await;
        }
    };
    over.run_until_cancelled(sending).await;
    let _ = timeout(FLUSH_TIMEOUT, sender.flush()).await;
}

impl Sender {
    /// Returns the receiver, and the moves of SAs that it must know.
    fn receiver(context: &MemberContext, destination: &Destination) -> (Receiver, u64) {
        let gateway = match destination {
            Destination::Owner(gateway) => *gateway,
            Destination::Member(name) => {
                return (Receiver::Other(name.clone(), RelayHeader::REPLIES), 0);
            }
        };
        context.replica.read(|state| {
            let epoch = state.epoch(gateway);
            let me = &context.coordinator.me;
            let owner = state.gateway(gateway).and_then(|g| g.owner.as_ref());
            let receiver = match owner.filter(|owner| state.is_current(owner)) {
                Some(owner) if owner == me => Receiver::Own,
                Some(owner) => {
                    Receiver::Other(owner.member.clone(), RelayHeader { gateway, epoch })
                }
                None => Receiver::Nobody,
            };
            (receiver, state.moves())
        })
    }

    /// Resolves once the receiver is another one.
    async fn replaced(context: &MemberContext, destination: &Destination, receiver: &Receiver) {
        let mut applied = context.replica.follow(Topic::Cluster);
        while Self::receiver(context, destination).0 == *receiver {
            if applied.changed().await.is_err() {
                pending::<()>().await;
            }
        }
    }

    async fn wait_for_packets(&mut self) {
        loop {
            let ended = async {
                match &mut self.stream {
                    Some(stream) => (&mut stream.end).await,
                    None => pending().await,
                }
            };
            tokio::select! {
                biased;
                () = ended => self.stream = None,
                () = self.queue.filled() => return,
                // Packets that no longer come are no problem. Invariant 16 bounds this wait.
                () = sleep(MAX_WAIT * 5), if self.has_problem => self.set_problem(None),
            }
        }
    }

    /// Sends one message, unless the receiver changes first. If the same receiver takes none for
    /// too long, discards the queued packets.
    async fn send_or_discard(&mut self) {
        let context = self.context.clone();
        let destination = self.destination.clone();
        let (receiver, _) = Self::receiver(&context, &destination);
        if let Some(former) = self.stream.take_if(|stream| stream.to != receiver) {
            // Dropping the stream would discard the messages that are on their way.
            Task::contained("relay-end").spawn(timeout(MAX_WAIT, former.close()));
        }
        let sending = async {
            tokio::select! {
                biased;
                () = self.send_to(&receiver) => {}
                () = Self::replaced(&context, &destination, &receiver) => {}
            }
        };
        let is_late = timeout(MAX_WAIT, sending).await.is_err();
        let why = self.failure.take().map(|(_, why)| why);
        if !is_late || Self::receiver(&context, &destination).0 != receiver {
            return;
        }
        let why = match receiver {
            Receiver::Own => return self.discard_late(),
            Receiver::Nobody => "the gateway has no owner".to_owned(),
            Receiver::Other(name, _) => {
                format!("{name}: {}", why.as_deref().unwrap_or("no response"))
            }
        };
        self.queue.note_lost(self.queue.take(usize::MAX).len());
        self.stream = None;
        self.set_problem(Some(why));
    }

    /// Discards packets that were queued just after this process began to serve their gateway.
    fn discard_late(&self) {
        if let Destination::Owner(gateway) = self.destination {
            self.context.gateways.relays.with(gateway, |_, stage| {
                if *stage == Stage::Served {
                    self.queue.note_lost(self.queue.take(usize::MAX).len());
                }
            });
        }
    }

    /// Sends one message if the receiver is still the same when there is room for it. Cancel-safe:
    /// packets leave the queue only then.
    async fn send_to(&mut self, receiver: &Receiver) {
        let Receiver::Other(member, header) = receiver else {
            return pending().await;
        };
        let room = loop {
            if let Some(stream) = self.stream_to(member, *header).await {
                tokio::select! {
                    biased;
                    () = &mut stream.end => {}
                    room = stream.messages.clone().reserve_owned() => if let Ok(room) = room {
                        break room;
                    },
                }
            }
            self.stream = None;
            sleep(OPEN_AGAIN).await;
        };
        // Packets that are queued later may be meant for a later owner.
        let count = self.queue.count();
        let (current, moves) = Self::receiver(&self.context, &self.destination);
        if current != *receiver || count == 0 {
            return;
        }
        let packets = self.queue.take_some(count, PORTION);
        let Ok(message) = wire::write(moves, &packets) else {
            return self.queue.note_lost(packets.len());
        };
        room.send(message);
        let mut status = self.context.gateways.relays.status.lock();
        status.counts.sent.add(&packets);
        *status.sent_to.entry(self.destination.clone()).or_default() += packets.len();
        drop(status);
        if self.has_problem {
            self.set_problem(None);
        }
    }

    /// Returns the stream for a receiver, or makes one attempt to open it.
    async fn stream_to(&mut self, member: &str, header: RelayHeader) -> Option<&mut Stream> {
        let direct = self
            .stream
            .as_mut()
            .and_then(|stream| stream.direct.as_mut());
        if let Some(Ok(direct)) = direct
            .filter(|d| d.is_finished())
            .and_then(|d| d.now_or_never())
            && let Some(detour) = self.stream.replace(direct)
        {
            Task::contained("relay-end").spawn(timeout(MAX_WAIT, detour.close()));
        }
        if self.stream.is_none() {
            let began = self
                .failure
                .as_ref()
                .map_or_else(Instant::now, |(at, _)| *at);
            match open(&self.context, member, header).await {
                Ok(stream) => self.stream = Some(stream),
                Err(error) => self.failure = Some((began, error.to_string())),
            }
            if self.stream.is_none() && began.elapsed() >= DETOUR_AFTER {
                self.stream = open_detour(&self.context, member, header).await;
            }
        }
        self.stream.as_mut()
    }

    /// Records why packets are lost, and logs the first loss.
    fn set_problem(&mut self, why: Option<String>) {
        let gateways = &self.context.gateways;
        let is_news = !std::mem::replace(&mut self.has_problem, why.is_some());
        let Some(why) = why else {
            let problems = &mut gateways.relays.status.lock().problems;
            return drop(problems.remove(&self.destination));
        };
        let text = match &self.destination {
            Destination::Owner(id) => {
                let name = gateways.parts.gateway_name(*id);
                format!("packets for gateway {name} cannot be relayed: {why}")
            }
            Destination::Member(_) => format!("packets for peers cannot be sent through {why}"),
        };
        if is_news {
            log!(RelayFailed, "{text}");
        }
        let problems = &mut gateways.relays.status.lock().problems;
        problems.insert(self.destination.clone(), text);
    }

    /// Sends the queued packets, and waits until the receiver has them.
    async fn flush(mut self) {
        let (receiver, _) = Self::receiver(&self.context, &self.destination);
        while self.queue.count() > 0 && matches!(receiver, Receiver::Other(..)) {
            self.send_or_discard().await;
        }
        if let Some(stream) = self.stream {
            stream.close().await;
        }
    }
}

async fn open(
    context: &MemberContext,
    member: &str,
    header: RelayHeader,
) -> Result<Stream, CoordinationError> {
    let (messages, receiver) = mpsc::channel(PORTIONS);
    let cluster = &context.coordinator.cluster;
    let opened = cluster.relay(member, header.write()?, receiver, OPEN_TIMEOUT);
    Ok(Stream {
        end: opened.await?,
        to: Receiver::Other(member.to_owned(), header),
        messages,
        direct: None,
    })
}

/// Opens a stream to the leader, which passes the packets to an owner that this member cannot
/// reach. A member that no longer leads knows of a later leader only, so the packets cannot loop.
async fn open_detour(context: &MemberContext, owner: &str, header: RelayHeader) -> Option<Stream> {
    let leader = context.coordinator.cluster.leader().borrow().clone()?.name;
    if leader == owner || header == RelayHeader::REPLIES {
        return None;
    }
    let stream = open(context, &leader, header).await.ok()?;
    let to = Receiver::Other(owner.to_owned(), header);
    let context = context.clone();
    let owner = owner.to_owned();
    let direct = Task::contained("relay-connection").spawn(async move {
        loop {
            sleep(DIRECT_AGAIN).await;
            if let Ok(stream) = open(&context, &owner, header).await {
                return stream;
            }
        }
    });
    Some(Stream {
        to,
        direct: Some(AbortOnDropHandle::new(direct)),
        ..stream
    })
}
