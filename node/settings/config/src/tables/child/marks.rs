//! The firewall marks of a child, in the syntax of swanctl.conf.

use super::ChildTable;
use crate::schema::{Shape, Textual};
use evergate_model::{Mark, Marks};

/// A mark to set: explicit, or copied from the corresponding match key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SetMark {
    /// An explicit mark.
    To(Mark),
    /// The value of `mark_in` or `mark_out`, under this mask.
    Same(u32),
}

impl SetMark {
    fn of(self, other: Mark) -> Mark {
        match self {
            Self::To(mark) => mark,
            Self::Same(mask) => Mark {
                value: other.value & mask,
                mask,
            },
        }
    }
}

impl Textual for SetMark {
    const SHAPE: Shape = Mark::SHAPE;
    const EXPECTED: &'static str = Mark::EXPECTED;

    fn parse(text: &str) -> Result<Self, String> {
        match text.split_once('/').unwrap_or((text, "0xffffffff")) {
            ("%same", mask) => Mark::parse(mask).map(|mask| Self::Same(mask.value)),
            _ => Mark::parse(text).map(Self::To),
        }
    }

    fn text(&self) -> String {
        match self {
            Self::To(mark) => mark.text(),
            Self::Same(mask) => format!("%same/{mask:#x}"),
        }
    }
}

/// The marks of a child.
pub(super) fn of(c: &ChildTable) -> Marks {
    let mark_in = c.mark_in.unwrap_or_default();
    let mark_out = c.mark_out.unwrap_or_default();
    let set_mark_out = c
        .set_mark_out
        .as_ref()
        .map(|set| set.get_ref().of(mark_out));
    Marks {
        mark_in,
        mark_out,
        set_mark_in: c.set_mark_in.map(|set| set.of(mark_in)).unwrap_or_default(),
        set_mark_out: set_mark_out.unwrap_or_default(),
    }
}
