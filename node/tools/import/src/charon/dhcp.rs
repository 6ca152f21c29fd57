//! The plugin `dhcp`, which is a pool of that name.

use crate::{NoteKind::Changed, translate::pool::DHCP, tree::Section};

/// Adds the pool if a connection names it, and no pool of the source has its name.
pub(super) fn add_pool(daemon: &mut Section, root: &mut Section) {
    let named = root.group_mut("connections").find_map(|connection| {
        let pools = connection.get("pools")?;
        pools
            .items()
            .any(|name| name == DHCP)
            .then(|| pools.clone())
    });
    let Some(named) = named.filter(|_| root.group_mut("pools").all(|pool| pool.name != DHCP))
    else {
        return;
    };
    let pool = root
        .section("pools", &named.origin)
        .section(DHCP, &named.origin);
    let server = daemon.take("plugins.dhcp.server");
    let server = server.unwrap_or_else(|| named.reworded("", "255.255.255.255"));
    pool.set(server.reworded(crate::translate::pool::DHCP_SERVER, &server.value));
    if server.value == "255.255.255.255" {
        pool.remark(Changed, "a standalone member needs dhcp.relay_address, its address on the link of the DHCP server");
    }
    // We always relay, and always go by the identity.
    for key in ["force_server_address", "use_server_port", "identity_lease"] {
        daemon.take(&format!("plugins.dhcp.{key}"));
    }
    pool.remark(Changed, "the DHCP server sees a relay agent, and clients with other identifiers: reservations must be made anew");
}
