//! Keeps the networks of exclusive interfaces from leaving by any other device. Their blackholes
//! are routes, which any program can remove or override. This table applies regardless of routes,
//! and also after the process is killed.

use super::InterfaceSpec;
use crate::{
    ProtectionConfig,
    leak_filter::PRIORITY,
    nftables::{
        ADDRESS_OFFSETS, Base, Expression, NftFamily, NftKeyType, Nftables, ROOM, Transaction,
    },
    pool_rules::add_sets,
};
use ipnet::IpNet;
use std::io;

/// The chains and hooks, for forwarded and locally generated packets.
const CHAINS: [(&str, u32); 2] = [("forward", 2), ("output", 3)];
/// The names of the sets, for IPv4 and IPv6.
const NETS: [&str; 2] = ["nets4", "nets6"];

/// The table, in the network namespace of the thread that first sets it.
pub(super) struct ExclusiveFilter {
    table: String,
    config: ProtectionConfig,
    /// The socket that owns the table, while there is one.
    socket: Option<Nftables>,
}

impl ExclusiveFilter {
    pub(super) fn new(config: &ProtectionConfig) -> Self {
        Self {
            table: format!("evergate-routed-{}", config.tun_name),
            config: config.clone(),
            socket: None,
        }
    }

    /// Replaces the rules in one transaction, including those of an earlier process.
    pub(super) fn set(&mut self, wanted: &[InterfaceSpec]) -> io::Result<()> {
        if !wanted.iter().any(|spec| spec.exclusive) {
            return self.remove();
        }
        let [owned, shared] = [true, false].map(|owned| self.transaction(wanted, owned));
        let socket = self.socket.take().map_or_else(Nftables::open, Ok)?;
        let socket = self.socket.insert(socket);
        // Only hundreds of interfaces need a buffer this large, and the commit fails if it is too
        // small.
        let _ = socket.set_send_buffer(ROOM);
        // Since Linux 6.9 no other program can change the table while this process lives.
        socket.commit(owned).or_else(|_| socket.commit(shared))
    }

    /// Whether another program has removed the table.
    pub(super) fn is_gone(&mut self) -> bool {
        let socket = self.socket.as_mut();
        let is_there = socket.map(|socket| socket.has_table(NftFamily::Inet, &self.table));
        matches!(is_there, Some(Ok(false)))
    }

    fn remove(&mut self) -> io::Result<()> {
        // Without nf_tables there is nothing to remove.
        let Ok(mut socket) = self.socket.take().map_or_else(Nftables::open, Ok) else {
            return Ok(());
        };
        if !matches!(socket.has_table(NftFamily::Inet, &self.table), Ok(true)) {
            return Ok(());
        }
        let mut transaction = Transaction::default();
        transaction.remove_table(NftFamily::Inet, &self.table);
        socket.commit(transaction)
    }

    fn transaction(&self, wanted: &[InterfaceSpec], owned: bool) -> Transaction {
        let family = NftFamily::Inet;
        let table = self.table.as_str();
        let mut transaction = Transaction::default();
        transaction.replace_table(family, table, owned);
        let exclusive = wanted.iter().filter(|spec| spec.exclusive);
        let networks = exclusive.flat_map(|spec| spec.routes.iter().chain(&spec.blackholes));
        let networks: Vec<IpNet> = networks.copied().collect();
        add_sets(&mut transaction, table, NETS, &networks);
        for (chain, hook) in CHAINS {
            transaction.add_chain(family, table, chain, (hook, PRIORITY), &[]);
            for rule in rules(&self.config, wanted) {
                transaction.add_rule(family, table, chain, &rule);
            }
        }
        transaction
    }
}

/// Packets may leave through any tunnel, since two interfaces may lead to the same site. Packets to
/// other networks are accepted first, so that their cost is independent of the number of
/// interfaces.
fn rules<'a>(config: &'a ProtectionConfig, all: &'a [InterfaceSpec]) -> Vec<Vec<Expression<'a>>> {
    let mut rules = Vec::new();
    for (i, (family, key)) in [(2, NftKeyType::V4), (10, NftKeyType::V6)]
        .into_iter()
        .enumerate()
    {
        let elsewhere = Expression::In {
            base: Base::Network,
            offset: ADDRESS_OFFSETS[i].1,
            key,
            set: NETS[i],
            inverted: true,
        };
        rules.push(vec![
            Expression::NfProto(family),
            elsewhere,
            Expression::Accept,
        ]);
    }
    let devices = all.iter().map(|spec| spec.name.as_str());
    let devices = devices
        .chain([config.tun_name.as_str(), "lo"])
        .map(Expression::To);
    let exempt = devices.chain([Expression::Mark(config.mark, config.mark_mask)]);
    rules.extend(exempt.map(|way| vec![way, Expression::Accept]));
    rules.push(vec![Expression::Count, Expression::Drop]);
    rules
}
