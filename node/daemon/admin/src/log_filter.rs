//! Reads and changes what a running member logs.

use crate::doctor::Doctor;
use evergate_api::AdminError;
use evergate_proto::admin::{SetLogFilterRequest, SetLogFilterResponse};

/// Maximum length of a log filter, in bytes.
const MAX_FILTER: usize = 4096;

/// Sets the filter if the request has one, and returns the one in force.
pub(super) fn set(
    doctor: &Doctor,
    request: &SetLogFilterRequest,
) -> Result<SetLogFilterResponse, AdminError> {
    let Some(environment) = &doctor.environment else {
        return Err(AdminError::Unsupported(
            "this member has no log of its own".into(),
        ));
    };
    let log = &environment.log_filter;
    let filter = &request.filter;
    let previous = log.get();
    if filter.len() > MAX_FILTER {
        let what = format!("the filter is longer than {MAX_FILTER} bytes");
        return Err(AdminError::Invalid(what));
    }
    if !filter.is_empty() {
        let refused = |error| AdminError::Invalid(format!("{error:#}"));
        log.set(filter).map_err(refused)?;
    }
    let filter = log.get();
    Ok(SetLogFilterResponse { filter, previous })
}
