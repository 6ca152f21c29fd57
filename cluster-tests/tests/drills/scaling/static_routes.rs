//! The manual's static ECMP routes, on the router alone.

use evergate_cluster_tests::lab::Lab;
use evergate_cluster_tests::pages::{self, Block};
use evergate_cluster_tests::{Result, secs, until};

#[drill]
fn each_path_returns_after_a_reboot_of_its_member() -> Result<()> {
    let mut lab = Lab::new(1500)?;
    let router = |line: &str| lab.exec("gw", &["sh", "-ec", line]);
    for n in 1..=3 {
        router(&format!(
            "ip link add eth{n} up type veth peer name member{n}; ip link set member{n} up; ip addr add 198.51.100.{}/30 dev eth{n}",
            4 * n - 3
        ))?;
    }
    let blocks = pages::section("docs/operate/scaling-out.md", "With static routes")?;
    for (_, line) in blocks.iter().flat_map(Block::steps) {
        router(&line)?;
    }
    let uses_all_but = |down: u8| {
        until(secs(10), "the routes follow the links", || {
            let chosen = router(
                "seq -f 'route get 203.0.113.10 from 192.0.2.%g iif up0' 10 99 | ip -batch -",
            )?;
            Ok((1..=3).all(|n| chosen.contains(&format!("dev eth{n}")) == (n != down)))
        })
    };
    for n in 1..=3 {
        router(&format!("ip link set member{n} down"))?;
        uses_all_but(n)?;
        router(&format!("ip link set member{n} up"))?;
        uses_all_but(0)?;
    }
    lab.passed();
    Ok(())
}
