//! Messages that a member sends on behalf of peers with addresses from pools, and to them: proxy
//! ARP and neighbour discovery on its links, and answers to DHCPINFORM in their tunnels.

mod inform;
mod neighbours;

use crate::{cluster::MemberContext, gateways::Gateways};
use evergate_catalog::log;
use evergate_ike::{policy::Pool, record::Record};
use evergate_state::State;
use evergate_tasks::{Task, restarting};
use std::{net::IpAddr, sync::Arc, time::Duration};
use tokio::time::sleep;

/// Delay before a service that has failed starts again.
const RETRY: Duration = Duration::from_secs(10);

/// Starts both services. Each has its sockets only while a pool needs it.
pub(crate) fn serve(member: &MemberContext, tun: &str) {
    let gateways = Arc::clone(&member.gateways);
    let replica = member.replica.clone();
    let proxy = async move {
        let run = || neighbours::run(&gateways, &replica);
        restarting("neighbour-proxy", || {
            while_needed(&gateways, "proxy_arp", |pool| pool.proxy_arp, run)
        })
        .await;
    };
    let gateways = Arc::clone(&member.gateways);
    let tun = tun.to_owned();
    let dhcp = async move {
        let run = || inform::run(&gateways, &tun);
        restarting("dhcp-inform", || {
            while_needed(&gateways, "dhcp_inform", |pool| pool.dhcp_inform, run)
        })
        .await;
    };
    let stop = &member.stopping;
    let tasks = &member.tasks;
    Task::essential("neighbour-proxy").spawn_until(tasks, stop, proxy);
    Task::essential("dhcp").spawn_until(tasks, stop, dhcp);
}

async fn while_needed<F: Future<Output = anyhow::Result<!>>>(
    gateways: &Gateways,
    key: &str,
    needs: fn(&Pool) -> bool,
    run: impl Fn() -> F,
) {
    loop {
        until_needed(gateways, needs, true).await;
        tokio::select! {
            () = until_needed(gateways, needs, false) => continue,
            Err(e) = run() => log!(PoolServiceFailed, "cannot open the socket for {key}: {e:#}"),
        }
        sleep(RETRY).await;
    }
}

async fn until_needed(gateways: &Gateways, needs: fn(&Pool) -> bool, so: bool) {
    gateways
        .until_policy(|policy| policy.pools.iter().any(needs) == so)
        .await;
}

/// The SA that receives the packets for a leased address, if this member serves the SA and has the
/// lease of its gateway. If there are several SAs, as during a reauthentication or a redirect, the
/// latest one is returned.
fn receiver(gateways: &Gateways, address: IpAddr) -> Option<Arc<Record>> {
    let latest = |state: &State| {
        let holders = state.lease_of(address)?.holders();
        let holders = holders.filter_map(|sa| state.sa(sa));
        holders.max_by_key(|record| record.created).cloned()
    };
    let record = gateways.parts.log.read(latest)?;
    let service = gateways.get(record.gateway)?;
    gateways.is_served(&service).then_some(record)
}
