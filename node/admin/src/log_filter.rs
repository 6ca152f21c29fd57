//! Reads and changes what a running member logs.

use crate::doctor::Doctor;
use evergate_proto::admin::{SetLogFilterRequest, SetLogFilterResponse};
use tonic::Status;

/// Maximum length of a log filter, in bytes.
const MAX_FILTER: usize = 4096;

/// The filter of the process's log.
pub trait LogFilter: Send + Sync {
    /// The filter in force, as it was written.
    fn get(&self) -> String;

    /// Replaces the filter.
    ///
    /// # Errors
    /// If the text is not a filter. The one in force stays.
    fn set(&self, filter: &str) -> anyhow::Result<()>;
}

/// Sets the filter if the request has one, and returns the one in force.
pub(super) fn set(
    doctor: &Doctor,
    request: &SetLogFilterRequest,
) -> Result<SetLogFilterResponse, Status> {
    let Some(environment) = &doctor.environment else {
        return Err(Status::unimplemented("this member has no log of its own"));
    };
    let (log, filter) = (&environment.log_filter, &request.filter);
    let previous = log.get();
    if filter.len() > MAX_FILTER {
        let what = format!("the filter is longer than {MAX_FILTER} bytes");
        return Err(Status::invalid_argument(what));
    }
    if !filter.is_empty() {
        let refused = |error| Status::invalid_argument(format!("{error:#}"));
        log.set(filter).map_err(refused)?;
    }
    let filter = log.get();
    Ok(SetLogFilterResponse { filter, previous })
}
