//! A gateway with tunnels to two strongSwan hosts that both have the address [`FAR`]: the two ends
//! of a cloud's VPN, or two customers with the same network.

use evergate_cluster_tests::Result;
use evergate_cluster_tests::Verdict;
use evergate_cluster_tests::capture::Capture;
use evergate_cluster_tests::connection::Connection;
use evergate_cluster_tests::lab::{Family::V4, Lab};
use evergate_cluster_tests::member::Member;
use evergate_cluster_tests::strongswan::{Esp, StrongSwan};

/// The address behind both peers.
pub(super) const FAR: &str = "10.7.0.1";
/// The numbers of the peers. Their connections are `c1` and `c3`.
pub(super) const PEERS: [u8; 2] = [1, 3];

pub(super) struct TwoSites {
    pub(super) member: Member,
    pub(super) peers: Vec<StrongSwan>,
    capture: Capture,
    pub(super) lab: Lab,
}

impl TwoSites {
    /// Starts all three. `change` gets each connection as the gateway sees it, and its number.
    pub(super) fn start(change: impl Fn(&mut Connection, u8)) -> Result<Self> {
        let mut lab = Lab::new(1500)?;
        let mut peers = Vec::new();
        let mut connections = Vec::new();
        for n in PEERS {
            let host = lab.add_peer(n)?;
            lab.ip(&host, &format!("addr add {FAR} dev lo"))?;
            let mut connection = Connection::peer(n, V4).mirrored();
            connection.local_ts = vec!["0.0.0.0/0".into()];
            connection.remote_ts = vec!["0.0.0.0/0".into()];
            change(&mut connection, n);
            // The peers are route-based too: their own routes come before those of charon.
            let charon = ["routing_table_prio = 40000".to_owned()];
            let theirs = [connection.mirrored()];
            peers.push(StrongSwan::start_with(
                &lab,
                &host,
                Esp::InUdp,
                &theirs,
                &charon,
            )?);
            connections.push(connection);
        }
        // Whatever finds no route into a tunnel leaks here, and the capture shows it.
        lab.ip("gw", "route add default via 192.0.2.1")?;
        lab.sysctl("gw", &["net.ipv4.conf.all.rp_filter=2"])?;
        let capture = Capture::start(&lab)?;
        let member = Member::start(&lab, "gw", &connections, &[])?;
        Ok(Self {
            member,
            peers,
            capture,
            lab,
        })
    }

    /// Returns the output of `ip` on the gateway.
    pub(super) fn ip(&self, arguments: &str) -> Result<String> {
        let command: Vec<&str> = ["ip"].into_iter().chain(arguments.split(' ')).collect();
        self.lab.exec("gw", &command)
    }

    /// Stops all, and checks that nothing crossed the wire in the clear.
    pub(super) fn finish(mut self) -> Result<()> {
        drop((self.member, self.peers));
        self.capture.check(&[])?.verdict()?;
        self.lab.passed();
        Ok(())
    }
}
