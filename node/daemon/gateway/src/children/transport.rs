//! Passes the transport of a record's SAs to the data plane.

use evergate_dataplane::{DataPlane, Encapsulation};
use evergate_ike::record::{Path, Phase, Record};
use evergate_model::{TcpEnd, Transport};

/// Returns the encapsulation of an SA's ESP packets.
pub(crate) fn encapsulation(path: &Path) -> Encapsulation {
    match path.transport {
        Transport::Tcp(end) => Encapsulation::Tcp(end),
        Transport::Udp if path.encapsulated() => Encapsulation::Udp,
        Transport::Udp => Encapsulation::None,
    }
}

/// Claims the TCP connection named in an IKE SA's record, or releases its claim. A half-open SA
/// claims nothing, so an unauthenticated peer cannot pin a connection.
pub(crate) fn claim(plane: &dyn DataPlane, record: &Record) {
    let Path { local, remote, .. } = record.path;
    match (record.path.transport, &record.phase) {
        (_, Phase::Closed(_)) | (Transport::Udp, _) => plane.release_claim(record.id.0),
        (Transport::Tcp(TcpEnd::Responder), Phase::HalfOpen(_)) => {}
        (Transport::Tcp(end), _) => plane.claim(record.id.0, local, remote, end),
    }
}
