//! Concurrent execution of tasks, and the repetition of those that failed.

use super::schedule::join;
use super::task::{Lane, Outcome, Played, Task};
use super::{background_load::BackgroundLoad, guest};
use crate::project::kept;
use evergate_cluster_tests::Result;
use evergate_sync::Mutex;
use std::path::PathBuf;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::SystemTime;
use std::{fs, thread};

/// The number of tasks that have ended, and of all that are known so far.
static ENDED: AtomicUsize = AtomicUsize::new(0);
static EXPECTED: AtomicUsize = AtomicUsize::new(0);

/// Adds to the number of tasks in the display of the progress.
pub(crate) fn expect(tasks: usize) {
    EXPECTED.fetch_add(tasks, Ordering::Relaxed);
}

/// Runs tasks in order, `lanes` at a time, and reports each result.
pub(super) fn play(tasks: Vec<Task>, lanes: usize, tell: impl Fn(&Played) + Sync) -> Vec<Played> {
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
        lanes.into_iter().flat_map(join).collect()
    })
}

/// The directory with the log of each failure after which a drill was repeated. No run clears it:
/// whoever has found the cause removes the log.
pub(super) fn repeated() -> PathBuf {
    kept("repeated")
}

/// Repeats, one at a time, the tasks that may have failed because the machine was busy.
pub(super) fn repeat(played: &mut [Played]) -> Result<()> {
    let mut background_load = None;
    for this in played.iter_mut().filter(|this| this.task.again) {
        let Outcome::Failed(why) = &this.outcome else {
            continue;
        };
        let first_failure = Some((why.clone(), keep_log(&this.task, why)?));
        println!("again, by itself: {}", this.task.name);
        expect(1);
        let mut task = this.task.clone();
        if let Some(load) = background_load.get_or_insert_with(BackgroundLoad::detect) {
            load.make_patient(&mut task);
        }
        task.niceness = 0;
        let mut second = match task.lane {
            Lane::Guest => guest::play(&[task], 1),
            _ => play(vec![task], 1, say),
        };
        if let Some(second) = second.pop() {
            *this = Played {
                first_failure,
                ..second
            };
        }
    }
    Ok(())
}

/// Copies the log of a failure to [`repeated`], and returns the copy's path. A drill whose guest
/// has died may have no log.
fn keep_log(task: &Task, why: &str) -> Result<PathBuf> {
    let log = task.log();
    let time = SystemTime::UNIX_EPOCH.elapsed()?.as_secs();
    let name = log.file_name().unwrap_or_default().display();
    let copy = repeated().join(format!("{time}-{name}"));
    let mut text = format!("{}: {why}\n\n", task.name).into_bytes();
    text.extend(fs::read(&log).unwrap_or_default());
    fs::create_dir_all(repeated())?;
    fs::write(&copy, text)?;
    Ok(copy)
}

/// Prints one line per task, plus the end of its output if it failed.
pub(super) fn say(played: &Played) {
    let ended = ENDED.fetch_add(1, Ordering::Relaxed) + 1;
    let expected = EXPECTED.load(Ordering::Relaxed);
    let seconds = played.took.as_secs_f32();
    let cpu = played.cpu.as_secs_f32();
    let name = &played.task.name;
    let line = format!("{ended:3}/{expected} {seconds:6.1} s {cpu:6.1} s of CPU  {name}");
    match &played.outcome {
        Outcome::Passed => println!("ok {line}"),
        Outcome::Broken(why) | Outcome::Failed(why) => {
            println!("-- {line}: {why}\n{}\n--", played.said);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runner::task::Part;

    /// Runs and perhaps repeats a drill that does `first` the first time, and then passes.
    fn twice(name: &str, first: &str) -> Result<Played> {
        let directory = tempfile::tempdir()?;
        let script = format!("[ -e ran ] && exit; touch ran; {first}");
        let command = ["sh", "-c", &script];
        let mut task = Task::new(Part::Drills, name, &command, directory.path().into());
        task.again = true;
        let mut played = [task.run()];
        repeat(&mut played)?;
        let [played] = played;
        Ok(played)
    }

    #[test]
    fn a_loss_is_repeated_and_its_log_is_kept() -> Result<()> {
        let played = twice("runner loss", "echo 'Error: 3 lost'; echo detail; exit 1")?;
        assert_eq!(played.outcome, Outcome::Passed);
        let (why, log) = played.first_failure.expect("it was repeated");
        let kept = fs::read_to_string(&log)?;
        fs::remove_file(log)?;
        assert_eq!(why, "Error: 3 lost");
        assert!(kept.contains("detail"), "{kept}");
        Ok(())
    }

    #[test]
    fn a_broken_invariant_is_not_repeated() -> Result<()> {
        let said = "echo 'BROKEN INVARIANT (no packet twice or changed): 1'; exit 1";
        let played = twice("runner duplicate", said)?;
        assert!(matches!(played.outcome, Outcome::Broken(_)));
        assert_eq!(played.first_failure, None);
        Ok(())
    }
}
