//! The `iptfs_*` keys of a child (RFC 9347), named as in Libreswan's ipsec.conf.

use super::{ChildTable, Mode};
use crate::{
    Severity,
    schema::{Shape, Textual},
    tables::dataplane::PlaneKind,
    validator::Validator,
};
use evergate_ike::policy::ChildMode;
use evergate_model::IptfsSettings;
use std::ops::RangeInclusive;
use toml::Spanned;

/// Allowed rates in kbit/s.
const RATE: RangeInclusive<u32> = 10..=10_000_000;

/// A rate in kbit/s, written as for tc(8).
#[derive(Clone, Copy, Debug)]
pub(crate) struct Bandwidth(pub(crate) u32);

impl Textual for Bandwidth {
    const SHAPE: Shape = Shape::Text(["rate", "rates"]);
    const EXPECTED: &'static str = "a rate from \"10kbit\" to \"10Gbit\", such as \"20Mbit\"";

    fn parse(text: &str) -> Result<Self, String> {
        let lower = text.to_ascii_lowercase();
        let units = [("kbit", 1), ("mbit", 1000), ("gbit", 1_000_000)];
        let rate = units.into_iter().find_map(|(unit, factor)| {
            let number: u32 = lower.strip_suffix(unit)?.trim_end().parse().ok()?;
            number.checked_mul(factor)
        });
        let rate = rate.filter(|rate| RATE.contains(rate)).map(Self);
        rate.ok_or_else(|| format!("{text:?} is not a possible rate"))
    }

    fn text(&self) -> String {
        match self.0 % 1000 {
            0 => format!("{}Mbit", self.0 / 1000),
            _ => format!("{}kbit", self.0),
        }
    }
}

impl Validator<'_> {
    /// The mode of a child, with the settings of IP-TFS if that is the mode.
    pub(super) fn child_mode(&mut self, c: &ChildTable) -> ChildMode {
        let mode = match c.mode.value {
            Mode::Iptfs => return ChildMode::Iptfs(self.iptfs_settings(c)),
            Mode::Transport => ChildMode::Transport,
            Mode::Tunnel | Mode::Pass => ChildMode::Tunnel,
        };
        // In another mode the keys would have no effect.
        let given = [
            c.iptfs_bandwidth.as_ref().map(Spanned::span),
            c.iptfs_packet_size.set_at.clone(),
            c.iptfs_fragmentation.set_at.clone(),
            c.iptfs_reorder_window.set_at.clone(),
            c.iptfs_max_queue_size.set_at.clone(),
        ];
        for span in given.into_iter().flatten() {
            self.error(
                span,
                "this is a setting of IP-TFS, expected mode = \"iptfs\"",
            );
        }
        mode
    }

    fn iptfs_settings(&mut self, c: &ChildTable) -> IptfsSettings {
        let rate = c.iptfs_bandwidth.as_ref();
        if let Some(rate) = rate.filter(|_| c.per_cpu_sas) {
            let what = "iptfs_bandwidth is the rate of one Child SA, expected no per_cpu_sas: the packets would show which CPUs are busy";
            self.error(rate.span(), what);
        }
        if let (Some(span), None) = (&c.iptfs_max_queue_size.set_at, rate) {
            let what = "iptfs_max_queue_size has no effect: packets wait only with iptfs_bandwidth";
            self.problem(span.clone(), Severity::Warning, what);
        }
        // With a rate, the child is reported with the others that a data plane does not support.
        if rate.is_none() && self.plane.as_ref().map(|plane| plane.kind) == Some(PlaneKind::Xfrm) {
            let what = "mode is \"iptfs\", which needs a data plane of kind userspace: tunnel mode is negotiated instead";
            self.problem(c.mode.span(), Severity::Warning, what);
        }
        IptfsSettings {
            packet_size: c.iptfs_packet_size.value,
            fragmentation: c.iptfs_fragmentation.value,
            reorder_window: c.iptfs_reorder_window.value,
            kbit_per_second: rate.map_or(0, |rate| rate.get_ref().0),
            max_queue_size: c.iptfs_max_queue_size.value,
        }
    }
}
