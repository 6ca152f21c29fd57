//! The negotiation of Wrapped ESP (RFC 5840 §2.3).
//!
//! Each exchange negotiates WESP from the current policy, so a rekey applies a policy change.

use super::{
    Failure,
    context::{find_notify, notify},
};
use crate::{
    policy::{ChildConfig, Wesp},
    wire::{NotifyType, Payload},
};

/// The notify of a request for this child, if it asks for WESP.
pub(super) fn request(config: &ChildConfig) -> Option<Payload> {
    response(config.wesp != Wesp::No)
}

/// The notify of a response, if WESP is granted.
pub(super) fn response(granted: bool) -> Option<Payload> {
    granted.then(|| notify(NotifyType::USE_WESP_MODE, Vec::new()))
}

/// Whether the Child SA that the peer requests is wrapped.
pub(super) fn granted(config: &ChildConfig, request: &[Payload]) -> Result<bool, Failure> {
    match (config.wesp, has_notify(request)) {
        (Wesp::No, _) => Ok(false),
        (Wesp::Require, false) => Err(Failure::NoWesp),
        (_, asked) => Ok(asked),
    }
}

/// Whether the Child SA that we requested is wrapped.
pub(super) fn agreed(config: &ChildConfig, response: &[Payload]) -> Result<bool, Failure> {
    if config.wesp == Wesp::No && has_notify(response) {
        return Err(Failure::Invalid(
            "the response selects WESP, which was not asked for",
        ));
    }
    granted(config, response)
}

fn has_notify(payloads: &[Payload]) -> bool {
    find_notify(payloads, NotifyType::USE_WESP_MODE).is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_response_cannot_impose_it() {
        let policy = crate::sa::testing_policy();
        let config = &policy.connections[0].children[0];
        let imposed = Vec::from_iter(response(true));
        assert!(matches!(agreed(config, &imposed), Err(Failure::Invalid(_))));
        assert_eq!(agreed(config, &[]), Ok(false));
    }
}
