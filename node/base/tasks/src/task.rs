//! Starts tasks and threads.

use crate::panics::{Scope, is_supervised};
use futures::{FutureExt, future::BoxFuture};
use std::{
    io,
    pin::Pin,
    task::{Context, Poll, ready},
    thread,
};
use tokio::{
    runtime::Handle,
    task::{AbortHandle, JoinHandle, JoinSet},
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

/// A task or a thread that is about to start.
#[must_use]
pub struct Task {
    scope: Scope,
    may_end: Option<Box<dyn Fn() -> bool + Send>>,
    runtime: Option<Handle>,
    thread_name: Option<String>,
}

impl Task {
    /// A task without which the process must not go on.
    pub fn essential(name: &'static str) -> Self {
        Self::new(Scope::new(name, true))
    }

    /// A task that handles one request, connection or SA, or on which no tunnel depends.
    pub fn contained(name: &'static str) -> Self {
        Self::new(Scope::new(name, false))
    }

    fn new(scope: Scope) -> Self {
        Self {
            scope,
            may_end: None,
            runtime: None,
            thread_name: None,
        }
    }

    /// Treats it as a panic if the task returns while `may_end` is false.
    pub fn lasting_until(mut self, may_end: impl Fn() -> bool + Send + 'static) -> Self {
        self.may_end = Some(Box::new(may_end));
        self
    }

    /// Treats it as a panic if the task returns before `stop` is cancelled.
    pub fn until(self, stop: &CancellationToken) -> Self {
        let stop = stop.clone();
        self.lasting_until(move || stop.is_cancelled())
    }

    /// Chooses another runtime than the caller's.
    pub fn on(mut self, runtime: &Handle) -> Self {
        self.runtime = Some(runtime.clone());
        self
    }

    /// Gives a thread another name than the task's, for tools such as `top`.
    pub fn thread_name(mut self, name: impl Into<String>) -> Self {
        self.thread_name = Some(name.into());
        self
    }

    /// Starts a task.
    pub fn spawn<T: Send + 'static>(
        mut self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> JoinHandle<T> {
        self.runtime().spawn(self.supervised(work))
    }

    /// Starts a task for which `tracker` can wait.
    pub fn spawn_tracked<T: Send + 'static>(
        self,
        tracker: &TaskTracker,
        work: impl Future<Output = T> + Send + 'static,
    ) {
        self.spawn_boxed(tracker, Box::pin(work.map(drop)));
    }

    /// Not generic, so that tokio's task is compiled once for all crates.
    fn spawn_boxed(mut self, tracker: &TaskTracker, work: BoxFuture<'static, ()>) {
        self.runtime()
            .spawn(tracker.track_future(Supervised { task: self, work }));
    }

    /// Starts work that has no end of its own, and drops it when `stop` is cancelled. An earlier
    /// return is treated as a panic.
    pub fn spawn_until<T: Send + 'static>(
        self,
        tracker: &TaskTracker,
        stop: &CancellationToken,
        work: impl Future<Output = T> + Send + 'static,
    ) {
        let work = stop.clone().run_until_cancelled_owned(work);
        self.until(stop).spawn_tracked(tracker, work);
    }

    /// Starts a task that is cancelled when `set` is dropped.
    pub fn spawn_in<T: Send + 'static>(
        mut self,
        set: &mut JoinSet<T>,
        work: impl Future<Output = T> + Send + 'static,
    ) -> AbortHandle {
        let runtime = self.runtime();
        set.spawn_on(self.supervised(work), &runtime)
    }

    /// Starts a task in the caller's `LocalSet`.
    pub fn spawn_local<T: 'static>(self, work: impl Future<Output = T> + 'static) -> JoinHandle<T> {
        let work: Pin<Box<dyn Future<Output = T>>> = Box::pin(work);
        tokio::task::spawn_local(Supervised { task: self, work })
    }

    /// Starts work on the runtime's threads for blocking calls.
    pub fn spawn_blocking<T: Send + 'static>(
        mut self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> JoinHandle<T> {
        self.runtime().spawn_blocking(self.supervised_call(work))
    }

    /// Starts a thread.
    ///
    /// # Errors
    /// If the system has no room for one.
    pub fn spawn_thread<T: Send + 'static>(
        mut self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> io::Result<thread::JoinHandle<T>> {
        self.scope = self.scope.of_thread();
        let name = self
            .thread_name
            .take()
            .unwrap_or_else(|| self.scope.name.to_owned());
        thread::Builder::new()
            .name(name)
            .spawn(self.supervised_call(work))
    }

    /// Starts a thread that may borrow from its caller.
    pub fn spawn_scoped<'s, T: Send + 's>(
        self,
        threads: &'s thread::Scope<'s, '_>,
        work: impl FnOnce() -> T + Send + 's,
    ) -> thread::ScopedJoinHandle<'s, T> {
        threads.spawn(self.supervised_call(work))
    }

    fn runtime(&mut self) -> Handle {
        self.runtime.take().unwrap_or_else(Handle::current)
    }

    // With boxes, the runtime's code for a task is compiled once for each type of result.
    fn supervised<T>(
        self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> Supervised<dyn Future<Output = T> + Send> {
        Supervised {
            task: self,
            work: Box::pin(work),
        }
    }

    fn supervised_call<'a, T>(
        self,
        work: impl FnOnce() -> T + Send + 'a,
    ) -> Box<dyn FnOnce() -> T + Send + 'a> {
        Box::new(move || {
            let result = self.scope.run(work);
            self.check_end();
            result
        })
    }

    fn check_end(&self) {
        if is_supervised() && self.may_end.as_ref().is_some_and(|may_end| !may_end()) {
            self.scope.run(|| panic!("the task has ended too early"));
        }
    }
}

/// A future that is polled in the scope of its task.
struct Supervised<F: ?Sized> {
    task: Task,
    work: Pin<Box<F>>,
}

impl<F: Future + ?Sized> Future for Supervised<F> {
    type Output = F::Output;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<F::Output> {
        let scope = self.task.scope;
        let result = ready!(scope.run(|| self.work.as_mut().poll(cx)));
        self.task.check_end();
        Poll::Ready(result)
    }
}
