//! Checks for per-SA firewall marks and hardware offload, which only a kernel plane supports.

use crate::PlaneError;
use evergate_model::{HwOffload, Mark, Marks};

/// Checks that the plane supports a Child SA's marks. `ours` is the plane's own mark on all outer
/// packets, which they must not overlap; `None` means that it supports no marks.
///
/// # Errors
/// [`PlaneError::Unsupported`].
pub(crate) fn check(marks: Marks, ours: Option<Mark>) -> Result<(), PlaneError> {
    if !marks.is_none() && ours.is_none() {
        return Err(PlaneError::Unsupported(
            "this data plane does not support per-SA marks (mark_in, mark_out, set_mark_in, set_mark_out)",
        ));
    }
    if ours.is_some_and(|ours| marks.set_mark_out.mask & ours.mask != 0) {
        return Err(PlaneError::Unsupported(
            "set_mark_out overlaps the mark that [dataplane] puts on all outer packets",
        ));
    }
    Ok(())
}

/// Checks that a plane without hardware offload can honour this setting.
///
/// # Errors
/// [`PlaneError::Unsupported`].
pub(crate) fn check_offload(offload: HwOffload) -> Result<(), PlaneError> {
    match offload {
        HwOffload::Crypto => Err(PlaneError::Unsupported(
            "this data plane does not support hardware offload (hw_offload = \"crypto\")",
        )),
        HwOffload::No | HwOffload::Auto => Ok(()),
    }
}
