//! The events that this crate logs. They are listed in docs/reference/events.md.

evergate_catalog::events! {
    /// A person has signed in at the portal.
    INFO PersonSignedIn = "person-signed-in",
    /// A person has ended a session of the portal. The sign-in stays fresh.
    INFO PersonSignedOut = "person-signed-out",
    /// A password, code, link or token was refused at the portal, or a limit was reached. `user` is
    /// empty unless the claimed name has an account. Rate-limited.
    INFO PortalRefused = "portal-refused",
    /// A person's right password has come with so many wrong one-time codes that all codes are
    /// refused for a while. Rate-limited.
    /// Remedy: Somebody else may know the password. Replace it with `ctl user invite`, or end the
    /// delay with `ctl unblock --user`.
    WARN CodesGuessed = "codes-guessed",
    /// A person has added a device at the portal.
    INFO DeviceAdded = "device-added",
    /// A person has removed a device at the portal.
    INFO DeviceRemoved = "device-removed",
    /// The flow log lacks lines of the last ten seconds: `dropped` lines, and any number whose
    /// notifications the kernel has dropped.
    /// Remedy: Free space on the disk, or put the file on a faster one.
    WARN FlowLogIncomplete = "flow-log-incomplete",
    /// The kernel's data plane cannot have its firewall for access rules. The member has removed
    /// the Child SAs of connections with `access_rules` from the kernel, and installs no others.
    /// Remedy: Use a kernel with nf_tables and its `limit` module. Once the kernel takes the
    /// firewall, the member ends those SAs, so that their clients connect again.
    ERROR AccessUnenforced = "access-unenforced",
}
