//! Accounting-Requests (RFC 2866, RFC 2869).

use super::{
    Radius,
    nas::{self, NasPort},
};
use evergate_gateway::{
    accounting::record::{Accounting, AccountingRecord, RecordKind},
    clock::calendar,
};
use evergate_ike::policy::{Policy, RadiusGroup};
use evergate_model::SaId;
use evergate_radius::{Attribute, Attributes, Code};
use evergate_state::Traffic;
use futures::{FutureExt, future::BoxFuture};
use std::{net::IpAddr, sync::Arc};

/// The Acct-Status-Type "Accounting-On" (RFC 2866 §5.1).
const ACCOUNTING_ON: u32 = 7;

impl Accounting for Radius {
    fn send(&self, policy: Arc<Policy>, record: AccountingRecord) -> BoxFuture<'static, bool> {
        let name = record.session.accounted_by.as_deref();
        self.account(&policy, name, |group| attributes(&record, group))
    }

    fn announce(&self, policy: Arc<Policy>, group: &str, nas: IpAddr) -> BoxFuture<'static, bool> {
        self.account(&policy, Some(group), |group| {
            let mut all = nas::identity(group);
            all.push_address(
                [Attribute::NAS_IP_ADDRESS, Attribute::NAS_IPV6_ADDRESS],
                nas,
            );
            all.push_integer(Attribute::ACCT_STATUS_TYPE, ACCOUNTING_ON);
            // Every record needs a session ID (RFC 2866 §5.13). No IKE SA has this SPI.
            all.push(Attribute::ACCT_SESSION_ID, SaId(0).to_string());
            all.push_integer(Attribute::EVENT_TIMESTAMP, capped(calendar().0 / 1000));
            all
        })
    }
}

impl Radius {
    /// Sends a record. A record for a group that is no longer configured is dropped.
    fn account(
        &self,
        policy: &Policy,
        group: Option<&str>,
        attributes: impl FnOnce(&RadiusGroup) -> Attributes,
    ) -> BoxFuture<'static, bool> {
        let config = group.and_then(|name| policy.radius_group(name));
        let Some(group) = config.map(|config| self.group(config, policy)) else {
            return std::future::ready(true).boxed();
        };
        let attributes = attributes(&group.config);
        async move {
            let answer = group.acct.ask(Code::AccountingRequest, &attributes);
            answer.await.is_ok()
        }
        .boxed()
    }
}

fn attributes(record: &AccountingRecord, group: &RadiusGroup) -> Attributes {
    let session = &record.session;
    let mut all = NasPort::of(record.id, session).attributes(group);
    let status = match record.kind {
        RecordKind::Start => 1,
        RecordKind::Stop(_) => 2,
        RecordKind::Interim => 3,
    };
    all.push_integer(Attribute::ACCT_STATUS_TYPE, status);
    // By RADIUS, or locally (RFC 2866 §5.6).
    let authentic = if session.accepted_by.is_some() { 1 } else { 2 };
    all.push_integer(Attribute::ACCT_AUTHENTIC, authentic);
    all.push_integer(Attribute::EVENT_TIMESTAMP, capped(record.at.0 / 1000));
    all.push_integer(Attribute::ACCT_DELAY_TIME, capped(record.delay.as_secs()));
    for address in &session.addresses {
        let either = [Attribute::FRAMED_IP_ADDRESS, Attribute::FRAMED_IPV6_ADDRESS];
        all.push_address(either, *address);
    }
    for class in &session.class {
        all.push(Attribute::CLASS, class);
    }
    if record.kind != RecordKind::Start {
        let seconds = capped(record.duration.as_secs());
        all.push_integer(Attribute::ACCT_SESSION_TIME, seconds);
        push_traffic(&mut all, session.traffic);
    }
    if let RecordKind::Stop(cause) = record.kind {
        all.push_integer(Attribute::ACCT_TERMINATE_CAUSE, cause as u32);
    }
    all
}

/// Input is what came from the peer (RFC 2866 §5.3). Packets have no gigawords, and wrap.
fn push_traffic(all: &mut Attributes, traffic: Traffic) {
    for (attribute, count) in [
        (Attribute::ACCT_INPUT_OCTETS, traffic.bytes_in),
        (Attribute::ACCT_INPUT_GIGAWORDS, traffic.bytes_in >> 32),
        (Attribute::ACCT_INPUT_PACKETS, traffic.packets_in),
        (Attribute::ACCT_OUTPUT_OCTETS, traffic.bytes_out),
        (Attribute::ACCT_OUTPUT_GIGAWORDS, traffic.bytes_out >> 32),
        (Attribute::ACCT_OUTPUT_PACKETS, traffic.packets_out),
    ] {
        all.push_integer(attribute, capped(count & u64::from(u32::MAX)));
    }
}

fn capped(number: u64) -> u32 {
    u32::try_from(number).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn octets_beyond_32_bits_are_gigawords() {
        let mut all = Attributes::default();
        let traffic = Traffic {
            bytes_in: (3 << 32) + 7,
            bytes_out: u64::from(u32::MAX),
            packets_in: 5,
            packets_out: 6,
        };
        push_traffic(&mut all, traffic);
        let sent = [42, 52, 47, 43, 53, 48].map(|n| all.integer(Attribute(n)).unwrap());
        assert_eq!(sent, [7, 3, 5, u32::MAX, 0, 6]);
    }
}
