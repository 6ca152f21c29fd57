//! Packet captures of one SA, on request.

mod pcapng;

use crate::lookup;
use evergate_api::AdminError;
use evergate_catalog::log;
use evergate_dataplane::{Capture, CaptureFilter, PlaneError};
use evergate_gateway::wireshark;
use evergate_ike::record::{ChildRecord, Phase, Record};
use evergate_member::cluster::MemberContext;
use evergate_model::{GatewayId, SaId};
use evergate_proto::admin::{
    CaptureChunk, CaptureEnd, CaptureEndReason, CaptureRequest, capture_request::Target,
};
use evergate_tasks::Task;
use futures::{StreamExt, stream::BoxStream};
use std::{
    collections::HashSet,
    sync::Arc,
    time::{Duration, SystemTime},
};
use tokio::{
    sync::mpsc,
    time::{MissedTickBehavior, interval, sleep},
};
use tokio_stream::wrappers::ReceiverStream;

evergate_catalog::limits! {
    /// Packets of a capture. The limit is more than a person can review.
    const MAX_PACKETS: u64 = 1_000_000;
    /// Bytes of a capture. This bounds the disk space.
    const MAX_BYTES: u64 = 1 << 30;
    /// Duration of a capture, in seconds. A forgotten capture must end.
    const MAX_SECONDS: u32 = 3600;
}
/// Default duration of a capture, in seconds.
const DEFAULT_SECONDS: u32 = 60;
/// Maximum packet length.
const MAX_SNAPLEN: u32 = 65_575;
/// Approximate size of a chunk, in bytes.
const CHUNK: usize = 65_536;
/// Number of chunks queued for the reader; the rest waits in the data plane.
const CHUNKS: usize = 4;
/// Maximum number of successor IKE SAs followed in one step.
const MAX_SUCCESSORS: usize = 8;
/// Interval between checks for added or removed SAs.
const REFRESH_INTERVAL: Duration = Duration::from_millis(200);
evergate_catalog::limits! {
    /// Time for a slow reader to take the end of a capture. Then it is cut off.
    const FINAL_CHUNK_TIMEOUT: Duration = Duration::from_secs(10);
}

/// The chunks of a capture, as its reader gets them.
pub(crate) type CaptureStream = BoxStream<'static, Result<CaptureChunk, AdminError>>;

type Chunks = mpsc::Sender<Result<CaptureChunk, AdminError>>;

/// Finds the SAs that a request names. Also returns its target, and a description for the log.
fn resolve(
    node: &MemberContext,
    request: &CaptureRequest,
) -> Result<(CaptureScope, Target, String), AdminError> {
    let target = request
        .target
        .ok_or_else(|| AdminError::Invalid("no SA was specified".into()))?;
    let mut before = PreviousScope::default();
    let subject = match target {
        Target::Ike(id) => {
            before.ids.push(SaId(id));
            format!("IKE SA 0x{id:016x}")
        }
        Target::Child(spi) => format!("Child SA 0x{spi:08x}"),
    };
    let scope = find_scope(node, target, &before);
    let scope = scope.ok_or_else(|| AdminError::NotFound(format!("there is no {subject}")))?;
    Ok((scope, target, subject))
}

/// The gateway of the SA that a request names.
pub(crate) fn gateway(
    node: &MemberContext,
    request: &CaptureRequest,
) -> Result<GatewayId, AdminError> {
    resolve(node, request).map(|(scope, ..)| scope.gateway)
}

/// Starts a capture of an SA that this member serves.
///
/// # Errors
/// As `Capture` in admin.proto.
pub(crate) fn begin(
    node: &Arc<MemberContext>,
    request: &CaptureRequest,
) -> Result<CaptureStream, AdminError> {
    let (scope, target, subject) = resolve(node, request)?;
    if node.gateways.get(scope.gateway).is_none() {
        return Err(lookup::not_served(node, scope.gateway));
    }
    let bounds = CaptureLimits::of(request);
    let capture = node
        .gateways
        .parts
        .plane
        .capture(scope.subjects(), bounds.snaplen as usize);
    let capture = capture.map_err(|e| match e {
        PlaneError::Limit(_) => AdminError::Exhausted(e.to_string()),
        _ => AdminError::Refused(e.to_string()),
    })?;
    if request.keys {
        log!(
            CaptureKeys,
            subject,
            "a capture of {subject} started, including its keys"
        );
    } else {
        log!(CaptureStarted, subject, "a capture of {subject} started");
    }
    let (sender, receiver) = mpsc::channel(CHUNKS);
    let task = CaptureTask {
        node: Arc::clone(node),
        target,
        before: scope.remembered(),
        writer: pcapng::PcapngWriter::begin(bounds.snaplen),
        keys: request.keys.then(ExportedKeys::default),
        bounds,
        bytes: 0,
    };
    Task::contained("capture").spawn(async move {
        let ended = task.run(scope, capture, sender).await;
        log!(
            CaptureEnded,
            subject,
            "the capture of {subject} ended: {ended}"
        );
    });
    Ok(ReceiverStream::new(receiver).boxed())
}

/// Limits of a capture.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct CaptureLimits {
    packets: u64,
    time: Duration,
    snaplen: u32,
}

impl CaptureLimits {
    fn of(request: &CaptureRequest) -> Self {
        let seconds = match request.seconds {
            0 => DEFAULT_SECONDS,
            given => given.min(MAX_SECONDS),
        };
        Self {
            packets: match request.packets {
                0 => MAX_PACKETS,
                given => given.min(MAX_PACKETS),
            },
            time: Duration::from_secs(seconds.into()),
            snaplen: match request.snaplen {
                0 => MAX_SNAPLEN,
                given => given.min(MAX_SNAPLEN),
            },
        }
    }
}

/// The SAs that a capture currently covers.
struct CaptureScope {
    gateway: GatewayId,
    /// The IKE SA, and those that have replaced it.
    records: Vec<Arc<Record>>,
    /// Only this Child SA.
    child: Option<u32>,
}

impl CaptureScope {
    fn subjects(&self) -> CaptureFilter {
        let children = self.children().map(|c| c.spi_in).collect();
        let ike = match self.child {
            Some(_) => HashSet::new(),
            None => self.records.iter().map(|r| r.id.0).collect(),
        };
        CaptureFilter { children, ike }
    }

    fn children(&self) -> impl Iterator<Item = &ChildRecord> {
        let all = self.records.iter().flat_map(|r| r.children());
        all.filter(|c| self.child.is_none_or(|spi| spi == c.spi_in))
    }

    /// Returns the IDs that the next lookup starts from.
    fn remembered(&self) -> PreviousScope {
        let newest = self.records.len().saturating_sub(MAX_SUCCESSORS);
        PreviousScope {
            ids: self.records[newest..].iter().map(|r| r.id).collect(),
            children: self.children().map(|c| c.spi_in).collect(),
        }
    }
}

/// The SAs that a capture covered at the previous lookup.
#[derive(Default)]
struct PreviousScope {
    /// The IKE SAs, the oldest first.
    ids: Vec<SaId>,
    children: Vec<u32>,
}

/// Finds the SAs to capture, starting from the previous ones. Returns `None` if none is left.
fn find_scope(
    node: &MemberContext,
    target: Target,
    before: &PreviousScope,
) -> Option<CaptureScope> {
    node.replica.read(|state| {
        if let Target::Child(spi) = target {
            let record = state.sa(state.spi_owner(spi)?)?;
            let scope = CaptureScope {
                gateway: record.gateway,
                records: vec![Arc::clone(record)],
                child: Some(spi),
            };
            // A Child SA that is only proposed does not exist yet.
            let is_there = scope.children().next().is_some();
            return is_there.then_some(scope);
        }
        let known = before.ids.iter().filter_map(|id| state.sa(*id));
        let mut records: Vec<_> = known.cloned().collect();
        // An IKE SA names its successor until it is deleted. After that, the successor is found
        // through the Child SAs it inherited.
        let mut successors = before
            .children
            .iter()
            .filter_map(|spi| state.spi_owner(*spi));
        while records.len() < before.ids.len() + MAX_SUCCESSORS {
            let is_news = |id: &SaId| records.iter().all(|r| r.id != *id);
            let named = records.last().and_then(|newest| newest.replaced_by());
            let next = named.filter(is_news).or_else(|| successors.find(is_news));
            let Some(next) = next.and_then(|id| state.sa(id)) else {
                break;
            };
            records.push(Arc::clone(next));
        }
        let newest = records.last()?;
        let gateway = newest.gateway;
        let is_there = !matches!(newest.phase, Phase::Closed(_));
        is_there.then_some(CaptureScope {
            gateway,
            records,
            child: None,
        })
    })
}

/// SAs whose keys were already exported, by SPI.
#[derive(Default)]
struct ExportedKeys {
    ike: HashSet<SaId>,
    children: HashSet<u32>,
}

impl ExportedKeys {
    /// Returns key table lines for the SAs whose keys were not exported yet.
    fn export_new(&mut self, scope: &CaptureScope) -> CaptureChunk {
        let mut chunk = CaptureChunk::default();
        for record in &scope.records {
            if scope.child.is_none() && self.ike.insert(record.id) {
                chunk.ikev2_decryption_table += &wireshark::ike(record).unwrap_or_default();
            }
            let path = record.children_path();
            for child in record.children() {
                let wanted = scope.child.is_none_or(|spi| spi == child.spi_in);
                if wanted && self.children.insert(child.spi_in) {
                    chunk.esp_sa += &wireshark::child(child, &path).unwrap_or_default();
                }
            }
        }
        chunk
    }
}

/// A running capture.
struct CaptureTask {
    node: Arc<MemberContext>,
    target: Target,
    before: PreviousScope,
    writer: pcapng::PcapngWriter,
    keys: Option<ExportedKeys>,
    bounds: CaptureLimits,
    /// Bytes so far.
    bytes: u64,
}

impl CaptureTask {
    /// Runs the capture to completion and returns why it ended.
    async fn run(mut self, scope: CaptureScope, mut capture: Capture, out: Chunks) -> &'static str {
        let mut pending_keys = self.keys.as_mut().map(|keys| keys.export_new(&scope));
        let deadline = sleep(self.bounds.time);
        tokio::pin!(deadline);
        let mut ticks = interval(REFRESH_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let reason = loop {
            let waits = self.writer.len() > 0 || pending_keys.is_some();
            tokio::select! {
                () = &mut deadline => break CaptureEndReason::Time,
                () = out.closed() => return "the client disconnected",
                _ = ticks.tick() => match self.follow(&capture) {
                    Ok(new_keys) => pending_keys = merged(pending_keys, new_keys),
                    Err(reason) => break reason,
                },
                room = out.reserve(), if waits => match room {
                    Ok(room) => room.send(Ok(self.chunk(pending_keys.take(), None))),
                    Err(_) => return "the client disconnected",
                },
                frame = capture.next(), if self.writer.len() < CHUNK => {
                    if let Some(frame) = frame {
                        self.writer.packet(&frame);
                        self.bytes += frame.bytes.len() as u64;
                    }
                    if self.writer.count() >= self.bounds.packets || self.bytes >= MAX_BYTES {
                        break CaptureEndReason::Full;
                    }
                }
            }
        };
        let lost = capture.lost();
        drop(capture);
        self.writer.end(SystemTime::now(), lost);
        let end = CaptureEnd {
            reason: reason.into(),
            packets: self.writer.count(),
            lost,
        };
        let last = self.chunk(pending_keys, Some(end));
        match out.send_timeout(Ok(last), FINAL_CHUNK_TIMEOUT).await {
            Ok(()) => "the capture is complete",
            Err(_) => "the client stopped reading",
        }
    }

    /// Updates the capture to cover the current SAs.
    fn follow(&mut self, capture: &Capture) -> Result<Option<CaptureChunk>, CaptureEndReason> {
        let scope =
            find_scope(&self.node, self.target, &self.before).ok_or(CaptureEndReason::Gone)?;
        if self.node.gateways.get(scope.gateway).is_none() {
            return Err(CaptureEndReason::Elsewhere);
        }
        self.before = scope.remembered();
        capture.follow(scope.subjects());
        let new_keys = self.keys.as_mut().map(|keys| keys.export_new(&scope));
        Ok(new_keys.filter(|n| *n != CaptureChunk::default()))
    }

    fn chunk(
        &mut self,
        pending_keys: Option<CaptureChunk>,
        end: Option<CaptureEnd>,
    ) -> CaptureChunk {
        CaptureChunk {
            pcapng: self.writer.take(),
            end,
            ..pending_keys.unwrap_or_default()
        }
    }
}

/// Merges new key table lines into the pending ones.
fn merged(
    pending_keys: Option<CaptureChunk>,
    new_keys: Option<CaptureChunk>,
) -> Option<CaptureChunk> {
    match (pending_keys, new_keys) {
        (Some(mut pending_keys), Some(new_keys)) => {
            pending_keys.esp_sa += &new_keys.esp_sa;
            pending_keys.ikev2_decryption_table += &new_keys.ikev2_decryption_table;
            Some(pending_keys)
        }
        (pending_keys, new_keys) => pending_keys.or(new_keys),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_asked_for_is_bounded() {
        let all = CaptureLimits::of(&CaptureRequest::default());
        assert_eq!((all.packets, all.snaplen), (MAX_PACKETS, MAX_SNAPLEN));
        assert_eq!(all.time, Duration::from_secs(60));
        let greedy = CaptureLimits::of(&CaptureRequest {
            packets: u64::MAX,
            seconds: u32::MAX,
            snaplen: u32::MAX,
            ..CaptureRequest::default()
        });
        assert_eq!((greedy.packets, greedy.snaplen), (MAX_PACKETS, MAX_SNAPLEN));
        assert_eq!(greedy.time, Duration::from_secs(3600));
    }
}
