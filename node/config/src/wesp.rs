//! The `wesp` of a child.

use super::{
    document::{ChildTable, DataplaneTable, PlaneKind},
    values::Textual,
};
use evergate_ike::policy::Wesp;
use std::ops::Range;

impl Textual for Wesp {
    const EXPECTED: &'static str = "\"no\", \"yes\" or \"require\"";

    fn read(text: &str) -> Result<Self, String> {
        match text {
            "no" => Ok(Self::No),
            "yes" => Ok(Self::Yes),
            "require" => Ok(Self::Require),
            _ => Err(format!("{text:?} does not say whether to use WESP")),
        }
    }
}

/// Returns the location and the reason if this file's data plane cannot do what the child requires.
pub(super) fn problem(c: &ChildTable, plane: &DataplaneTable) -> Option<(Range<usize>, String)> {
    let wesp = c.wesp.as_ref()?;
    let what = "wesp is required, but Linux has no WESP, expected a data plane of kind userspace";
    let is_impossible = wesp.get_ref().0 == Wesp::Require && plane.kind == PlaneKind::Xfrm;
    is_impossible.then(|| (wesp.span(), what.to_owned()))
}
