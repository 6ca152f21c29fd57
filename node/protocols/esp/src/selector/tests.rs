use super::*;
use std::net::IpAddr;

fn address(text: &str) -> IpAddr {
    text.parse().unwrap()
}

#[test]
fn directions_swap_the_sides() {
    let selectors = Selectors {
        local: vec![TrafficSelector::addresses(
            address("10.0.0.0"),
            address("10.0.0.255"),
        )]
        .into(),
        remote: vec![TrafficSelector {
            protocol: 6,
            start_port: 22,
            end_port: 22,
            ..TrafficSelector::addresses(address("192.0.2.1"), address("192.0.2.1"))
        }]
        .into(),
    };
    let out = PacketSelectors {
        source: address("10.0.0.3"),
        destination: address("192.0.2.1"),
        protocol: 6,
        ports: Some((5000, 22)),
    };
    let back = PacketSelectors {
        source: out.destination,
        destination: out.source,
        protocol: 6,
        ports: Some((22, 5000)),
    };
    assert!(selectors.match_outbound(&out) && selectors.match_inbound(&back));
    assert!(!selectors.match_outbound(&back) && !selectors.match_inbound(&out));
    assert!(
        !Selectors::default().match_outbound(&out),
        "no selector admits nothing"
    );
}
