//! `evergate cleanup`: removes what a stopped or killed member has left in the kernel.

use crate::{addresses::addresses, kernel::protection};
use anyhow::{Context, ensure};
use evergate_config::Config;
use evergate_dataplane::Xfrm;
use std::os::unix::net::UnixStream;

/// Removes the member's addresses, devices, routes, rules, nf_tables tables and kernel SAs. Packets
/// to protected networks then follow the host's own routes, unencrypted.
///
/// # Errors
/// If the member runs, or the kernel refuses a change.
pub fn remove_kernel_state(config: &Config) -> anyhow::Result<()> {
    let member = config.member.as_ref();
    let member = member.context("the configuration has no [member] table")?;
    // An arbiter changes nothing in the kernel, and may share its host with a member.
    if config.is_arbiter() {
        return Ok(());
    }
    ensure!(
        UnixStream::connect(&member.admin_socket).is_err(),
        "a member listens on {}: stop it first",
        member.admin_socket.display()
    );
    let protection = protection(config);
    let addresses = Vec::from_iter(addresses(&config.policy));
    Xfrm::remove_leftovers(&protection)?;
    Ok(evergate_host::remove_leftovers(&protection, &addresses)?)
}
