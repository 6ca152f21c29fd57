//! Reads and changes what a running member logs.

use crate::{AdminError, doctor::Doctor};
use evergate_proto::admin::{SetLogFilterRequest, SetLogFilterResponse};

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
) -> Result<SetLogFilterResponse, AdminError> {
    let Some(environment) = &doctor.environment else {
        return Err(AdminError::Unsupported(
            "this member has no log of its own".into(),
        ));
    };
    let (log, filter) = (&environment.log_filter, &request.filter);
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
