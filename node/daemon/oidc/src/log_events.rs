//! The events that this crate logs. They are listed in docs/reference/events.md.

evergate_catalog::events! {
    /// An OpenID provider has ended a person's sign-in. The person's tunnels reach only what
    /// signing in needs.
    INFO SignInEndedByProvider = "sign-in-ended-by-provider",
    /// An OpenID provider no longer admits a person, whose groups and tunnels have ended.
    INFO PersonShutOut = "person-shut-out",
    /// An OpenID provider has left a person's groups out of a token, because they are too many. The
    /// person signs in without groups, if at all.
    /// Remedy: Have the provider send only the groups that are assigned to the VPN.
    WARN ProviderOmitsGroups = "provider-omits-groups",
    /// The leader cannot ask an OpenID provider whether sign-ins still hold. No sign-in ends early,
    /// so somebody who is disabled at the provider keeps access until the sign-in lapses.
    /// Remedy: Remove the cause that the message names.
    WARN ProviderCheckFailed = "provider-check-failed",
    /// The leader can ask an OpenID provider about sign-ins again.
    INFO ProviderCheckRecovered = "provider-check-recovered",
    /// The leader cannot find the addresses of the portal or of an OpenID provider. A tunnel whose
    /// sign-in has lapsed may not reach them.
    /// Remedy: Make the name resolve on every member, or allow the addresses by an access rule with
    /// `before_sign_in`.
    WARN SignInEndpointUnknown = "sign-in-endpoint-unknown",
}
