use super::*;
use evergate_netns::in_namespace;

const ADDRESS: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(192, 0, 2, 100));
const HOUR: Duration = Duration::from_secs(3600);

fn switch() -> DeadMan {
    let config = DeadManConfig {
        table: "evergate-test".into(),
        devices: vec![],
    };
    DeadMan::install(config, &[ADDRESS]).unwrap()
}

/// Removes the tables as another program would.
fn remove_tables() -> io::Result<()> {
    let mut transaction = Transaction::default();
    for family in [NftFamily::Inet, NftFamily::Arp] {
        transaction.remove_table(family, "evergate-test");
    }
    Nftables::open().unwrap().commit(transaction)
}

/// Whether the tables are there and have their sets.
fn is_there() -> bool {
    let mut transaction = Transaction::default();
    let other = octets([192, 0, 2, 101].into());
    transaction.add_element(NftFamily::Arp, "evergate-test", GUARDED[0], &other, None);
    Nftables::open().unwrap().commit(transaction).is_ok()
}

#[test]
fn tables_that_others_take_away_are_made_again() {
    in_namespace(|| {
        let mut switch = switch();
        // Simulate a kernel on which anyone can change the tables.
        switch.owned = false;
        switch.make().unwrap();
        assert!(!switch.restore().unwrap(), "nobody did anything");
        switch.refresh(&[(ADDRESS, HOUR)]).unwrap();
        assert!(!switch.restore().unwrap(), "it was itself");
        remove_tables().unwrap();
        assert!(!is_there());
        assert!(switch.restore().unwrap());
        assert!(is_there());
        // An addition also counts as a change.
        assert!(switch.restore().unwrap());
        assert!(!switch.restore().unwrap());
        // The next update notices the loss and still takes effect.
        remove_tables().unwrap();
        switch.guard(&[[192, 0, 2, 7].into()]).unwrap();
        assert!(is_there());
        assert_eq!(switch.guarded.len(), 2);
        assert!(switch.live[&ADDRESS] > boot_time() + HOUR / 2);
        assert!(switch.restore().unwrap(), "it is said once");
    });
}

#[test]
fn where_the_kernel_can_it_lets_nobody_else_touch_them() {
    in_namespace(|| {
        let switch = switch();
        if !switch.owned {
            // Before Linux 6.9 anyone may remove the tables, and the switch must know that.
            return remove_tables().unwrap();
        }
        assert!(remove_tables().is_err() && !is_there());
        // The tables outlive the process, after which anyone can change them.
        drop(switch);
        // A process that another test has forked keeps the socket open until it calls `exec`.
        let end = std::time::Instant::now() + Duration::from_secs(20);
        while !is_there() {
            assert!(std::time::Instant::now() < end, "gone, or still owned");
            std::thread::sleep(Duration::from_millis(10));
        }
        remove_tables().unwrap();
    });
}
