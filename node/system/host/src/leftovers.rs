//! Removes what a member has left in the kernel. Much of that outlives the process on purpose, so
//! that nothing leaks until the next start.

use crate::{
    Addresses, AddressesConfig, HostError, ProtectionConfig, Reception,
    interfaces::Interfaces,
    leak_filter::LeakFilter,
    netlink::Netlink,
    nftables::{NftFamily, Nftables, Transaction},
    other_traffic::remove_sink,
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
    let mut netlink = Netlink::open(config)?;
    if let Ok(mut leak_filter) = LeakFilter::open(config) {
        remove_renamed(config, &leak_filter.former_devices())?;
    }
    remove_sink(&mut netlink, &config.tun_name)?;
    netlink.remove_protection()?;
    Reception::remove_leftovers()?;
    let is_ours = |table: &str| table == "evergate" || is_of(table, &config.tun_name);
    match remove_tables(is_ours) {
        Err(e) if lacks_nftables(&e) => Ok(()),
        removed => removed.map_err(|e| refused("remove the tables of nf_tables", e)),
    }
}

/// Removes the tables and devices that are named after former tunnel devices of this member. The
/// interfaces that it still has must have been adopted.
pub(crate) fn remove_renamed(
    config: &ProtectionConfig,
    former: &[String],
) -> Result<(), HostError> {
    for device in former {
        let old = ProtectionConfig {
            tun_name: device.clone(),
            ..config.clone()
        };
        Interfaces::open(&old)?.remove_other_devices(&[])?;
        remove_sink(&mut Netlink::open(config)?, device)?;
        let removed = remove_tables(|table| is_of(table, device));
        removed.map_err(|e| refused(&format!("remove the tables of {device}"), e))?;
    }
    Ok(())
}

/// Whether a table's name is `evergate-PURPOSE-DEVICE`.
fn is_of(table: &str, device: &str) -> bool {
    let parts = table.strip_prefix("evergate-");
    (parts.and_then(|parts| parts.split_once('-'))).is_some_and(|(_, of)| of == device)
}

fn remove_tables(is_ours: impl Fn(&str) -> bool) -> io::Result<()> {
    let mut nftables = Nftables::open()?;
    let mut transaction = Transaction::default();
    for family in [NftFamily::Inet, NftFamily::Arp, NftFamily::Netdev] {
        for table in nftables
            .tables(family)?
            .iter()
            .filter(|table| is_ours(table))
        {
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
