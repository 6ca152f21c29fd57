//! IP-TFS: negotiation, fallback and rekeying.

use super::{bench::Pair, takeover::kill_everywhere_in};
use crate::{
    policy::{ChildMode, Childless, Connection},
    sa::{SaCommand, aggfrag},
    wire::{Notify, NotifyType, Payload, Protocol},
};
use evergate_model::{IptfsSettings, Mode};
use std::time::Duration;

fn settings(kbit_per_second: u32) -> IptfsSettings {
    IptfsSettings {
        kbit_per_second,
        ..IptfsSettings::default()
    }
}

fn on_demand(c: &mut Connection) {
    c.children[0].mode = ChildMode::Iptfs(settings(0));
}

fn paced(c: &mut Connection) {
    c.children[0].mode = ChildMode::Iptfs(settings(1000));
}

fn plain(_: &mut Connection) {}

/// The modes of all Child SAs, first those of `a`.
fn modes(pair: &Pair) -> Vec<Mode> {
    let all = pair.a.children().iter().chain(pair.b.children());
    all.map(|child| child.mode).collect()
}

#[test]
fn each_end_keeps_its_own_settings_through_rekeys() {
    for childless in [Childless::Allow, Childless::Prefer] {
        let initiator = |c: &mut Connection| {
            on_demand(c);
            c.childless = childless;
        };
        let mut pair = Pair::with(initiator, paced);
        pair.connect();
        for by_b in [false, true] {
            let spi = pair.end(by_b).children()[0].spi_in;
            pair.command(by_b, SaCommand::RekeyChild(spi));
            pair.settle();
            pair.pass(Duration::from_secs(5));
            assert_ne!(pair.end(by_b).children()[0].spi_in, spi);
            assert_eq!(modes(&pair), [0, 1000].map(|n| Mode::Iptfs(settings(n))));
        }
    }
}

#[test]
fn what_only_one_end_wants_is_a_tunnel() {
    for mut pair in [Pair::with(on_demand, plain), Pair::with(plain, on_demand)] {
        pair.connect();
        assert_eq!(modes(&pair), [Mode::Tunnel; 2]);
    }
}

#[test]
fn a_paced_child_is_never_an_ordinary_tunnel() {
    for mut pair in [Pair::with(paced, plain), Pair::with(plain, paced)] {
        pair.start();
        pair.settle();
        assert_eq!(modes(&pair), []);
        let told = format!("{:?}{:?}", pair.a.events, pair.b.events);
        assert!(told.contains("NoIptfs"), "{told}");
    }
}

#[test]
fn a_peer_that_cannot_reassemble_gets_no_fragments() {
    let pair = Pair::with(on_demand, plain);
    let config = &pair.a.policy.connections[0].children[0];
    let request = Payload::Notify(Notify {
        protocol: Protocol(0),
        spi: Vec::new(),
        kind: NotifyType::USE_AGGFRAG,
        data: vec![1],
    });
    let expected = IptfsSettings {
        fragmentation: false,
        ..settings(0)
    };
    let mode = aggfrag::mode_with(config, &[request], Mode::Tunnel);
    assert_eq!(mode, Ok(Mode::Iptfs(expected)));
}

#[test]
fn whoever_takes_over_goes_on_with_it() {
    let make = || Pair::with(paced, paced);
    let rekey = |pair: &mut Pair| {
        let spi = pair.a.children()[0].spi_in;
        pair.command(false, SaCommand::RekeyChild(spi));
    };
    kill_everywhere_in(make, rekey, 1);
}
