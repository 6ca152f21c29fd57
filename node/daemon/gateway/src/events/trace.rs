//! Spans for distributed traces, and the trace of a handshake.
//!
//! A trace is a root span with one child for each phase. The spans of a trace are created on
//! several threads, or by several members, and share only a key: the exporter derives the IDs of
//! the trace and of its root from the field [`KEY`]. No context has to travel in a message or in
//! the replicated state. The spans are never entered, so they do not show in log lines.

use crate::admission::truncation::TruncatedText;
use evergate_ike::{
    record::{Phase, Record, Role},
    sa::{Effect, IkeEvent, Question},
};
use evergate_limiter::RateLimit;
use evergate_model::SaId;
use std::{
    net::SocketAddr,
    sync::OnceLock,
    time::{Instant, SystemTime, UNIX_EPOCH},
};
use tracing::{Span, field, info_span};

/// The target of all spans that belong to traces.
pub const TARGET: &str = evergate_catalog::TRACE_TARGET;

/// The field that names the trace of a span.
pub const KEY: &str = "trace.key";

/// The field that marks the root of a trace.
pub const ROOT: &str = "trace.root";

/// The field with the start of a span that began before it was created, from [`unix_nanos`].
pub const BEGAN_AT: &str = "trace.began_at";

/// The field with the end of a span that ended before it was dropped, from [`unix_nanos`].
pub const ENDED_AT: &str = "trace.ended_at";

evergate_catalog::limits! {
    /// Spans of a handshake. An unauthenticated peer can send any number of messages.
    const MAX_PHASES: u8 = 64;
}

/// A past moment in nanoseconds of Unix time, as the value of [`BEGAN_AT`] or [`ENDED_AT`].
///
/// A thread can lose its CPU between the readings of two clocks, which would shift a phase past the
/// next one. The closest of three pairs of readings is therefore used.
pub fn unix_nanos(moment: Instant) -> i64 {
    let read = |_| {
        let before = Instant::now();
        let wall = SystemTime::now();
        (before.elapsed(), wall - before.duration_since(moment))
    };
    let closest = (0..3).map(read).min();
    let since = closest.and_then(|(_, wall)| wall.duration_since(UNIX_EPOCH).ok());
    i64::try_from(since.unwrap_or_default().as_nanos()).unwrap_or(i64::MAX)
}

/// Decides which handshakes are traced: none, until a rate is set.
#[derive(Debug, Default)]
pub struct HandshakeSampler(OnceLock<RateLimit>);

impl HandshakeSampler {
    /// Traces the first handshakes of each second from now on: all handshakes on a quiet gateway,
    /// and at most this number during a login storm or a flood. Only the first call has an effect.
    pub fn enable(&self, per_second: u32) {
        self.0.get_or_init(|| RateLimit::per_second(per_second));
    }

    /// Begins the trace of a handshake whose first message arrived, or was created, at `began`.
    pub(crate) fn begin(
        &self,
        (sa, role): (SaId, Role),
        peer: SocketAddr,
        began: Instant,
    ) -> HandshakeTrace {
        let Some(_) = self.0.get().and_then(|limit| limit.pass(began)) else {
            return HandshakeTrace::default();
        };
        let key = format!("ike/{sa}");
        let began_at = unix_nanos(began);
        let root = info_span!(
            target: TARGET,
            parent: None,
            "handshake",
            { KEY } = key.as_str(),
            { ROOT } = true,
            { BEGAN_AT } = began_at,
            otel.kind = if role == Role::Initiator { "client" } else { "server" },
            otel.status_description = field::Empty,
            sa = %sa,
            outcome = field::Empty,
            connection = field::Empty,
            %peer,
            remote_id = field::Empty,
        );
        let first = if role == Role::Initiator {
            "process"
        } else {
            "receive"
        };
        HandshakeTrace(Some(Box::new(Spans {
            phase: phase_span(&key, first, Some(began_at)),
            root,
            key,
            phases: 1,
            has_failed: false,
            outcome: "abandoned",
            connection: String::new(),
        })))
    }
}

fn phase_span(key: &str, name: &'static str, began_at: Option<i64>) -> Span {
    info_span!(
        target: TARGET,
        parent: None,
        "phase",
        otel.name = name,
        { KEY } = key,
        { BEGAN_AT } = began_at,
    )
}

/// The trace of one handshake, or nothing if it is not sampled. Its phases follow each other
/// without gaps, and it ends when it is dropped.
#[derive(Debug, Default)]
pub(crate) struct HandshakeTrace(Option<Box<Spans>>);

#[derive(Debug)]
struct Spans {
    /// The current phase. Declared before the root, so that it ends first.
    phase: Span,
    root: Span,
    key: String,
    phases: u8,
    has_failed: bool,
    outcome: &'static str,
    /// The connection so far, which is a guess until the peer has authenticated.
    connection: String,
}

impl Drop for Spans {
    fn drop(&mut self) {
        self.root.record("outcome", self.outcome);
        self.root.record("connection", self.connection.as_str());
    }
}

impl HandshakeTrace {
    /// Ends the current phase and begins the next.
    pub(crate) fn phase(&mut self, name: &'static str) {
        if let Some(spans) = self.0.as_mut().filter(|spans| spans.phases < MAX_PHASES) {
            spans.phases += 1;
            spans.phase = Span::none();
            spans.phase = phase_span(&spans.key, name, None);
        }
    }

    /// Notes that the effects of a step are about to be performed. Returns the phase that follows
    /// them, if the handshake is traced.
    pub(crate) fn performing(&mut self, effects: &[Effect]) -> Option<&'static str> {
        let spans = self.0.as_mut()?;
        let mut next = "wait_for_peer";
        let mut sends = false;
        for effect in effects {
            match effect {
                Effect::Ask(question) => next = phase_of(question),
                Effect::Send { .. } => sends = true,
                // Later failures are consequences of the first.
                Effect::Report(IkeEvent::Failed { what }) if !spans.has_failed => {
                    spans.has_failed = true;
                    let what = field::display(TruncatedText(what));
                    spans.root.record("otel.status_description", what);
                }
                _ => {}
            }
        }
        if sends {
            self.phase("send");
        }
        Some(next)
    }

    /// Goes on to the phase that [`Self::performing`] returned, or ends the trace if the handshake
    /// is over.
    pub(crate) fn performed(&mut self, next: &'static str, record: &Record) {
        let outcome = match record.phase {
            Phase::Established(_) => "established",
            Phase::Closed(_) => "failed",
            _ => {
                if let Some(spans) = &mut self.0 {
                    spans.connection.clone_from(&record.connection);
                }
                return self.phase(next);
            }
        };
        let Some(mut spans) = self.0.take() else {
            return;
        };
        spans.outcome = outcome;
        spans.connection.clone_from(&record.connection);
        if let Some((_, remote)) = record.identities() {
            spans
                .root
                .record("remote_id", field::display(TruncatedText(remote)));
        }
    }
}

/// The phase in which a question is answered.
fn phase_of(question: &Question) -> &'static str {
    match question {
        Question::Addresses { .. } => "lease_address",
        Question::KeyExchange { .. } => "key_exchange",
        Question::Verify(_) | Question::Revalidate(_) => "verify",
        Question::Eap(_) => "eap",
        Question::Sign { .. } => "sign",
        Question::Exists(_)
        | Question::Replacement(_)
        | Question::Place(_)
        | Question::Recognize { .. }
        | Question::Locate { .. } => "look_up",
    }
}
