//! Checks for per-SA firewall marks and hardware offload.

use crate::PlaneError;
use evergate_model::{HwOffload, Mark, Marks};

/// Checks a Child SA's marks. `ours` is the plane's own mark on all outer packets, which they must
/// not overlap.
///
/// # Errors
/// [`PlaneError::Unsupported`].
pub(crate) fn check(marks: Marks, ours: Mark) -> Result<(), PlaneError> {
    if marks.set_mark_out.mask & ours.mask != 0 {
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
