//! The timing of retransmissions.

use super::{Same, copy};
use crate::{document::Table, tree::Section};
use std::time::Duration;

/// The name of the section, and of the table.
pub(crate) const SECTION: &str = "retransmit";

pub(super) fn translate(root: &mut Section) -> Option<Table> {
    let mut section = root.take_sections(SECTION).pop()?;
    let mut table = Table::top(SECTION, &section.origin);
    let time = |text: &str| Duration::try_from_secs_f64(text.parse().ok()?).ok();
    if let Some(timeout) = section.take_as("timeout", time) {
        table.text("timeout", &format!("{}ms", timeout.as_millis()));
    }
    let factor = |text: &str| text.parse::<f64>().ok().filter(|base| base.is_finite());
    if let Some(base) = section.take_as("base", factor) {
        table.plain("base", format_args!("{base:?}"));
    }
    copy(&mut section, &mut table, &[("tries", Same::Amount)]);
    table.notes = section.finish(&[]);
    Some(table)
}
