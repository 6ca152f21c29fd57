//! Keeps a port open at the addresses of the gateways that this process serves, while a challenge
//! is pending, and tells the member that orders. The CA may reach any member at a shared address,
//! so all members answer there.

use crate::{
    attempt::{commit, failure},
    listener::{self, Answers},
};
use anyhow::anyhow;
use evergate_catalog::log;
use evergate_handle::{MemberHandle, ServedGateway};
use evergate_ike::policy::Policy;
use evergate_state::{AcmeAttempt, AcmeStep, State, Topic};
use evergate_tasks::Task;
use std::{
    collections::{BTreeMap, btree_map::Entry},
    io::ErrorKind,
    net::{IpAddr, Ipv6Addr, SocketAddr},
    sync::Arc,
    time::Duration,
};
use tokio::sync::watch;
use tokio_util::task::AbortOnDropHandle;

/// The advice for a port that another program has.
const PORT_IN_USE: &str = "; stop the program that has the port, or set another `port` and have \
                           that program forward /.well-known/acme-challenge/ to it";

/// The part that the owner of one gateway has in an order.
struct Duty {
    attempt: AcmeAttempt,
    addresses: Vec<SocketAddr>,
    challenges: Answers,
    /// Whether the state knows that the gateway's challenges are answered.
    is_reported: bool,
    /// Whether this process serves the gateway. Only the owner reports.
    is_owner: bool,
}

/// The open ports.
#[derive(Default)]
struct Listeners {
    open: BTreeMap<SocketAddr, AbortOnDropHandle<()>>,
    answers: watch::Sender<Answers>,
}

/// Runs until the log ends.
pub(crate) async fn run(node: Arc<MemberHandle>) {
    let mut applied = node.replica.follow(Topic::Cluster);
    let mut served = node.served.clone();
    let mut listeners = Listeners::default();
    loop {
        let all = node.replica.read(|state| duties(state, &served.borrow()));
        for closed in listeners.keep_only(&all) {
            // The port is free only when its task has ended.
            closed.abort();
            let _ = closed.await;
        }
        for duty in all {
            let step = match listeners.open(&duty.addresses, &node.me.member) {
                _ if !duty.is_owner => continue,
                Ok(()) if duty.is_reported => continue,
                Ok(()) => AcmeStep::Listening,
                Err(error) => failure(&duty.attempt.name, &error, Duration::ZERO),
            };
            // If this fails, the next change repeats it.
            let _ = commit(&node, &duty.attempt, step).await;
        }
        let changed = tokio::select! {
            changed = applied.changed() => changed,
            changed = served.changed() => changed,
        };
        if changed.is_err() {
            return;
        }
    }
}

fn duties(state: &State, served: &[ServedGateway]) -> Vec<Duty> {
    let mut all = Vec::new();
    let is_owner = |id| served.iter().any(|gateway| gateway.id == id);
    for (wanted, entry) in state.acme().of(state.policy()) {
        let Some(order) = entry.order.as_ref().filter(|o| !o.challenges.is_empty()) else {
            continue;
        };
        let reached = with_shared(state.policy(), served);
        all.extend(reached.iter().map(|gateway| Duty {
            attempt: AcmeAttempt {
                name: wanted.name.clone(),
                number: entry.attempt,
                gateway: gateway.id,
                epoch: gateway.epoch,
            },
            addresses: addresses(gateway, &reached, wanted.port),
            challenges: order.challenges.clone(),
            is_reported: order.listening.contains(&gateway.id),
            is_owner: is_owner(gateway.id),
        }));
    }
    all.retain(|duty| !duty.is_owner || state.is_current_attempt(&duty.attempt));
    all
}

/// The served gateways, and the shared gateways of other members, which have no epoch here.
fn with_shared(policy: &Policy, served: &[ServedGateway]) -> Vec<ServedGateway> {
    let shared = policy.gateways.iter().filter(|g| g.shared);
    let others = shared.filter(|g| served.iter().all(|own| own.id != g.id));
    let others = others.map(|config| ServedGateway {
        id: config.id,
        epoch: 0,
        config: Some(config.clone()),
    });
    served.iter().cloned().chain(others).collect()
}

/// The local addresses at which the CA reaches a gateway. A standalone member, or one behind a load
/// balancer, may be reached at any. That socket then serves all gateways, as it excludes others.
fn addresses(gateway: &ServedGateway, served: &[ServedGateway], port: u16) -> Vec<SocketAddr> {
    let is_anywhere = |g: &ServedGateway| g.config.as_ref().is_none_or(|c| c.forwarded.is_some());
    let hosts: Vec<IpAddr> = match &gateway.config {
        Some(config) if !served.iter().any(is_anywhere) => {
            config.outer.iter().map(|net| net.addr()).collect()
        }
        _ => vec![Ipv6Addr::UNSPECIFIED.into()],
    };
    let at_port = |host| SocketAddr::new(host, port);
    hosts.into_iter().map(at_port).collect()
}

impl Listeners {
    /// Takes over the answers of these duties. Returns the listeners that none of them needs.
    fn keep_only(&mut self, duties: &[Duty]) -> Vec<AbortOnDropHandle<()>> {
        let answers = duties.iter().flat_map(|duty| duty.challenges.clone());
        self.answers.send_replace(answers.collect());
        let is_needed = |address: &SocketAddr| duties.iter().any(|d| d.addresses.contains(address));
        let unneeded = self.open.extract_if(.., |address, _| !is_needed(address));
        unneeded.map(|(_, task)| task).collect()
    }

    fn open(&mut self, addresses: &[SocketAddr], member: &str) -> anyhow::Result<()> {
        for &address in addresses {
            let Entry::Vacant(vacant) = self.open.entry(address) else {
                continue;
            };
            let socket = listener::bind(address).map_err(|error| {
                let advice = match error.kind() {
                    ErrorKind::AddrInUse => PORT_IN_USE,
                    _ => "",
                };
                anyhow!("member {member} cannot answer challenges at {address}: {error}{advice}")
            })?;
            log!(AcmeListening, "answering ACME challenges at {address}");
            let task = Task::contained("acme-listener")
                .spawn(listener::serve(socket, self.answers.subscribe()));
            vacant.insert(AbortOnDropHandle::new(task));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use evergate_ike::policy::{ForwardedPorts, GatewayConfig};
    use evergate_model::GatewayId;

    #[test]
    fn only_the_outer_addresses_are_opened_if_the_member_has_them() {
        let gateway = |forwarded| ServedGateway {
            id: GatewayId(1),
            epoch: 1,
            config: Some(GatewayConfig {
                id: GatewayId(1),
                name: "g".to_owned(),
                outer: vec![
                    "192.0.2.2/24".parse().unwrap(),
                    "2001:db8::2/64".parse().unwrap(),
                ],
                inner: vec!["10.9.0.1/24".parse().unwrap()],
                forwarded,
                hook: None,
                shared: false,
            }),
        };
        let balanced = gateway(Some(ForwardedPorts {
            ike_port: 1500,
            nat_port: 1501,
        }));
        let standalone = ServedGateway {
            config: None,
            ..gateway(None)
        };
        for (served, expected) in [
            (vec![gateway(None)], "[192.0.2.2:80, [2001:db8::2]:80]"),
            (vec![gateway(None), balanced], "[[::]:80]"),
            (vec![standalone], "[[::]:80]"),
        ] {
            let found = addresses(&served[0], &served, 80);
            assert_eq!(format!("{found:?}"), expected);
        }
    }

    #[test]
    fn a_member_without_a_gateway_answers_at_shared_addresses() {
        let gateway = |n: u8, shared| GatewayConfig {
            id: GatewayId(n.into()),
            name: format!("g{n}"),
            outer: vec![IpAddr::from([192, 0, 2, n]).into()],
            inner: Vec::new(),
            forwarded: None,
            hook: None,
            shared,
        };
        let mut policy = Policy::default();
        policy
            .gateways
            .extend([gateway(1, false), gateway(2, true)]);
        let reached = with_shared(&policy, &[]);
        let found = reached.iter().flat_map(|g| addresses(g, &reached, 80));
        assert_eq!(format!("{:?}", Vec::from_iter(found)), "[192.0.2.2:80]");
    }
}
