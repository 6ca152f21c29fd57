//! Counts packets that a host's kernel dropped because a socket or TUN device queue was full.
//!
//! When the machine stalls, the queues of slow readers overflow: strongSwan reads plain ESP from
//! one raw socket that holds about 250 packets. Such loss at the ends of a flow (a peer, or the
//! host that counts datagrams) is not the member's fault, and the kernel reports its amount.

use crate::Result;
use anyhow::Context;
use nix::sched::{CloneFlags, setns};
use std::collections::HashMap;
use std::fs::File;
use std::path::{Path, PathBuf};

/// A host's drop counts by queue.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Counts {
    /// By socket inode.
    sockets: HashMap<u64, u64>,
    /// By the name of the device: packets that were routed to it and were not read in time.
    devices: HashMap<String, u64>,
}

/// Packets dropped since monitoring started.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Dropped {
    /// By sockets that were read too late.
    pub by_sockets: u64,
    /// By TUN devices that were read too late.
    pub by_devices: u64,
}

/// Monitors one host's queues from the time it is created.
#[derive(Debug)]
pub(crate) struct Queues {
    namespace: PathBuf,
    before: Counts,
}

impl Queues {
    /// Starts monitoring the host with this network namespace.
    pub(crate) fn of(namespace: &str) -> Result<Self> {
        let namespace = Path::new("/run/netns").join(namespace);
        let before = Counts::read(&namespace)?;
        Ok(Self { namespace, before })
    }

    /// Returns the drops so far. Closed sockets count as zero.
    pub(crate) fn dropped(&self) -> Result<Dropped> {
        let now = Counts::read(&self.namespace)?;
        Ok(Dropped {
            by_sockets: grown(&self.before.sockets, &now.sockets),
            by_devices: grown(&self.before.devices, &now.devices),
        })
    }
}

fn grown<K: std::hash::Hash + Eq>(before: &HashMap<K, u64>, now: &HashMap<K, u64>) -> u64 {
    now.iter()
        .map(|(key, count)| count.saturating_sub(before.get(key).copied().unwrap_or(0)))
        .sum()
}

impl Counts {
    /// Reads them on a thread that enters the namespace.
    fn read(namespace: &Path) -> Result<Self> {
        std::thread::scope(|scope| {
            scope
                .spawn(|| {
                    let file =
                        File::open(namespace).with_context(|| namespace.display().to_string())?;
                    setns(file, CloneFlags::CLONE_NEWNET)?;
                    let mut counts = Self::default();
                    for table in ["udp", "udp6", "raw", "raw6"] {
                        counts.add_sockets(&proc_net(table)?)?;
                    }
                    counts.add_devices(&proc_net("dev")?)?;
                    Ok(counts)
                })
                .join()
                .map_err(|_| anyhow::anyhow!("reading the queues of a host panicked"))?
        })
    }

    /// Parses `/proc/net/udp` or a similar table: the tenth field is the socket's inode, the last
    /// its drop count.
    fn add_sockets(&mut self, table: &str) -> Result<()> {
        for line in table.lines().skip(1) {
            let words: Vec<&str> = line.split_whitespace().collect();
            let (Some(inode), Some(drops)) = (words.get(9), words.last()) else {
                anyhow::bail!("no line of a table of sockets: {line}");
            };
            let drops = drops.parse().with_context(|| line.to_owned())?;
            self.sockets
                .insert(inode.parse().with_context(|| line.to_owned())?, drops);
        }
        Ok(())
    }

    /// Parses `/proc/net/dev`: eight receive fields, then transmit bytes, packets, errors and
    /// drops. For a TUN device, transmitted packets are those its process reads.
    fn add_devices(&mut self, table: &str) -> Result<()> {
        for line in table.lines().skip(2) {
            let (name, numbers) = line.split_once(':').with_context(|| line.to_owned())?;
            let drops = numbers
                .split_whitespace()
                .nth(11)
                .with_context(|| line.to_owned())?;
            let drops = drops.parse().with_context(|| line.to_owned())?;
            self.devices.insert(name.trim().to_owned(), drops);
        }
        Ok(())
    }
}

fn proc_net(table: &str) -> Result<String> {
    let path = format!("/proc/thread-self/net/{table}");
    match std::fs::read_to_string(&path) {
        // Without IPv6 the kernel has no such table.
        Err(e) if e.kind() == std::io::ErrorKind::NotFound => Ok(String::new()),
        read => read.with_context(|| path),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn drops_of_sockets_and_devices_are_read() -> Result<()> {
        let mut counts = Counts::default();
        counts.add_sockets(concat!(
            "   sl  local_address rem_address   st tx_queue rx_queue tr tm->when retrnsmt   uid  timeout inode ref pointer drops\n",
            "  412: 00000000:01F4 00000000:0000 07 00000000:00000000 00:00000000 00000000     0        0 7712 2 0000000000000000 9\n",
        ))?;
        counts.add_devices(concat!(
            "Inter-|   Receive                                                |  Transmit\n",
            " face |bytes    packets errs drop fifo frame compressed multicast|bytes    packets errs drop fifo colls carrier compressed\n",
            "ipsec0: 1 2 3 4 5 6 7 8 9 10 11 12 13 14 15 16\n",
        ))?;
        assert_eq!(counts.sockets, HashMap::from([(7712, 9)]));
        assert_eq!(counts.devices, HashMap::from([("ipsec0".to_owned(), 12)]));
        Ok(())
    }

    #[test]
    fn what_was_dropped_before_does_not_count() {
        let before = HashMap::from([(1, 5), (2, 7)]);
        let now = HashMap::from([(1, 8), (3, 4)]);
        assert_eq!(grown(&before, &now), 3 + 4);
    }
}
