//! Traffic selectors (RFC 7296 §3.13, RFC 9478 §2.1).

use crate::wire::{
    LabeledSelectors, ParseError, Payload, PayloadType,
    cursor::{Cursor, count_u8, with_length},
};
use evergate_model::selector::TrafficSelector;
use std::net::IpAddr;

/// TS_IPV4_ADDR_RANGE.
const IPV4_RANGE: u8 = 7;
/// TS_IPV6_ADDR_RANGE.
const IPV6_RANGE: u8 = 8;
/// TS_SECLABEL.
const LABEL: u8 = 10;
/// Length of a selector's type, protocol and length fields.
const HEAD_LEN: usize = 4;

/// One entry of a TS payload.
enum Entry {
    Range(TrafficSelector),
    Label(Vec<u8>),
    Unknown,
}

fn invalid<T>(what: &'static str, offset: usize) -> Result<T, ParseError> {
    Err(ParseError::Invalid { what, offset })
}

/// Parses the body of a TS payload. Selectors of an unknown type are left out (RFC 7296 §2.9), so
/// the list may be empty; then nothing in it is acceptable.
pub(super) fn parse(kind: PayloadType, c: &mut Cursor<'_>) -> Result<Payload, ParseError> {
    let offset = c.offset();
    let count = usize::from(c.u8("number of traffic selectors")?);
    c.array::<3>("reserved field of Traffic Selector")?;
    if count == 0 {
        return invalid("number of traffic selectors", offset);
    }
    let mut selectors = Vec::new();
    let mut labels = Vec::new();
    for _ in 0..count {
        match parse_selector(c)? {
            Entry::Range(selector) => selectors.push(selector),
            Entry::Label(label) => labels.push(label),
            Entry::Unknown => {}
        }
    }
    c.finish("data after the last traffic selector")?;
    Ok(match kind {
        _ if !labels.is_empty() => Payload::LabeledTs(Box::new(LabeledSelectors {
            kind,
            selectors,
            labels,
        })),
        PayloadType::TS_I => Payload::TsI(selectors),
        _ => Payload::TsR(selectors),
    })
}

fn parse_selector(c: &mut Cursor<'_>) -> Result<Entry, ParseError> {
    const WHAT: &str = "traffic selector";
    let offset = c.offset();
    let truncated = |_| ParseError::Truncated { what: WHAT, offset };
    let kind = c.u8(WHAT).map_err(truncated)?;
    let protocol = c.u8(WHAT).map_err(truncated)?;
    let length = usize::from(c.u16(WHAT).map_err(truncated)?);
    let address_len = match kind {
        IPV4_RANGE => Some(4),
        IPV6_RANGE => Some(16),
        _ => None,
    };
    let fits = address_len.map_or(length >= HEAD_LEN, |a| length == HEAD_LEN + 4 + 2 * a);
    if !fits {
        return invalid("length of a traffic selector", offset + 2);
    }
    let mut body = c.sub(length - HEAD_LEN, WHAT).map_err(truncated)?;
    if kind == LABEL {
        return Ok(Entry::Label(body.rest().to_vec()));
    }
    if address_len.is_none() {
        return Ok(Entry::Unknown);
    }
    let start_port = body.u16(WHAT)?;
    let end_port = body.u16(WHAT)?;
    let start = address(&mut body, kind)?;
    let end = address(&mut body, kind)?;
    let opaque = start_port == u16::MAX && end_port == 0;
    if start_port > end_port && !opaque {
        return invalid("ports of a traffic selector", offset + HEAD_LEN);
    }
    if start > end {
        return invalid("addresses of a traffic selector", offset + HEAD_LEN + 4);
    }
    Ok(Entry::Range(TrafficSelector {
        protocol,
        start_port,
        end_port,
        start,
        end,
    }))
}

fn address(c: &mut Cursor<'_>, kind: u8) -> Result<IpAddr, ParseError> {
    const WHAT: &str = "address of a traffic selector";
    Ok(if kind == IPV4_RANGE {
        c.array::<4>(WHAT)?.into()
    } else {
        c.array::<16>(WHAT)?.into()
    })
}

/// Writes the body of a TS payload.
pub(super) fn emit(out: &mut Vec<u8>, selectors: &[TrafficSelector], labels: &[Vec<u8>]) {
    out.extend_from_slice(&[count_u8(selectors.len() + labels.len()), 0, 0, 0]);
    for ts in selectors {
        let kind = if ts.start.is_ipv4() {
            IPV4_RANGE
        } else {
            IPV6_RANGE
        };
        with_length(out, &[kind, ts.protocol, 0, 0], 2, |out| {
            out.extend_from_slice(&ts.start_port.to_be_bytes());
            out.extend_from_slice(&ts.end_port.to_be_bytes());
            for address in [ts.start, ts.end] {
                match address {
                    IpAddr::V4(a) => out.extend_from_slice(&a.octets()),
                    IpAddr::V6(a) => out.extend_from_slice(&a.octets()),
                }
            }
        });
    }
    for label in labels {
        with_length(out, &[LABEL, 0, 0, 0], 2, |out| {
            out.extend_from_slice(label)
        });
    }
}
