use super::*;

fn flows(
    local: &[TrafficSelector],
    remote: &[TrafficSelector],
) -> Result<Vec<PolicyFlow>, PlaneError> {
    super::flows(local, remote, PolicyDirection::Out)
}

fn selector(start: &str, end: &str) -> TrafficSelector {
    TrafficSelector::addresses(start.parse().unwrap(), end.parse().unwrap())
}

fn with_ports(protocol: u8, start_port: u16, end_port: u16) -> TrafficSelector {
    TrafficSelector {
        protocol,
        start_port,
        end_port,
        ..selector("10.0.0.0", "10.0.0.255")
    }
}

fn shown(local: &[TrafficSelector], remote: &[TrafficSelector]) -> Vec<String> {
    let all = flows(local, remote).unwrap();
    all.iter()
        .map(|f| format!("{}-{}", f.local, f.remote))
        .collect()
}

#[test]
fn ranges_become_prefixes_and_families_stay_apart() {
    let local = [
        selector("10.1.0.0", "10.1.0.255"),
        selector("fd00::", "fd00::1"),
    ];
    let remote = [
        selector("10.2.0.1", "10.2.0.2"),
        selector("fd01::", "fd01::"),
    ];
    assert_eq!(
        shown(&local, &remote),
        [
            "10.1.0.0/24-10.2.0.1/32",
            "10.1.0.0/24-10.2.0.2/32",
            "fd00::/127-fd01::/128"
        ]
    );
}

#[test]
fn a_range_of_ports_is_exactly_those_ports() {
    for (start, end) in [
        (80, 80),
        (0, 1023),
        (1, 6),
        (1024, 65_535),
        (0, 65_534),
        (5, 5000),
    ] {
        let all = ports(&with_ports(6, start, end)).unwrap();
        for port in 0..=u16::MAX {
            let matching = all
                .iter()
                .filter(|p| (port ^ p.value) & p.mask == 0)
                .count();
            assert_eq!(
                matching,
                usize::from((start..=end).contains(&port)),
                "{port}"
            );
        }
    }
    assert_eq!(
        ports(&with_ports(6, 0, u16::MAX)).unwrap(),
        [MaskedPort::ANY]
    );
}

#[test]
fn protocols_and_ports_meet() {
    let web = with_ports(6, 80, 80);
    let any = selector("10.0.0.0", "10.0.0.255");
    let all = flows(&[web], &[any]).unwrap();
    let [flow] = all[..] else {
        panic!("not one flow");
    };
    assert_eq!(flow.protocol, 6);
    let out = flow.selector(PolicyDirection::Out);
    assert_eq!(
        (out.sport, out.sport_mask, out.dport_mask),
        (80, u16::MAX, 0)
    );
    let back = flow.selector(PolicyDirection::Forward);
    assert_eq!(
        (back.dport, back.dport_mask, back.sport_mask),
        (80, u16::MAX, 0)
    );
    assert!(flows(&[web], &[with_ports(17, 80, 80)]).unwrap().is_empty());
}

#[test]
fn icmp_has_its_type_and_code_in_both_directions() {
    let echo = with_ports(1, 0x0800, 0x08ff);
    let any = selector("10.0.0.0", "10.0.0.255");
    for (ours, theirs) in [(echo, any), (any, echo), (echo, echo)] {
        let flow = flows(&[ours], &[theirs]).unwrap()[0];
        for direction in [PolicyDirection::Out, PolicyDirection::In] {
            let selector = flow.selector(direction);
            assert_eq!(
                (selector.sport, selector.sport_mask, selector.dport_mask),
                (8, u16::MAX, 0)
            );
        }
    }
}

#[test]
fn policies_pass_the_message_types_that_user_space_does() {
    let ranges = [
        (0, u16::MAX),
        (u16::MAX, 0),
        (0x0304, 0x0500),
        (0x0800, 0x08ff),
        (0xff01, 0xff09),
    ];
    let is = |port: MaskedPort, value: u8| (u16::from(value) ^ port.value) & port.mask == 0;
    for (protocol, codes) in [(1, [0, 3, 4, 255]), (58, [0, 1, 4, 255])] {
        let all = ranges.map(|(first, last)| with_ports(protocol, first, last));
        for (from, to) in all.iter().flat_map(|a| all.iter().map(move |b| (*a, *b))) {
            let sent = super::flows(&[from], &[to], PolicyDirection::Out).unwrap();
            assert_eq!(
                sent,
                super::flows(&[to], &[from], PolicyDirection::In).unwrap()
            );
            for (kind, &code) in (0..=255).flat_map(|kind| codes.iter().map(move |c| (kind, c))) {
                let port = Some(u16::from_be_bytes([kind, code]));
                let expected = from.matches(from.start, protocol, port)
                    && to.receives(&from, to.start, protocol, port);
                let passes = |f: &PolicyFlow| is(f.local_port, kind) && is(f.remote_port, code);
                assert_eq!(
                    sent.iter().any(passes),
                    expected,
                    "{kind}({code}), {from} to {to}"
                );
            }
        }
    }
}

#[test]
fn what_the_kernel_cannot_tell_apart_or_is_too_much_is_refused() {
    let any = selector("10.0.0.0", "10.0.0.255");
    assert!(matches!(
        flows(&[with_ports(6, u16::MAX, 0)], &[any]),
        Err(PlaneError::Unsupported(_))
    ));
    assert!(flows(&[with_ports(47, u16::MAX, 0)], &[any]).is_ok());
    let many = [selector("::1", "ffff:ffff:ffff:ffff:ffff:ffff:ffff:fffe")];
    assert!(matches!(flows(&many, &many), Err(PlaneError::Limit(_))));
}

#[test]
fn narrower_flows_go_first() {
    let flow = |local: &str, remote: &str| PolicyFlow {
        local: local.parse().unwrap(),
        remote: remote.parse().unwrap(),
        ..PolicyFlow::everything(true)
    };
    let wide = flow("10.0.0.0/8", "0.0.0.0/0").priority();
    let narrow = flow("10.0.0.0/8", "10.2.0.0/16").priority();
    let host = PolicyFlow {
        protocol: 6,
        local_port: blocks(80, 80)[0],
        remote_port: blocks(80, 80)[0],
        ..flow("fd00::1/128", "fd00::2/128")
    };
    let marked = |flow: PolicyFlow| PolicyFlow {
        mark: Mark { value: 7, mask: 7 },
        ..flow
    };
    assert!(marked(host).priority() < host.priority());
    assert!(marked(flow("10.0.0.0/8", "0.0.0.0/0")).priority() < wide);
    assert!(marked(flow("10.0.0.0/8", "0.0.0.0/0")).priority() > narrow);
    assert!(host.priority() < narrow && narrow < wide);
    assert!(wide < PolicyFlow::everything(true).priority());
    assert!(PolicyFlow::everything(false).priority() < LOWEST_PRIORITY);
    assert!(host.priority() < 1 << 15);
}

#[test]
fn the_mobility_header_is_selected_whole_or_not_at_all() {
    let flows = |first, last| {
        let selectors = [with_ports(MOBILITY, first, last)];
        super::flows(&selectors, &selectors, PolicyDirection::Out)
    };
    assert_eq!(flows(0, u16::MAX).unwrap().len(), 1);
    assert!(matches!(flows(0, 0x05ff), Err(PlaneError::Unsupported(_))));
}
