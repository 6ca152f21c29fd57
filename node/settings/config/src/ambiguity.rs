//! Settings that can be read in two ways, of which either may do harm. A policy that has one goes
//! on working, but no change may add one.

use crate::{PolicyTable, Severity, validator::Validator};
use evergate_ike::policy::{ChildConfig, Policy, RadiusGroup};
use evergate_model::selector::TrafficSelector;
use std::ops::Range;

/// A setting that can be read in two ways. The policy has only one of the readings.
#[derive(Clone, Debug)]
pub struct Ambiguity {
    /// The name of the entry.
    pub name: String,
    pub(crate) setting: AmbiguousSetting,
    /// Both readings.
    pub text: String,
}

#[derive(Clone, Debug)]
pub(crate) enum AmbiguousSetting {
    /// A destination of an access rule that is written with host bits.
    HostBits(TrafficSelector),
    /// The child of this name has a protocol or a port, and says nothing about other traffic.
    OtherTraffic(String),
    /// A RADIUS group relays EAP-TLS, and does not say that its servers check the user's name.
    CertificateName,
}

impl Ambiguity {
    /// The table of the entry, and the word for one of its entries.
    pub fn table(&self) -> (PolicyTable, &'static str) {
        match self.setting {
            AmbiguousSetting::HostBits(_) => (PolicyTable::Access, "rule"),
            AmbiguousSetting::OtherTraffic(_) => (PolicyTable::Connections, "connection"),
            AmbiguousSetting::CertificateName => (PolicyTable::Radius, "RADIUS group"),
        }
    }

    /// Whether a policy lacks this setting.
    pub fn is_new_to(&self, policy: &Policy) -> bool {
        match &self.setting {
            AmbiguousSetting::HostBits(selector) => {
                let rules = policy.access.rules.iter();
                let mut same = rules.filter(|old| old.name == self.name);
                !same.any(|old| old.to.contains(selector) || old.from.contains(selector))
            }
            AmbiguousSetting::OtherTraffic(child) => {
                let is_alike = |old: &ChildConfig| old.names_a_service() && !old.is_selective();
                let connection = policy.connection(&self.name);
                !connection
                    .and_then(|c| c.child(child))
                    .is_some_and(is_alike)
            }
            AmbiguousSetting::CertificateName => {
                let old = policy.radius_group(&self.name);
                !old.is_some_and(RadiusGroup::relays_unproven_names)
            }
        }
    }
}

impl Validator<'_> {
    /// Notes an ambiguity. It is an error if the policy in force is known, and lacks it.
    pub(crate) fn ambiguous(&mut self, span: Range<usize>, found: Ambiguity) {
        let severity = match self.present {
            Some(present) if found.is_new_to(present) => Severity::Error,
            _ => Severity::Warning,
        };
        self.problem(span, severity, found.text.clone());
        self.ambiguities.push(found);
    }
}
