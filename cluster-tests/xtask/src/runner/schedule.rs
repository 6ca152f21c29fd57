//! The order of tasks, and which of them share the CPUs.

use super::background_load::BackgroundLoad;
use super::guest;
use super::play::{self, play, say};
use super::report::Stages;
use super::task::{Lane, Played, Task};
use evergate_cluster_tests::Result;
use std::panic::resume_unwind;
use std::thread::{self, ScopedJoinHandle};

/// Patient drills that run side by side on each CPU. A drill waits for most of its time.
const DRILLS_PER_CPU: usize = 4;

/// Idle drills that run side by side, in addition to the patient ones.
const IDLE_DRILLS: usize = 3;

/// Runs all tasks, and then repeats those drills that may have failed through the machine's fault.
pub(super) fn play_all(mut tasks: Vec<Task>, stages: &mut Stages) -> Result<Vec<Played>> {
    let processors = thread::available_parallelism()?.get();
    play::expect(tasks.len());
    tasks.sort_by_key(|task| !task.class.is_long);
    for task in &mut tasks {
        task.niceness = task.lane.niceness();
    }
    if tasks.iter().any(|task| task.lane == Lane::Timed)
        && let Some(background_load) = BackgroundLoad::detect()
    {
        let timed = tasks.iter_mut().filter(|task| task.lane == Lane::Timed);
        timed.for_each(|task| background_load.make_patient(task));
        background_load.keep_level(tasks.iter_mut());
    }
    let of = |lane| Vec::from_iter(tasks.iter().filter(|task| task.lane == lane).cloned());
    let run = |lane, at_once| play(of(lane), at_once, say);
    let machines = if of(Lane::Patient).is_empty() {
        processors
    } else {
        1
    };
    let mut played = thread::scope(|scope| {
        let background = scope.spawn(|| run(Lane::Background, processors));
        let mut played = stages.time("unit tests", || run(Lane::Units, processors));
        played.extend(stages.time("timed drills", || run(Lane::Timed, processors)));
        let guest = scope.spawn(|| guest::play(&of(Lane::Guest), machines));
        let idle = scope.spawn(|| run(Lane::Idle, IDLE_DRILLS));
        played.extend(stages.time("other drills", || {
            let patient = run(Lane::Patient, DRILLS_PER_CPU * processors);
            [patient, join(idle)].concat()
        }));
        played.extend(stages.time("rest of the guest", || join(guest)));
        played.extend(stages.time("rest of the other checks", || join(background)));
        played
    });
    stages.time("repetitions", || play::repeat(&mut played))?;
    Ok(played)
}

/// Waits for a thread. A thread that has panicked must not take its failures out of the report.
pub(super) fn join(thread: ScopedJoinHandle<'_, Vec<Played>>) -> Vec<Played> {
    thread.join().unwrap_or_else(|panic| resume_unwind(panic))
}
