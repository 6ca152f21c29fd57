//! Local settings, which are not replicated: member, data plane and limits.

use super::{
    document::{ConfigFile, DataplaneTable, LimitsTable, MemberTable, PlaneKind},
    validate::Validator,
};
use std::{ops::RangeInclusive, time::Duration};
use toml::Spanned;

/// Allowed MTUs of the TUN device. IPv6 needs 1280 (RFC 8200 §5).
pub(super) const MTU: RangeInclusive<u16> = 1280..=65_000;
/// The time that a half-open IKE SA may wait for IKE_AUTH.
const HALF_OPEN_TIMEOUT: RangeInclusive<Duration> =
    Duration::from_secs(1)..=Duration::from_secs(600);
evergate_catalog::limits! {
    /// Length of a device's name, in bytes. The kernel's limit: IFNAMSIZ without the terminator.
    pub(super) const MAX_DEVICE_NAME: usize = 15;
    /// Interfaces with packet sockets. Each has two sockets for each worker, with 2 MiB of the
    /// kernel's memory each.
    const MAX_LINK_DEVICES: usize = 16;
}
/// Maximum number of `management_ports`. A member has five ports besides.
const MAX_MANAGEMENT_PORTS: usize = evergate_state::MAX_MEMBER_PORTS - 5;
evergate_catalog::limits! {
    /// IKE workers. More than a machine has cores.
    const MAX_WORKERS: usize = 256;
}
/// Maximum number of data plane workers.
pub const MAX_PLANE_WORKERS: usize = 64;

impl Validator<'_> {
    /// The parts that are not replicated.
    pub(super) fn local(&mut self, document: &ConfigFile) {
        if let Some(member) = &document.member {
            self.member(member);
        }
        if let Some(dataplane) = &document.dataplane {
            let member = document.member.as_ref().map(Spanned::get_ref);
            self.dataplane(dataplane, member);
        }
        if let Some(limits) = &document.limits {
            self.limits(limits);
        }
        if let Some(telemetry) = &document.telemetry {
            self.telemetry(telemetry);
        }
    }

    fn member(&mut self, member: &Spanned<MemberTable>) {
        let (span, m) = (member.span(), member.get_ref());
        self.name(&Spanned::new(span.clone(), m.name.clone()), "member");
        if m.ike_port == m.nat_port {
            self.error(
                span.clone(),
                "ike_port and nat_port are the same, expected two ports",
            );
        }
        if m.workers.is_some_and(|w| !(1..=MAX_WORKERS).contains(&w)) {
            let what = format!("workers is out of range, expected 1 to {MAX_WORKERS}");
            self.error(span, what);
        }
    }

    fn dataplane(&mut self, dataplane: &Spanned<DataplaneTable>, member: Option<&MemberTable>) {
        let (span, d) = (dataplane.span(), dataplane.get_ref());
        if d.mark.0.value == 0 {
            let what = "mark must not be zero: that is the mark of all other packets";
            self.error(span.clone(), what);
        }
        if d.kind == PlaneKind::Xfrm && member.is_some_and(|m| m.listen_tcp) {
            let what = "kind is xfrm, but listen_tcp is set: the kernel's data plane has no TCP";
            self.error(span.clone(), what);
        }
        if d.kind == PlaneKind::Xfrm && !d.link_devices.is_empty() {
            let what = "kind is xfrm, but link_devices is set: the kernel's data plane has no packet sockets";
            self.error(span.clone(), what);
        }
        if d.link_devices.len() > MAX_LINK_DEVICES {
            let what =
                format!("link_devices has too many entries, expected up to {MAX_LINK_DEVICES}");
            self.error(span.clone(), what);
        }
        if d.management_ports.len() > MAX_MANAGEMENT_PORTS {
            let what = format!(
                "management_ports has too many entries, expected up to {MAX_MANAGEMENT_PORTS}"
            );
            self.error(span.clone(), what);
        }
        for name in d.link_devices.iter().filter(|name| !is_device(name)) {
            let what = format!(
                "link_devices: {name:?} is not the name of a device, expected up to {MAX_DEVICE_NAME} characters"
            );
            self.error(span.clone(), what);
        }
        if !is_device(&d.tun) {
            let what = format!(
                "tun is not the name of a device, expected up to {MAX_DEVICE_NAME} characters"
            );
            self.error(span.clone(), what);
        }
        if !MTU.contains(&d.mtu) {
            let (low, high) = (MTU.start(), MTU.end());
            let what = format!("mtu is out of range, expected {low} to {high}");
            self.error(span.clone(), what);
        }
        if d.workers
            .is_some_and(|w| !(1..=MAX_PLANE_WORKERS).contains(&w))
        {
            let what = format!("workers is out of range, expected 1 to {MAX_PLANE_WORKERS}");
            self.error(span, what);
        }
    }

    fn limits(&mut self, limits: &Spanned<LimitsTable>) {
        if !HALF_OPEN_TIMEOUT.contains(&limits.get_ref().half_open_timeout.0) {
            let (low, high) = (HALF_OPEN_TIMEOUT.start(), HALF_OPEN_TIMEOUT.end());
            let what = format!("half_open_timeout is out of range, expected {low:?} to {high:?}");
            self.error(limits.span(), what);
        }
        if limits.get_ref().half_open == 0 {
            let what = "half_open is zero, expected the maximum number of half-open IKE SAs";
            self.error(limits.span(), what);
        }
    }
}

/// Whether the kernel accepts this as a device name (`dev_valid_name`).
pub(super) fn is_device(name: &str) -> bool {
    let fits = |c: char| c.is_ascii_graphic() && c != '/' && c != ':';
    !name.is_empty() && name.len() <= MAX_DEVICE_NAME && name.chars().all(fits)
}
