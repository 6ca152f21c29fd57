//! The fencer of a simulated member: the real order of its duties, on a host where each step may
//! be late or never come.

use crate::{
    conductor::{self, MICRO, MILLI, Pid},
    network::HostId,
    trace::{self, say},
    wire::Wires,
    world::{World, world},
};
use evergate_faults::Faults;
use evergate_fencer::{Ending, FenceHost, FencerError, fence_and_notify};
use evergate_interconnect::{FenceProof, Interconnect};
use std::{sync::Arc, time::Duration};
use tokio::io::AsyncWriteExt;

/// The fault that a fencer suffers, if any.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FencerFault {
    /// Nothing.
    Prompt,
    /// It is dead before the member.
    Absent,
    /// It is still starting, and finds its member dead, and often replaced by another process.
    Starting,
    /// It is stopped just before it closes the switch.
    Stopped,
    /// It dies there.
    DiesAtFence,
    /// It dies after the fence.
    DiesUnheard,
    /// It tells seconds after the fence, when the member's next process may serve or lead.
    Late,
    /// It reaches only some members.
    CutOff,
    /// Somebody repeats its proof seconds later.
    Replayed,
    /// It takes the member's next process, which has the same process ID, for its own. The real one
    /// has descriptors and cannot, but nothing may rest on that.
    ReusedPid,
}

/// Each fault, with its name in the summary.
const FAULTS: [(FencerFault, &str); 10] = [
    (FencerFault::Prompt, "prompt fencer"),
    (FencerFault::Absent, "no fencer"),
    (FencerFault::Starting, "starting fencer"),
    (FencerFault::Stopped, "stopped fencer"),
    (FencerFault::DiesAtFence, "fencer dies before the fence"),
    (FencerFault::DiesUnheard, "fencer dies after the fence"),
    (FencerFault::Late, "late proof"),
    (FencerFault::CutOff, "fencer cut off"),
    (FencerFault::Replayed, "replayed proof"),
    (FencerFault::ReusedPid, "reused process ID"),
];

/// Runs the fencer of a process that has just died, as a process of its own.
pub(crate) fn start(world: &World, host: HostId, proof: FenceProof) {
    let usual = world.is_directed().then_some(FencerFault::Prompt);
    let chosen = world.scene().next_fencer.take().or(usual);
    let chosen = FAULTS.iter().find(|(fault, _)| Some(*fault) == chosen);
    let (fault, what) = *chosen.unwrap_or_else(|| world.scene().random.pick(&FAULTS));
    world.count(what);
    let name = format!("w{}", host + 1);
    let process = conductor::new_process();
    trace::name(process, &name);
    let fence_host = SimulatedFenceHost {
        host,
        process,
        fault,
        proof,
    };
    conductor::spawn(process, name, move || {
        say!("{what}");
        let faults = Faults::from_env().expect("the faults of the members");
        fence_and_notify(&mut *faults.fencer(Box::new(fence_host)));
    });
}

struct SimulatedFenceHost {
    host: HostId,
    process: Pid,
    fault: FencerFault,
    proof: FenceProof,
}

impl SimulatedFenceHost {
    /// Lets a step take its time, which is up to four seconds if the fencer has this fault.
    fn delay(&self, stalls: FencerFault) {
        let (least, most) = match self.fault == stalls {
            true => (20 * MILLI, 4000 * MILLI),
            false => (20 * MICRO, 500 * MICRO),
        };
        let delay = world().scene().random.range(least, most);
        conductor::sleep_until(conductor::now() + delay);
    }

    /// Ends the fencer if it has this fault.
    fn dies_if(&self, fault: FencerFault) {
        if self.fault == fault {
            self.let_go();
            conductor::kill(self.process);
        }
    }

    /// Lets the host's next process install its switch.
    fn let_go(&self) {
        world().scene().hosts[self.host].is_switch_held = false;
    }

    /// Waits for the death of the host's next process, for ten seconds at most.
    fn outlives_next_process(&self) -> bool {
        self.let_go();
        let mut next = None;
        (0..2000).any(|_| {
            conductor::sleep_until(conductor::now() + 5 * MILLI);
            let host = &world().scene().hosts[self.host];
            next = next.or(host.process);
            next.is_some() && host.process.is_none()
        })
    }

    /// The cluster addresses of the members that it reaches.
    fn contacts(&self) -> Vec<String> {
        let mut scene = world().scene();
        let others = scene.hosts.iter().enumerate();
        let others = others.filter(|(at, host)| host.is_member && *at != self.host);
        let mut addresses: Vec<String> =
            others.flat_map(|(_, host)| host.listens.clone()).collect();
        addresses.retain(|_| self.fault != FencerFault::CutOff || scene.random.one_in(2));
        addresses
    }

    /// Sends the proof, and returns how many members took it.
    fn send(&self) -> usize {
        let wires = &Wires {
            host: self.host,
            process: self.process,
            door: Arc::default(),
        };
        let all = self.contacts().into_iter().map(|address| async move {
            let mut link = wires.dial(address).await?;
            link.write_all(self.proof.reveal()).await
        });
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        let runtime = runtime.enable_all().build().expect("a runtime");
        let results = runtime.block_on(futures::future::join_all(all));
        results.into_iter().flatten().count()
    }
}

impl FenceHost for SimulatedFenceHost {
    fn await_end(&mut self) -> Ending {
        self.dies_if(FencerFault::Absent);
        if self.fault == FencerFault::ReusedPid && !self.outlives_next_process() {
            return Ending::Left;
        }
        self.delay(FencerFault::Starting);
        Ending::Died
    }

    fn fence(&mut self) -> Result<(), FencerError> {
        self.delay(FencerFault::Stopped);
        self.dies_if(FencerFault::DiesAtFence);
        let guarded = world().scene().hosts[self.host].guarded.clone();
        let silent: Vec<_> = guarded.into_iter().map(|a| (a, Duration::ZERO)).collect();
        world().allow(self.host, &silent);
        // By then the switch belongs to the fencer of the next process.
        if self.fault != FencerFault::ReusedPid {
            self.let_go();
        }
        self.dies_if(FencerFault::DiesUnheard);
        Ok(())
    }

    fn notify_members(&mut self) -> usize {
        self.delay(FencerFault::Late);
        let told = self.send();
        if self.fault == FencerFault::Replayed {
            self.delay(FencerFault::Replayed);
            self.send();
        }
        told
    }
}
