//! A firewall with WAN, LAN and DMZ announces all its addresses by MOBIKE, and then restarts.

use crate::credentials::openssl::Files;
use crate::people::laptop::ctl;
use evergate_cluster_tests::connection::SECRET;
use evergate_cluster_tests::lab::Lab;
use evergate_cluster_tests::strongswan::{Esp, StrongSwan};
use evergate_cluster_tests::{Result, secs, until};

#[drill(idle)]
fn a_tunnel_that_we_keep_up_returns() -> Result<()> {
    let mut lab = Lab::new(1500)?;
    let host = lab.add_peer(1)?;
    lab.add_host_behind(1)?;
    lab.ip(&host, "addr add 172.16.9.1/24 dev in0")?;
    lab.ip("gw", "route add default via 192.0.2.99")?;
    let swanctl = format!(
        "connections {{ hq {{ local {{ auth = psk }}\n remote {{ auth = psk }}\n\
         children {{ hq {{ local_ts = 10.10.1.0/24\n remote_ts = 10.10.2.0/24 }} }} }} }}\n\
         secrets {{ ike {{ secret = \"{SECRET}\" }} }}"
    );
    let mut firewall = StrongSwan::shipped(&lab, &host, Esp::Plain, &swanctl)?;
    // Only our own timers are short. `remote_addrs` admits the inner addresses, too.
    let policy = format!(
        "[retransmit]\ntimeout = '1s'\nbase = 1.2\ntries = 6\n[secrets.s]\nsecret = '{SECRET}'\n\
         [connections.branch]\nremote_addrs = ['192.0.2.1', '0.0.0.0/0']\ndpd_delay = '1s'\n\
         children.net = {{ local_ts = ['10.10.2.0/24'], remote_ts = ['10.10.1.0/24'], start_action = 'start' }}"
    );
    let files = Files::made_by("")?;
    let member = files.member(&lab, "gw", &policy)?;
    let carries = || {
        let ping = ["ping", "-c1", "-W1", "10.10.1.10"];
        until(secs(60), "the tunnel carries", || {
            Ok(lab.exec("host", &ping).is_ok())
        })
    };
    carries()?;
    firewall.process().kill9()?;
    let _restarted = StrongSwan::shipped(&lab, &host, Esp::Plain, &swanctl)?;
    until(secs(30), "the connection is not called up", || {
        Ok(ctl(&member, "connections")?
            .to_string()
            .contains("TUNNEL_STATE_UNRESPONSIVE"))
    })?;
    carries()?;
    lab.passed();
    Ok(())
}
