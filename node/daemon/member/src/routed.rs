//! Lifetimes of routed gateway addresses.
//!
//! A routing daemon announces such an address for as long as the address is on an interface. The
//! dead-man switch keeps a former owner from sending, but not from attracting the traffic. So the
//! address gets a lifetime that is renewed with the lease, and the kernel removes the address if
//! the member is stopped, killed together with its fencer, or cut off.
//!
//! Changing an address takes the kernel's RTNL lock, for which the lease keeper must not wait. The
//! renewals therefore have a thread of their own.

use evergate_catalog::log;
use evergate_host::{Addresses, AssignedAddress, HostError, Switch, boot_time};
use evergate_ike::policy::Policy;
use evergate_sync::{Mutex, MutexGuard};
use evergate_tasks::Task;
use ipnet::IpNet;
use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    net::IpAddr,
    sync::{Arc, mpsc},
    time::Duration,
};

evergate_catalog::limits! {
    /// Time by which the lifetime of a routed gateway address exceeds the lease, before it is
    /// rounded up to seconds. A renewal may be late by a second, and a handover relays as long.
    const MARGIN: Duration = Duration::from_millis(1500);
}

/// The change of a lease's end at which the lifetime is renewed. Routing daemons hear of
/// each renewal.
const STEP: Duration = Duration::from_millis(400);

/// The time after a lease's recorded end from which a missing address is not restored. The kernel
/// removes no address before this time.
const LAPSE: Duration = Duration::from_millis(1400);

/// Whether this is a /32 or /128 of a gateway to which no load balancer forwards.
pub(crate) fn is_routed(policy: &Policy, address: &IpNet) -> bool {
    let mut forwarded = policy.gateways.iter().filter(|g| g.forwarded.is_some());
    address.prefix_len() == address.max_prefix_len()
        && !forwarded.any(|gateway| gateway.outer.contains(address))
}

/// The routed addresses that this process holds, and the ends of their leases.
#[derive(Default)]
pub(crate) struct RoutedAddresses {
    /// On the boot-time clock, and up to [`STEP`] early. Never locked during a system call.
    lease_ends: Mutex<BTreeMap<IpAddr, Duration>>,
    held: Mutex<Vec<AssignedAddress>>,
    /// The addresses that the kernel must not choose as a source.
    deprecated: Mutex<BTreeSet<IpAddr>>,
}

impl RoutedAddresses {
    /// Starts the thread that renews lifetimes, and returns a switch that tells the thread of the
    /// leases. The thread ends with the switch.
    pub(crate) fn follow(
        self: &Arc<Self>,
        switch: Box<dyn Switch>,
        mut addresses: Addresses,
    ) -> io::Result<Box<dyn Switch>> {
        let (wake, woken) = mpsc::sync_channel(1);
        let routed = Arc::clone(self);
        let renew = move || {
            let mut is_failing = false;
            for () in woken {
                let renewed = routed.renew(&mut addresses, &routed.held());
                if let (Err(e), false) = (&renewed, is_failing) {
                    log!(AddressFailed, "cannot renew a gateway address: {e}");
                }
                is_failing = renewed.is_err();
            }
        };
        Task::essential("lifetimes").spawn_thread(renew)?;
        Ok(Box::new(RenewingSwitch {
            switch,
            routed: Arc::clone(self),
            wake,
        }))
    }

    /// Locks the list of addresses to renew. A renewal adds an address that is missing, so the lock
    /// must be held while one is removed.
    pub(crate) fn held(&self) -> MutexGuard<'_, Vec<AssignedAddress>> {
        self.held.lock()
    }

    /// Has renewals mark these addresses as deprecated.
    pub(crate) fn deprecate(&self, addresses: BTreeSet<IpAddr>) {
        *self.deprecated.lock() = addresses;
    }

    /// Renews the lifetimes of those of these addresses that have not lapsed.
    ///
    /// # Errors
    /// The first refusal of the kernel. The other addresses are renewed all the same.
    pub(crate) fn renew(
        &self,
        addresses: &mut Addresses,
        places: &[AssignedAddress],
    ) -> Result<(), HostError> {
        let mut outcome = Ok(());
        for place in places {
            let address = place.address.addr();
            let is_deprecated = self.deprecated.lock().contains(&address);
            if let Some(lifetime) = self.lifetime(address, boot_time()) {
                outcome = outcome.and(addresses.set_lifetime(place, lifetime, is_deprecated));
            }
        }
        outcome
    }

    /// The lifetime that an address should have now, or `None` if its lease has lapsed.
    pub(crate) fn lifetime(&self, address: IpAddr, now: Duration) -> Option<Duration> {
        let end = *self.lease_ends.lock().get(&address)?;
        (now < end.saturating_add(LAPSE)).then(|| end.saturating_add(MARGIN).saturating_sub(now))
    }

    /// Records the time left of leases, and returns whether a renewal is due.
    fn record(&self, leases: &[(IpAddr, Duration)], now: Duration) -> bool {
        let mut ends = self.lease_ends.lock();
        let mut is_due = false;
        ends.retain(|_, end| now < end.saturating_add(LAPSE));
        for (address, left) in leases.iter().filter(|(_, left)| !left.is_zero()) {
            let end = now.saturating_add(*left);
            // The endless lease of a sole member becomes shorter when another joins.
            let differs = |known: &Duration| known.abs_diff(end) > STEP;
            if ends.get(address).is_none_or(differs) {
                ends.insert(*address, end);
                is_due = true;
            }
        }
        is_due
    }
}

/// A dead-man switch whose refreshes also renew the lifetimes.
struct RenewingSwitch {
    switch: Box<dyn Switch>,
    routed: Arc<RoutedAddresses>,
    wake: mpsc::SyncSender<()>,
}

impl Switch for RenewingSwitch {
    fn guard(&mut self, addresses: &[IpAddr]) -> Result<(), HostError> {
        self.switch.guard(addresses)
    }

    fn refresh(&mut self, changes: &[(IpAddr, Duration)]) -> Result<(), HostError> {
        let refreshed = self.switch.refresh(changes);
        if self.routed.record(changes, boot_time()) {
            // If the channel is full, a renewal is pending.
            let _ = self.wake.try_send(());
        }
        refreshed
    }

    fn restore(&mut self) -> Result<bool, HostError> {
        self.switch.restore()
    }

    fn close(self: Box<Self>) {
        self.switch.close();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lifetime_outlasts_the_lease_by_a_second_and_is_not_renewed_without_one() {
        let routed = RoutedAddresses::default();
        let ms = Duration::from_millis;
        let address = IpAddr::from([192, 0, 2, 2]);
        let lease = ms(350);
        assert_eq!(routed.lifetime(address, ms(0)), None);
        let mut expiry = ms(0);
        let mut renewals = 0;
        for now in (0..=250).map(|n| ms(40 * n)) {
            if routed.record(&[(address, lease)], now) {
                expiry = now + routed.lifetime(address, now).unwrap();
                renewals += 1;
            }
            assert!(expiry > now + lease + ms(1000), "at {now:?}");
        }
        assert!(renewals < 25, "{renewals} renewals in 10 s");
        assert!(!routed.record(&[(address, ms(0))], ms(10_040)));
        assert!(routed.lifetime(address, ms(11_040)).is_some());
        assert_eq!(routed.lifetime(address, expiry), None);
        assert!(routed.record(&[(address, lease)], expiry));
        assert!(routed.record(&[(address, Duration::MAX)], expiry));
        assert!(routed.record(&[(address, lease)], expiry));
    }
}
