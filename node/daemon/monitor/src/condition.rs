//! Symptoms, and the conditions that they become if they last.

use evergate_gateway::clock::calendar;
use evergate_proto::{admin::Alert, forward::Condition};
use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

macro_rules! alert_kinds {
    ($($(#[doc = $doc:literal])+ $kind:ident = $name:literal, outage: $outage:literal, after: $seconds:literal, $remedy:literal;)*) => {
        /// A kind of alert that needs no leader and no majority.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum AlertKind {
            $($(#[doc = $doc])+ $kind,)*
        }

        impl AlertKind {
            /// All kinds.
            pub const ALL: &[Self] = &[$(Self::$kind,)*];

            /// The name of the alerts.
            pub fn name(self) -> &'static str {
                match self { $(Self::$kind => $name,)* }
            }

            fn is_outage(self) -> bool {
                match self { $(Self::$kind => $outage,)* }
            }

            /// The time for which a symptom must last.
            fn delay(self) -> Duration {
                Duration::from_secs(match self { $(Self::$kind => $seconds,)* })
            }

            fn remedy(self) -> &'static str {
                match self { $(Self::$kind => $remedy,)* }
            }
        }

        #[test]
        fn the_reference_of_alerts_is_current() {
            use evergate_catalog::{Table, prose};
            let mut table = Table::new(["alert", "meaning", "what helps"]);
            $(table.push([format!("`{}`", $name), prose(concat!($($doc),+)), $remedy.into()]);)*
            table.assert_is_in("reference/health.md", "alerts");
        }
    };
}

alert_kinds! {
    /// No member that can be reached forwards for a gateway.
    GatewayUnowned = "gateway-unowned", outage: true, after: 0,
        "Start the members that are down, or repair the network between members.";
    /// The owner of a gateway has a link that is missing, dead or flapping, or its route hook
    /// fails, or its workers are stalled.
    GatewayImpaired = "gateway-impaired", outage: true, after: 11,
        "Repair the owner's host, or `ctl move` the gateway.";
    /// Another host answers ARP or neighbour discovery for a gateway's address.
    AddressConflict = "address-conflict", outage: true, after: 8,
        "Remove the address from the other host; `arping -D` shows its hardware address.";
    /// A connection is down although it is wanted, or lacks one of its networks, or its tunnel is
    /// blocked or silent, or our packets do not reach its peer.
    TunnelOutage = "tunnel-outage", outage: true, after: 0,
        "Check the next hop (`ip neigh`), the path and the peer. To keep a site down, disable it.";
    /// [Logins](#logins) at a connection keep failing, and the users' credentials are not the
    /// cause.
    LoginsFailing = "logins-failing", outage: true, after: 0,
        "Remove the cause that the alert names. The next login ends the alert.";
    /// A kind of packet ends on a member's host, for all tunnels or for all new peers.
    HostBlocking = "host-blocking", outage: true, after: 0,
        "Repair the place that the alert names; `ctl trace` shows the result.";
    /// The policy has a portal, and none runs beside a member that serves a gateway.
    PortalDown = "portal-down", outage: true, after: 14,
        "See `systemctl status evergate-portal` on that member.";
    /// A member reaches no majority, so no tunnel can be set up, rekeyed or taken over there.
    NoMajority = "no-majority", outage: false, after: 0,
        "Start the members that are down, or repair the network between members.";
    /// A server of CRLs or OCSP gives nothing current. The last status of each certificate
    /// [counts for a day](configuration.md#revocations) after its end, and then logins fail.
    RevocationUnavailable = "revocation-unavailable", outage: false, after: 0,
        "Repair the server that the alert names, or the member's path to it.";
    /// A bug has cost a request, a packet or an SA in the last hour. The process has gone on.
    Panic = "panic", outage: false, after: 0,
        "Report the bug, with the member's log.";
    /// The webhook has not accepted the last message.
    WebhookFailing = "webhook-failing", outage: false, after: 0,
        "Check the receiver, and the URL and the CAs in the table `alerts`.";
}

impl AlertKind {
    /// The kind of a raised alert, if it stays while the gateway changes hands. Only evidence that
    /// the service works can end it.
    pub fn inherited(alert: &evergate_state::Alert) -> Option<Self> {
        let kinds = [Self::TunnelOutage, Self::LoginsFailing];
        kinds.into_iter().find(|kind| kind.name() == alert.name)
    }

    /// Creates a symptom of this kind.
    pub fn of(self, subject: &str, text: String) -> Symptom {
        Symptom {
            kind: self,
            subject: subject.to_owned(),
            text,
            remedy: None,
        }
    }
}

/// Something that is wrong at one moment.
#[derive(Clone, Debug)]
pub struct Symptom {
    kind: AlertKind,
    subject: String,
    text: String,
    /// Advice that fits better than that of the kind.
    remedy: Option<String>,
}

impl Symptom {
    pub(crate) fn with_remedy(self, remedy: Option<String>) -> Self {
        Self { remedy, ..self }
    }

    /// The condition, if the symptom has lasted for this time.
    pub fn after(self, time: Duration) -> Condition {
        let Self {
            kind,
            subject,
            text,
            remedy,
        } = self;
        Condition {
            alert: Some(Alert {
                name: kind.name().to_owned(),
                subject,
                text,
                since_ms: unix_ms_before(time),
            }),
            outage: kind.is_outage(),
            remedy: remedy.unwrap_or_else(|| kind.remedy().to_owned()),
        }
    }
}

/// The Unix milliseconds of a moment that is this long ago.
pub(crate) fn unix_ms_before(age: Duration) -> u64 {
    calendar()
        .0
        .saturating_sub(age.as_millis().try_into().unwrap_or(u64::MAX))
}

/// The present symptoms, each with the time at which it was first seen.
#[derive(Default)]
pub(crate) struct Conditions(BTreeMap<(AlertKind, String), (Symptom, Instant)>);

impl Conditions {
    pub(crate) fn set(&mut self, symptoms: Vec<Symptom>) {
        let before = std::mem::take(&mut self.0);
        for symptom in symptoms {
            let key = (symptom.kind, symptom.subject.clone());
            let since = before
                .get(&key)
                .map_or_else(Instant::now, |(_, since)| *since);
            self.0.insert(key, (symptom, since));
        }
    }

    pub(crate) fn lasting(&self) -> Vec<Condition> {
        let lasting = self
            .0
            .values()
            .filter(|(symptom, since)| since.elapsed() >= symptom.kind.delay());
        lasting
            .map(|(symptom, since)| symptom.clone().after(since.elapsed()))
            .collect()
    }
}
