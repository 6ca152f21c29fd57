//! Prints the cost of one address lease with 1, 1,000 and 60,000 existing leases, in a /16 and in a
//! /64.
//!
//! `cargo xtask measure pools` runs this program.
//!
//! Each step applies two commands: a peer that was never seen gets an address, and the oldest lease
//! ends. Before anything is timed, as many peers come and go as the state remembers, so that each
//! step also has to forget one. The sizes take turns; the figure is the median of the rounds.

#![allow(clippy::print_stdout, clippy::unwrap_used, missing_docs)]
#![expect(clippy::disallowed_methods, reason = "it measures time")]

use evergate_ike::{
    identity::Identity,
    policy::{Policy, Pool},
};
use evergate_model::{GatewayId, SaId, UnixMillis};
use evergate_state::{Command, Entry, MAX_FORMER, Outcome, State};
use std::{net::IpAddr, sync::Arc, time::Instant};

const GATEWAY: GatewayId = GatewayId(0);
const LEASES: [u64; 3] = [1, 1_000, 60_000];
const STEPS: u32 = 2_000;
const POOLS: [(&str, &str, &str); 2] = [
    ("/16", "10.9.0.1", "10.9.255.254"),
    ("/64", "fd09::1", "fd09::ffff:ffff:ffff:ffff"),
];

/// A state with a steady number of leases.
struct Crowd {
    state: State,
    any: IpAddr,
    leases: u64,
    came: u64,
}

impl Crowd {
    fn new(pool: &Pool, leases: u64) -> Self {
        let any = if pool.first.is_ipv4() {
            "0.0.0.0"
        } else {
            "::"
        };
        let mut crowd = Self {
            state: State::new(),
            any: any.parse().unwrap(),
            leases,
            came: 0,
        };
        crowd.apply(Command::RegisterMember {
            member: "m".into(),
            incarnation: 1,
        });
        crowd.apply(Command::AssignGateway {
            gateway: GATEWAY,
            member: "m".into(),
            incarnation: 1,
            expected_epoch: 0,
        });
        crowd.apply(Command::SetPolicy {
            expected: 0,
            author: String::new(),
            policy: Arc::new(Policy {
                pools: vec![pool.clone()],
                ..Policy::default()
            }),
        });
        for _ in 0..leases + MAX_FORMER as u64 {
            crowd.step();
        }
        assert_eq!(crowd.state.leases().len() as u64, leases);
        crowd
    }

    fn apply(&mut self, command: Command) {
        let outcomes = self.state.apply(&Entry {
            at: UnixMillis(0),
            commands: vec![command],
        });
        assert!(!matches!(outcomes[0], Outcome::Refused(_)), "{outcomes:?}");
    }

    fn step(&mut self) {
        self.came += 1;
        self.apply(Command::LeaseAddresses {
            epoch: 1,
            sa: SaId(self.came),
            gateway: GATEWAY,
            identity: Identity::Email(format!("user{}@example.org", self.came).into()),
            pools: vec!["p".into()],
            v4: Some(self.any).filter(IpAddr::is_ipv4),
            v6: Some(self.any).filter(IpAddr::is_ipv6),
            takes_over: true,
            terms: Box::default(),
        });
        self.apply(Command::RemoveSas {
            gateway: GATEWAY,
            epoch: 1,
            sas: vec![SaId(self.came.saturating_sub(self.leases))],
        });
    }

    /// Microseconds for a step.
    fn round(&mut self) -> f64 {
        let started = Instant::now();
        (0..STEPS).for_each(|_| self.step());
        started.elapsed().as_secs_f64() * 1e6 / f64::from(STEPS)
    }
}

#[derive(clap::Parser)]
struct Args {
    /// Number of rounds
    rounds: usize,
}

fn main() {
    let Args { rounds } = clap::Parser::parse();
    println!("pool  leases  µs for a lease and a release  ratio");
    for (name, first, last) in POOLS {
        let pool = Pool::new("p", first.parse().unwrap(), last.parse().unwrap());
        let mut crowds = LEASES.map(|leases| (Crowd::new(&pool, leases), Vec::new()));
        for _ in 0..rounds.max(1) {
            for (crowd, times) in &mut crowds {
                times.push(crowd.round());
            }
        }
        let medians = crowds.map(|(_, mut times)| {
            times.sort_by(f64::total_cmp);
            times[times.len() / 2]
        });
        for (leases, median) in LEASES.into_iter().zip(medians) {
            let ratio = median / medians[0];
            println!("{name:4}  {leases:6}  {median:28.2}  {ratio:5.2}");
        }
    }
}
