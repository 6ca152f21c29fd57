//! Routes IKE messages within a gateway service.

use crate::{
    admission::counters::IkeDrop,
    responder::{IncomingInit, InitResponder},
    service::{GatewayService, mailbox::WorkerMessage},
};
use evergate_ike::{
    sa::{Failure, reported_spi},
    wire::{ExchangeType, Header},
};
use evergate_model::{Endpoints, SaId};
use std::{sync::Arc, time::Instant};
use tokio::sync::mpsc::error::TrySendError;

/// The major version of IKE that we speak.
const VERSION: u8 = 2;

/// The destination of an IKE message.
#[derive(Debug, PartialEq, Eq)]
enum IkeDestination {
    /// An IKE_SA_INIT request from a peer without an SA.
    Init(Header),
    /// The SA with this local SPI.
    Sa(SaId),
    /// An unprotected INVALID_SPI for this outbound ESP SPI.
    InvalidSpi(u32),
    /// A request of another major version.
    OtherVersion {
        /// Whether the message is the first of an IKEv1 exchange, rather than junk.
        begins_ikev1: bool,
    },
    /// The message is dropped.
    Drop(IkeDrop, &'static str),
}

impl IkeDestination {
    fn of(bytes: &[u8]) -> Self {
        let Ok((version, header)) = Header::parse_any_version(bytes) else {
            return Self::Drop(IkeDrop::Malformed, "shorter than an IKE header");
        };
        if version != VERSION {
            return if header.is_response {
                Self::Drop(IkeDrop::Version, "a response of another major version")
            } else {
                let begins_ikev1 = version == 1 && header.responder_spi == 0;
                Self::OtherVersion { begins_ikev1 }
            };
        }
        if header.exchange == ExchangeType::INFORMATIONAL
            && let Some(spi) = reported_spi(bytes)
        {
            return Self::InvalidSpi(spi);
        }
        if header.initiator_spi == 0 {
            return Self::Drop(IkeDrop::Malformed, "the initiator's SPI is zero");
        }
        let first = header.exchange.is_first() && !header.is_response && header.from_initiator;
        if first {
            return match (header.responder_spi, header.message_id) {
                (0, 0) => Self::Init(header),
                _ => Self::Drop(
                    IkeDrop::Malformed,
                    "an IKE_SA_INIT request with a responder's SPI or a Message ID",
                ),
            };
        }
        // The I flag says that the sender is the original initiator: then the responder's SPI is
        // ours (RFC 7296 §3.1).
        let ours = if header.from_initiator {
            header.responder_spi
        } else {
            header.initiator_spi
        };
        if ours == 0 {
            return Self::Drop(IkeDrop::Malformed, "our SPI is zero");
        }
        Self::Sa(SaId(ours))
    }
}

/// What the header of an IKE message says about the gateway that must take it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IkeSubject {
    /// The gateway of the SA with this local SPI.
    Sa(SaId),
    /// Any gateway at the address. The number is the same for a retransmission.
    NoSa(u64),
    /// None: the message is malformed, or of another version.
    Invalid,
}

/// Classifies an IKE message by its header.
pub fn subject(bytes: &[u8]) -> IkeSubject {
    match IkeDestination::of(bytes) {
        IkeDestination::Sa(sa) => IkeSubject::Sa(sa),
        IkeDestination::Init(header) => IkeSubject::NoSa(header.initiator_spi),
        IkeDestination::InvalidSpi(spi) => IkeSubject::NoSa(spi.into()),
        IkeDestination::OtherVersion { .. } | IkeDestination::Drop(..) => IkeSubject::Invalid,
    }
}

/// Delivers an IKE message to its SA's worker, or an IKE_SA_INIT request to `init_responder`. Never
/// blocks: if a queue is full, the message is dropped and counted.
pub fn route(
    service: &Arc<GatewayService>,
    init_responder: &InitResponder,
    ends: Endpoints,
    bytes: Vec<u8>,
) {
    let Endpoints { local, remote, .. } = ends;
    let admission = &service.parts.admission;
    let (sa, message) = match IkeDestination::of(&bytes) {
        IkeDestination::Init(header) => {
            let first = IncomingInit {
                service: Arc::clone(service),
                bytes,
                initiator_spi: header.initiator_spi,
                resumes: header.exchange == ExchangeType::IKE_SESSION_RESUME,
                ends,
                arrived: Instant::now(),
            };
            return queue_init(init_responder, first);
        }
        IkeDestination::Sa(sa) => (sa, WorkerMessage::Datagram { sa, bytes, ends }),
        IkeDestination::InvalidSpi(spi) => return service.invalid_spi_hint(spi, ends),
        IkeDestination::OtherVersion { begins_ikev1 } => {
            if begins_ikev1 {
                let policy = service.parts.policy.load();
                let events = &service.parts.events;
                events.init_refused(&Failure::Ikev1, &policy, ends, &admission.unauth_log_limit);
            }
            let why = "a request of another major version";
            admission.dropped(IkeDrop::Version, local, remote, &why);
            return service.answer_other_version(&bytes, ends);
        }
        IkeDestination::Drop(reason, why) => return admission.dropped(reason, local, remote, &why),
    };
    let busy = || {
        let why = "the queue of the SA's worker is full";
        admission.dropped(IkeDrop::WorkerBusy, local, remote, &why);
    };
    let Some(queue) = service.workers.of(sa) else {
        return busy();
    };
    match queue.try_send(message) {
        Ok(()) => {}
        // The worker has just exited: the gateway is being handed over.
        Err(TrySendError::Closed(message)) => service.pass_on(message),
        Err(TrySendError::Full(_)) => busy(),
    }
}

/// Queues an IKE_SA_INIT request separately, so that it cannot delay established SAs.
fn queue_init(init_responder: &InitResponder, first: IncomingInit) {
    if first.is_too_long() {
        return first.dropped(IkeDrop::BadInit, &"an IKE_SA_INIT request that is too long");
    }
    if let Some(first) = init_responder.take(first) {
        first.dropped(
            IkeDrop::UnauthenticatedBusy,
            &"too many IKE_SA_INIT requests are queued",
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use evergate_ike::wire::PayloadType;

    fn header(
        initiator_spi: u64,
        responder_spi: u64,
        from_initiator: bool,
        is_response: bool,
    ) -> Header {
        Header {
            initiator_spi,
            responder_spi,
            minor_version: 0,
            exchange: ExchangeType::INFORMATIONAL,
            from_initiator,
            is_response,
            higher_version: false,
            message_id: 0,
        }
    }

    fn way(header: Header) -> IkeDestination {
        IkeDestination::of(&header.to_bytes(PayloadType::NONE, 28))
    }

    #[test]
    fn messages_find_the_sa_by_our_spi_whichever_end_we_are() {
        assert_eq!(way(header(1, 2, true, false)), IkeDestination::Sa(SaId(2)));
        assert_eq!(way(header(1, 2, true, true)), IkeDestination::Sa(SaId(2)));
        assert_eq!(way(header(1, 2, false, false)), IkeDestination::Sa(SaId(1)));
        assert!(matches!(
            way(header(0, 2, true, false)),
            IkeDestination::Drop(IkeDrop::Malformed, _)
        ));
        assert!(matches!(
            way(header(1, 0, true, false)),
            IkeDestination::Drop(IkeDrop::Malformed, _)
        ));
    }

    #[test]
    fn first_messages_are_known_by_their_shape() {
        let init = Header {
            exchange: ExchangeType::IKE_SA_INIT,
            ..header(1, 0, true, false)
        };
        assert_eq!(way(init), IkeDestination::Init(init));
        // The response to our own IKE_SA_INIT request belongs to its SA.
        assert_eq!(
            way(Header {
                responder_spi: 7,
                is_response: true,
                from_initiator: false,
                ..init
            }),
            IkeDestination::Sa(SaId(1))
        );
        assert!(matches!(
            way(Header {
                message_id: 1,
                ..init
            }),
            IkeDestination::Drop(IkeDrop::Malformed, _)
        ));
        assert!(matches!(
            way(Header {
                responder_spi: 7,
                ..init
            }),
            IkeDestination::Drop(IkeDrop::Malformed, _)
        ));
    }

    #[test]
    fn other_versions_and_fragments_of_headers_are_told_apart() {
        let mut bytes = header(1, 2, true, false).to_bytes(PayloadType::NONE, 28);
        bytes[17] = 0x10;
        assert_eq!(
            IkeDestination::of(&bytes),
            IkeDestination::OtherVersion {
                begins_ikev1: false
            }
        );
        bytes[19] |= 0x20;
        assert!(matches!(
            IkeDestination::of(&bytes),
            IkeDestination::Drop(IkeDrop::Version, _)
        ));
        for len in 0..28 {
            assert!(
                matches!(
                    IkeDestination::of(&bytes[..len]),
                    IkeDestination::Drop(IkeDrop::Malformed, _)
                ),
                "{len}"
            );
        }
    }
}
