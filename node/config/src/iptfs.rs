//! The `iptfs_*` keys of a child (RFC 9347), named as in Libreswan's ipsec.conf.

use super::{
    document::{ChildTable, PlaneKind},
    problem::Severity,
    validate::Validator,
    values::{ModeSetting, Textual},
};
use evergate_ike::policy::ChildMode;
use evergate_model::IptfsSettings;
use std::ops::RangeInclusive;
use toml::Spanned;

/// Allowed sizes of outer packets in bytes. The least leaves room for data behind any headers.
const PACKET_SIZE: RangeInclusive<u16> = 256..=u16::MAX;
/// Allowed queue sizes in bytes: at least a packet of a jumbo frame.
const QUEUE_SIZE: RangeInclusive<u32> = 16 << 10..=64 << 20;
/// Allowed rates in kbit/s.
const RATE: RangeInclusive<u32> = 10..=10_000_000;

/// A rate in kbit/s, written as for tc(8).
#[derive(Clone, Copy, Debug)]
pub(crate) struct Bandwidth(u32);

impl Textual for Bandwidth {
    const EXPECTED: &'static str = "a rate from \"10kbit\" to \"10Gbit\", such as \"20Mbit\"";

    fn read(text: &str) -> Result<Self, String> {
        let lower = text.to_ascii_lowercase();
        let units = [("kbit", 1), ("mbit", 1000), ("gbit", 1_000_000)];
        let rate = units.into_iter().find_map(|(unit, factor)| {
            let number: u32 = lower.strip_suffix(unit)?.trim_end().parse().ok()?;
            number.checked_mul(factor)
        });
        let rate = rate.filter(|rate| RATE.contains(rate)).map(Self);
        rate.ok_or_else(|| format!("{text:?} is not a possible rate"))
    }
}

impl Validator<'_> {
    /// The mode of a child, with the settings of IP-TFS if that is it.
    pub(super) fn child_mode(&mut self, c: &mut ChildTable) -> ChildMode {
        let (span, mode) = match c.mode.as_ref().map(|m| (m.span(), m.get_ref().0)) {
            Some((span, ModeSetting::Protect(mode))) => (span, mode),
            _ => (0..0, ChildMode::default()),
        };
        let ChildMode::Iptfs(usual) = mode else {
            self.refuse_iptfs_keys(c);
            return mode;
        };
        let settings = self.iptfs_settings(c, usual);
        let is_kernel = self.plane.as_ref().map(|p| p.kind) == Some(PlaneKind::Xfrm);
        // What a paced child lacks there is reported with the other lacks of a data plane.
        if is_kernel && !settings.is_paced() {
            let what = "mode is \"iptfs\", which needs a data plane of kind userspace: tunnel mode is negotiated instead";
            self.problem(span, Severity::Warning, what);
        }
        ChildMode::Iptfs(settings)
    }

    fn iptfs_settings(&mut self, c: &mut ChildTable, usual: IptfsSettings) -> IptfsSettings {
        let (size, queue) = (c.iptfs_packet_size.take(), c.iptfs_max_queue_size.take());
        if let Some(rate) = c.iptfs_bandwidth.as_ref().filter(|_| c.per_cpu_sas) {
            let what = "iptfs_bandwidth is the rate of one Child SA, expected no per_cpu_sas: the packets would show which CPUs are busy";
            self.error(rate.span(), what);
        }
        let rate = c.iptfs_bandwidth.take().map(|rate| rate.into_inner().0);
        if let (Some(queue), None) = (&queue, rate) {
            let what = "iptfs_max_queue_size has no effect: packets wait only with iptfs_bandwidth";
            self.problem(queue.span(), Severity::Warning, what);
        }
        let size = size.filter(|size| *size.get_ref() > 0);
        let most = usual.max_queue_size;
        IptfsSettings {
            packet_size: self.within(size, "iptfs_packet_size", PACKET_SIZE, usual.packet_size),
            fragmentation: (c.iptfs_fragmentation.take())
                .map_or(usual.fragmentation, Spanned::into_inner),
            reorder_window: (c.iptfs_reorder_window.take())
                .map_or(usual.reorder_window, Spanned::into_inner),
            kbit_per_second: rate.map_or(0, |Bandwidth(rate)| rate),
            max_queue_size: self.within(queue, "iptfs_max_queue_size", QUEUE_SIZE, most),
        }
    }

    /// Refuses the keys in another mode, where they would promise what is not kept.
    fn refuse_iptfs_keys(&mut self, c: &ChildTable) {
        let given = [
            c.iptfs_bandwidth.as_ref().map(Spanned::span),
            c.iptfs_packet_size.as_ref().map(Spanned::span),
            c.iptfs_fragmentation.as_ref().map(Spanned::span),
            c.iptfs_reorder_window.as_ref().map(Spanned::span),
            c.iptfs_max_queue_size.as_ref().map(Spanned::span),
        ];
        for span in given.into_iter().flatten() {
            self.error(
                span,
                "this is a setting of IP-TFS, expected mode = \"iptfs\"",
            );
        }
    }
}
