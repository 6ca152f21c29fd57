//! Redirects (RFC 5685): in the response to the first message, in the last IKE_AUTH response, and
//! in an INFORMATIONAL request. Only the original responder redirects (§10).

pub(super) mod client;
pub(super) mod gateway;

/// The exchange that carries a redirect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RedirectPlace {
    /// The first exchange (RFC 5685 §3).
    Init,
    /// IKE_AUTH (§6).
    Auth,
    /// An INFORMATIONAL exchange of an established SA (§5).
    Established,
}

impl RedirectPlace {
    /// The name for metrics and logs.
    pub fn label(self) -> &'static str {
        match self {
            Self::Init => "init",
            Self::Auth => "auth",
            Self::Established => "established",
        }
    }
}

/// The reason that we do not follow a redirect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadRedirect {
    /// We did not announce support, or are not the original initiator.
    #[error("we did not announce support for redirects")]
    Unasked,
    /// The redirect is malformed, or names an invalid gateway identity.
    #[error("the redirect names no gateway")]
    Malformed,
    /// The redirect's nonce does not match ours, or a nonce is present where none is allowed.
    #[error("the redirect's nonce is wrong")]
    Nonce,
    /// The redirect names this host or its own sender.
    #[error("the redirect points to this host or back to its sender")]
    Circular,
    /// The limit of RFC 5685 §7 is reached.
    #[error("there were too many redirects in a row")]
    Loop,
    /// The name does not resolve, or there is no route.
    #[error("the other gateway has no address that we can use")]
    Unreachable,
    /// The IKE SA is already being replaced.
    #[error("the IKE SA is already being replaced")]
    Busy,
}

/// The reason that an established peer cannot be redirected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NotRedirectable {
    /// We are the original initiator.
    #[error("we initiated the IKE SA")]
    Initiated,
    /// The peer did not announce support.
    #[error("the peer does not support redirects")]
    Unsupported,
    /// The peer may still be following the previous redirect.
    #[error("the peer may still follow an earlier redirect")]
    Recent,
}
