//! Removes what a member has left in the kernel. Much of that outlives the process on purpose, so
//! that nothing leaks until the next start.

use crate::{
    Addresses, AddressesConfig, HostError, ProtectionConfig, Reception,
    interfaces::Interfaces,
    netlink::Netlink,
    nftables::{NftFamily, Nftables, Transaction},
    refused,
};
use ipnet::IpNet;
use std::io;

/// Removes the addresses, tunnel interfaces, routes, rules and nf_tables tables of a member that
/// does not run. `addresses` are those of its virtual gateways, by which they are recognised before
/// Linux 5.18.
///
/// # Errors
/// The first change that the kernel refuses. The dead-man switch is removed last, so it still
/// blocks an address that has stayed.
pub fn remove_leftovers(config: &ProtectionConfig, addresses: &[IpNet]) -> Result<(), HostError> {
    let ours = AddressesConfig {
        origin: AddressesConfig::ORIGIN,
        ..AddressesConfig::default()
    };
    let changes = Addresses::open(ours)?.set(&[], addresses)?;
    if let Some(error) = changes.errors.into_iter().next() {
        return Err(error);
    }
    Interfaces::open(config)?.set(&[], &mut |_| Ok(()))?;
    Netlink::open(config)?.remove_protection()?;
    Reception::remove_leftovers()?;
    match remove_tables(&config.tun_name) {
        Err(e) if lacks_nftables(&e) => Ok(()),
        removed => removed.map_err(|e| refused("remove the tables of nf_tables", e)),
    }
}

/// Removes the dead-man switch, `evergate`, and the tables `evergate-PURPOSE-DEVICE`.
fn remove_tables(device: &str) -> io::Result<()> {
    let is_ours = |table: &&String| {
        let parts = table
            .strip_prefix("evergate-")
            .and_then(|t| t.split_once('-'));
        *table == "evergate" || parts.is_some_and(|(_, of)| of == device)
    };
    let mut nftables = Nftables::open()?;
    let mut transaction = Transaction::default();
    for family in [NftFamily::Inet, NftFamily::Arp, NftFamily::Netdev] {
        for table in nftables.tables(family)?.iter().filter(is_ours) {
            transaction.remove_table(family, table);
        }
    }
    nftables.commit(transaction)
}

fn lacks_nftables(error: &io::Error) -> bool {
    matches!(
        error.raw_os_error(),
        Some(libc::EPROTONOSUPPORT | libc::EINVAL)
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::AddressSide;
    use evergate_netns::in_namespace;

    #[test]
    fn our_addresses_and_tables_go_and_those_of_others_stay() {
        in_namespace(|| {
            let address: IpNet = "192.0.2.2/32".parse().unwrap();
            let config = AddressesConfig {
                outer_interface: Some("lo".into()),
                inner_interface: None,
                origin: AddressesConfig::ORIGIN,
            };
            let mut addresses = Addresses::open(config).unwrap();
            let changes = addresses.set(&[(address, AddressSide::Outer)], &[]);
            assert_eq!(changes.unwrap().added.len(), 1);
            let others = ["filter", "evergate-clear-other0"];
            let mut nftables = Nftables::open().unwrap();
            let mut all = Transaction::default();
            for table in others
                .into_iter()
                .chain(["evergate", "evergate-nat-evergate0"])
            {
                all.add_table(NftFamily::Inet, table);
            }
            all.add_table(NftFamily::Arp, "evergate");
            nftables.commit(all).unwrap();

            remove_leftovers(&ProtectionConfig::default(), &[address]).unwrap();
            assert!(addresses.found(&[address.addr()]).unwrap().is_empty());
            assert_eq!(nftables.tables(NftFamily::Inet).unwrap(), others);
            assert!(nftables.tables(NftFamily::Arp).unwrap().is_empty());
        });
    }
}
