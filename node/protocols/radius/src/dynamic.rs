//! Dynamic authorization (RFC 5176): requests to end or change sessions, and their responses.

use crate::{
    attribute::{Attribute, Attributes, integer},
    packet::{Code, Packet, PacketError},
};
use evergate_model::Secret;
use std::{net::IpAddr, time::Duration};

/// The reason why a request is refused (§3.5).
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ErrorCause {
    /// All attributes are mandatory (§2.3), and one is not known.
    #[error("the request has an attribute that is not supported")]
    UnsupportedAttribute = 401,
    /// The request would match every session.
    #[error("the request names no session")]
    MissingAttribute = 402,
    /// The request is for another NAS.
    #[error("the request names another NAS")]
    NasIdentificationMismatch = 403,
    /// A value is malformed.
    #[error("an attribute is malformed")]
    InvalidRequest = 404,
    /// The request has a Service-Type (§3.2).
    #[error("the request asks for a service that is not supported")]
    UnsupportedService = 405,
    /// No session matches.
    #[error("no session matches the request")]
    SessionContextNotFound = 503,
    /// The request cannot be carried out now.
    #[error("too many requests have arrived recently")]
    ResourcesUnavailable = 506,
}

/// One attribute that identifies the NAS or a session (§3).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Criterion<'p> {
    /// NAS-Identifier.
    NasIdentifier(&'p [u8]),
    /// NAS-IP-Address or NAS-IPv6-Address.
    NasAddress(IpAddr),
    /// User-Name.
    User(&'p [u8]),
    /// Acct-Session-Id.
    SessionId(&'p [u8]),
    /// NAS-Port.
    Port(u32),
    /// NAS-Port-Id.
    PortId(&'p [u8]),
    /// Framed-IP-Address or Framed-IPv6-Address.
    FramedAddress(IpAddr),
    /// Calling-Station-Id.
    Calling(&'p [u8]),
    /// Called-Station-Id.
    Called(&'p [u8]),
}

impl Criterion<'_> {
    /// Whether the attribute identifies the NAS, and not a session.
    pub fn is_of_nas(&self) -> bool {
        matches!(self, Self::NasIdentifier(_) | Self::NasAddress(_))
    }
}

/// The changes that a CoA-Request makes. Anything it does not name stays as it is.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Changes {
    /// Session-Timeout.
    pub session_timeout: Option<Duration>,
    /// Idle-Timeout.
    pub idle_timeout: Option<Duration>,
    /// Acct-Interim-Interval.
    pub interim_interval: Option<Duration>,
    /// The values of Class.
    pub class: Vec<Vec<u8>>,
}

/// The content of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Request<'p> {
    /// The request applies to every session that meets all of these criteria. At least one
    /// criterion identifies a session rather than the NAS.
    pub criteria: Vec<Criterion<'p>>,
    /// The requested changes; `None` if it is a Disconnect-Request.
    pub changes: Option<Changes>,
}

impl<'p> Request<'p> {
    /// Interprets a Disconnect-Request or CoA-Request.
    ///
    /// # Errors
    /// The cause for its NAK.
    pub fn read(packet: &'p Packet) -> Result<Self, ErrorCause> {
        let mut request = Self {
            criteria: Vec::new(),
            changes: (packet.code() == Code::CoaRequest).then(Changes::default),
        };
        for (attribute, value) in packet.attributes().iter() {
            match criterion(attribute, value)? {
                Some(criterion) => request.criteria.push(criterion),
                None => request.note(attribute, value)?,
            }
        }
        match request.criteria.iter().all(Criterion::is_of_nas) {
            true => Err(ErrorCause::MissingAttribute),
            false => Ok(request),
        }
    }

    /// Takes an attribute that identifies nothing (§3.6).
    fn note(&mut self, attribute: Attribute, value: &[u8]) -> Result<(), ErrorCause> {
        let seconds = || number(value).map(|n| Some(Duration::from_secs(n.into())));
        match (attribute, &mut self.changes) {
            (Attribute::SESSION_TIMEOUT, Some(changes)) => changes.session_timeout = seconds()?,
            (Attribute::IDLE_TIMEOUT, Some(changes)) => changes.idle_timeout = seconds()?,
            (Attribute::ACCT_INTERIM_INTERVAL, Some(changes)) => {
                changes.interim_interval = seconds()?;
            }
            (Attribute::CLASS, Some(changes)) => changes.class.push(value.to_vec()),
            (Attribute::SERVICE_TYPE, Some(_)) => return Err(ErrorCause::UnsupportedService),
            (Attribute::EVENT_TIMESTAMP, _) => return number(value).map(drop),
            (Attribute::STATE, Some(_))
            | (Attribute::CLASS | Attribute::ACCT_TERMINATE_CAUSE, None)
            | (Attribute::MESSAGE_AUTHENTICATOR | Attribute::PROXY_STATE, _)
            | (Attribute::REPLY_MESSAGE | Attribute::NAS_PORT_TYPE, _) => {}
            _ => return Err(ErrorCause::UnsupportedAttribute),
        }
        Ok(())
    }
}

/// The ACK or NAK for a request. It returns State and Proxy-State as they came (§3.1, §3.3).
///
/// # Errors
/// If those attributes do not fit into the response.
pub fn respond(
    request: &Packet,
    result: Result<(), ErrorCause>,
    secret: &Secret,
) -> Result<Packet, PacketError> {
    let code = match (request.code(), result) {
        (Code::CoaRequest, Ok(())) => Code::CoaAck,
        (Code::CoaRequest, Err(_)) => Code::CoaNak,
        (_, Ok(())) => Code::DisconnectAck,
        (_, Err(_)) => Code::DisconnectNak,
    };
    let mut attributes = Attributes::default();
    if let Err(cause) = result {
        attributes.push_integer(Attribute::ERROR_CAUSE, cause as u32);
    }
    for (attribute, value) in request.attributes().iter() {
        if matches!(attribute, Attribute::STATE | Attribute::PROXY_STATE) {
            attributes.push(attribute, value);
        }
    }
    request.respond(code, &attributes, secret)
}

fn criterion(attribute: Attribute, value: &[u8]) -> Result<Option<Criterion<'_>>, ErrorCause> {
    Ok(Some(match attribute {
        Attribute::NAS_IDENTIFIER => Criterion::NasIdentifier(value),
        Attribute::NAS_IP_ADDRESS => Criterion::NasAddress(bytes::<4>(value)?.into()),
        Attribute::NAS_IPV6_ADDRESS => Criterion::NasAddress(bytes::<16>(value)?.into()),
        Attribute::USER_NAME => Criterion::User(value),
        Attribute::ACCT_SESSION_ID => Criterion::SessionId(value),
        Attribute::NAS_PORT => Criterion::Port(number(value)?),
        Attribute::NAS_PORT_ID => Criterion::PortId(value),
        Attribute::FRAMED_IP_ADDRESS => Criterion::FramedAddress(bytes::<4>(value)?.into()),
        Attribute::FRAMED_IPV6_ADDRESS => Criterion::FramedAddress(bytes::<16>(value)?.into()),
        Attribute::CALLING_STATION_ID => Criterion::Calling(value),
        Attribute::CALLED_STATION_ID => Criterion::Called(value),
        _ => return Ok(None),
    }))
}

fn number(value: &[u8]) -> Result<u32, ErrorCause> {
    integer(value).ok_or(ErrorCause::InvalidRequest)
}

fn bytes<const N: usize>(value: &[u8]) -> Result<[u8; N], ErrorCause> {
    value.try_into().map_err(|_| ErrorCause::InvalidRequest)
}
