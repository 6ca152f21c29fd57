//! Concurrent execution of tasks.

use super::task::{Outcome, Part, Played, Task};
use super::{background_load::BackgroundLoad, guest};
use evergate_sync::Mutex;
use std::panic::resume_unwind;
use std::thread;

/// Runs tasks in order, `lanes` at a time, and reports each result.
pub(crate) fn play(tasks: Vec<Task>, lanes: usize, tell: impl Fn(&Played) + Sync) -> Vec<Played> {
    let tasks = Mutex::new(tasks.into_iter());
    let next = || {
        let mut tasks = tasks.lock();
        tasks.next()
    };
    let lane = || {
        let mut played = Vec::new();
        while let Some(task) = next() {
            let this = task.run();
            tell(&this);
            played.push(this);
        }
        played
    };
    thread::scope(|scope| {
        let lanes: Vec<_> = (0..lanes).map(|_| scope.spawn(lane)).collect();
        // A lane that panicked must not take its failures out of the report.
        let joined = lanes.into_iter().map(|lane| lane.join());
        joined
            .flat_map(|lane| lane.unwrap_or_else(|panic| resume_unwind(panic)))
            .collect()
    })
}

/// Retries, one at a time, the tasks that may have failed because the machine was busy.
pub(crate) fn again(played: &mut [Played]) {
    let has_failed = |this: &Played| matches!(this.outcome, Outcome::Failed(_)) && this.task.again;
    if !played.iter().any(has_failed) {
        return;
    }
    let background_load = BackgroundLoad::detect();
    for this in played {
        if let Outcome::Failed(why) = &this.outcome
            && this.task.again
        {
            println!("again, by itself: {}", this.task.name);
            let before = Some(why.clone());
            let mut task = this.task.clone();
            if let Some(background_load) = &background_load {
                background_load.make_patient(&mut task);
            }
            task.niceness = 0;
            let mut second = match task.part {
                Part::Guest if task.name != guest::SELF_CHECK => guest::play(&[task]),
                _ => play(vec![task], 1, say),
            };
            if let Some(second) = second.pop() {
                *this = Played { before, ..second };
            }
        }
    }
}

/// Prints one line per task, plus the end of its output if it failed.
pub(crate) fn say(played: &Played) {
    let (seconds, cpu) = (played.took.as_secs_f32(), played.cpu.as_secs_f32());
    let name = &played.task.name;
    match &played.outcome {
        Outcome::Passed => println!("ok {seconds:7.1} s {cpu:6.1} s of CPU  {name}"),
        Outcome::Broken(why) | Outcome::Failed(why) => {
            println!(
                "-- {seconds:7.1} s {cpu:6.1} s of CPU  {name}: {why}\n{}\n--",
                played.said
            );
        }
    }
}
