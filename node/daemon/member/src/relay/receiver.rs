//! Takes the packets that other members relay to this process.

use super::{
    Stage,
    wire::{self, RelayHeader},
};
use crate::{cluster::MemberContext, error::CoordinationError, gateways::Gateways};
use bytes::Bytes;
use evergate_catalog::log;
use evergate_dataplane::{Directory, HeldPacket, PlaneEvent};
use evergate_model::GatewayId;
use futures::{FutureExt, StreamExt, stream::BoxStream};
use std::{
    sync::{Arc, Weak},
    time::Duration,
};
use tokio::time::timeout;

evergate_catalog::limits! {
    /// Time that relayed packets wait for the receiver to know what their sender knows of their
    /// owner. The receiver may apply the log slightly later than others.
    const CATCH_UP: Duration = Duration::from_secs(2);
    /// Time that relayed packets wait for a busy data plane. Then they are fed all the same.
    const ADMISSION: Duration = Duration::from_millis(100);
}

/// Installs the handler for packets that are relayed to this process.
pub(super) fn answer(context: &MemberContext) {
    // The cluster outlives the member, so this handler must not keep the member alive.
    let gateways = Arc::downgrade(&context.gateways);
    let handler = move |from: String, header: Bytes, messages| {
        let header = RelayHeader::read(&header)?;
        gateways.upgrade().ok_or(CoordinationError::Stopping)?;
        Ok(receive(gateways.clone(), from, header, messages).boxed())
    };
    context.coordinator.cluster.on_relay(Arc::new(handler));
}

async fn receive(
    gateways: Weak<Gateways>,
    from: String,
    header: RelayHeader,
    mut messages: BoxStream<'static, Bytes>,
) {
    // The moves that this process is known to have followed, once it has the header's epoch.
    let mut known = None;
    while let Some((message, gateways)) = messages.next().await.zip(gateways.upgrade()) {
        let (moves, packets) = match wire::read(&message) {
            Ok(read) => read,
            Err(e) => {
                return log!(
                    RelayFailed,
                    "cannot decode packets relayed by {from:?}: {e}"
                );
            }
        };
        let relays = &gateways.relays;
        let plane = &gateways.parts.plane;
        relays.status.lock().counts.received.add(&packets);
        if header == RelayHeader::REPLIES {
            for packet in &packets {
                if let HeldPacket::Reply(datagram) = packet {
                    plane.send_reply(datagram);
                }
            }
            continue;
        }
        if known.is_none_or(|known| known < moves) {
            if timeout(CATCH_UP, catch_up(&gateways, header, moves)).await != Ok(true) {
                return plane.lost_in_handover(packets.len());
            }
            known = Some(moves);
        }
        deliver(&gateways, &from, header.gateway, packets).await;
    }
}

/// Waits until this process knows of an epoch and of these moves. Returns false if it has stopped.
async fn catch_up(gateways: &Gateways, header: RelayHeader, moves: u64) -> bool {
    let RelayHeader { gateway, epoch } = header;
    let mut followed = gateways.relays.followed();
    loop {
        let has_moves = *followed.borrow_and_update() >= moves;
        if has_moves && gateways.parts.log.read(|s| s.epoch(gateway)) >= epoch.max(1) {
            return true;
        }
        if followed.changed().await.is_err() {
            return false;
        }
    }
}

/// Feeds packets to the data plane if their gateway is served here, and queues them otherwise.
async fn deliver(gateways: &Gateways, from: &str, id: GatewayId, mut packets: Vec<HeldPacket>) {
    let relays = &gateways.relays;
    let plane = &gateways.parts.plane;
    packets.retain(|packet| match packet {
        HeldPacket::Event(event) => {
            match &**event {
                PlaneEvent::TooBig { local, message } if relays.stage(id) == Stage::Served => {
                    plane.report_too_big(*local, message);
                }
                other => _ = gateways.acquire(other),
            }
            false
        }
        other => !matches!(other, HeldPacket::Reply(_)),
    });
    if let Some(directory) = plane.directory() {
        note_arrivals(gateways, directory, (from, id), &mut packets);
        if relays.stage(id) == Stage::Served {
            let bytes = packets.iter().map(HeldPacket::size).sum();
            let _ = timeout(ADMISSION, directory.admit(bytes)).await;
        }
    }
    relays.with(id, |queue, stage| match stage {
        Stage::Served => plane.feed(packets),
        Stage::Held | Stage::Elsewhere => packets.into_iter().for_each(|p| queue.packets.push(p)),
    });
}

/// Tags datagrams with the member that they came through. For a shared gateway, also learns the
/// flows that only that member can answer.
fn note_arrivals(
    gateways: &Gateways,
    directory: &Directory,
    (from, id): (&str, GatewayId),
    packets: &mut [HeldPacket],
) {
    let policy = gateways.parts.policy.load();
    let is_shared = policy.is_shared(id);
    let via = directory.via(from);
    let is_forwarded = policy.is_forwarded(id);
    let mut last = None;
    let mut replies = None;
    for packet in packets {
        let HeldPacket::Outer(datagram) = packet else {
            continue;
        };
        datagram.via = via;
        if let Some(ends) = datagram.ends()
            && is_shared
            && (is_forwarded || ends.transport.is_tcp())
            && last.replace(ends) != Some(ends)
        {
            let queue = replies.get_or_insert_with(|| gateways.relays.reply_queue(from));
            directory.returns.learn(ends, via, queue);
        }
    }
}
