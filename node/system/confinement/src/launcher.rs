//! The thread that starts a member's programs.
//!
//! A program inherits the limits of the thread that starts it, and a member's limits are too strict
//! for any program. So one thread is set apart before the last limits are imposed. That thread does
//! no other work.

use crate::HookRules;
use evergate_tasks::Task;
use std::{
    io,
    sync::{Arc, mpsc},
};
use tokio::{
    process::{Child, Command},
    runtime::Handle,
    sync::oneshot,
};

type Job = Box<dyn FnOnce() + Send>;

/// Starts programs on a thread that keeps the limits which its creator had when the launcher was
/// created.
#[derive(Clone, Debug)]
pub struct Launcher(mpsc::Sender<Option<Job>>);

impl Launcher {
    /// Starts the thread, which first runs `prepare`. The thread ends when the last clone is
    /// dropped.
    ///
    /// # Errors
    /// If no thread can be started.
    pub fn start(prepare: impl FnOnce() + Send + 'static) -> io::Result<Self> {
        let (sender, jobs) = mpsc::channel::<Option<Job>>();
        Task::essential("launcher").spawn_thread(move || {
            prepare();
            jobs.into_iter().map_while(|job| job).for_each(|job| job());
        })?;
        Ok(Self(sender))
    }

    /// Ends the thread, for all clones. No program can be started any more.
    pub fn close(&self) {
        // The thread may have ended already.
        let _ = self.0.send(None);
    }

    /// Starts a program.
    ///
    /// # Errors
    /// If the program cannot be run.
    pub async fn spawn(&self, command: Command) -> io::Result<Child> {
        self.spawn_under(None, command).await
    }

    async fn spawn_under(
        &self,
        rules: Option<Arc<HookRules>>,
        mut command: Command,
    ) -> io::Result<Child> {
        let runtime = Handle::current();
        let (answer, answered) = oneshot::channel();
        let spawn = move || {
            let _entered = runtime.enter();
            let enforced = rules.map_or(Ok(()), |rules| rules.enforce());
            let _ = answer.send(enforced.and_then(|()| command.spawn()));
        };
        // Rules cannot be lifted, so each program has a thread to itself for a moment.
        let job = move || drop(Task::contained("launch").spawn_thread(spawn));
        // Whatever fails on the way drops `answer`.
        let _ = self.0.send(Some(Box::new(job)));
        let lost = |_| io::Error::other("there is no thread to start the program");
        answered.await.map_err(lost)?
    }
}

/// The way in which hooks are started.
#[derive(Clone, Debug)]
pub enum HookLauncher {
    /// Hooks are not run, for this reason.
    Refused(String),
    /// Hooks run under these rules.
    Confined(Launcher, Arc<HookRules>),
    /// Hooks run with all the rights of the launcher.
    Trusted(Launcher),
}

impl HookLauncher {
    /// Starts a hook.
    ///
    /// # Errors
    /// If hooks are refused, or this one cannot be confined or run.
    pub(crate) async fn spawn(&self, command: Command) -> io::Result<Child> {
        match self {
            Self::Refused(why) => Err(io::Error::other(why.clone())),
            Self::Confined(launcher, rules) => {
                launcher.spawn_under(Some(Arc::clone(rules)), command).await
            }
            Self::Trusted(launcher) => launcher.spawn(command).await,
        }
    }
}
