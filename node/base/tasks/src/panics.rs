//! The panic hook, and the scope by which it knows whose panic it has.

use evergate_sync::Mutex;
use std::{
    cell::Cell,
    collections::BTreeMap,
    future::poll_fn,
    panic::{self, AssertUnwindSafe, PanicHookInfo, catch_unwind},
    pin::pin,
    process,
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    task::Poll,
    time::{Duration, Instant},
};

/// The panics of all contained work with one name.
#[derive(Clone, Debug)]
pub struct ContainedPanic {
    /// The name of the work.
    pub name: &'static str,
    /// The source file and line of the last panic. Its message could have a secret, and is only
    /// in the log.
    pub place: String,
    /// The number of panics since the process began.
    pub count: u64,
    /// The time of the last panic.
    pub at: Instant,
}

static IS_SUPERVISED: AtomicBool = AtomicBool::new(false);
static CONTAINED: Mutex<BTreeMap<&'static str, ContainedPanic>> = Mutex::new(BTreeMap::new());

thread_local! {
    static SCOPE: Cell<Scope> = const { Cell::new(Scope::LIBRARY) };
}

/// Makes the calling thread essential, and lets the failures of essential tasks abort the process.
///
/// `report` gets the description of a fatal panic, and of the 1st, 2nd, 4th … contained panic of
/// each name. It must return within a bounded time.
pub fn supervise(report: impl Fn(&str) + Send + Sync + 'static) {
    SCOPE.set(Scope::new("main", true).of_thread());
    IS_SUPERVISED.store(true, Relaxed);
    panic::set_hook(Box::new(move |panic| {
        let Scope {
            name, is_essential, ..
        } = Scope::current();
        if is_essential && is_supervised() {
            report(&format!(
                "the process ends, because its essential task {name:?} {panic}"
            ));
            process::abort();
        }
        if remember(name, panic).is_power_of_two() {
            report(&format!("the process goes on, although {name:?} {panic}"));
        }
    }));
}

/// Treats all further panics as contained. Tasks may fail while their runtimes are shut down.
pub fn end_supervision() {
    IS_SUPERVISED.store(false, Relaxed);
}

/// Returns the contained panics since [`supervise`], by name.
pub fn contained_panics() -> Vec<ContainedPanic> {
    CONTAINED.lock().values().cloned().collect()
}

/// Does the work for one request, datagram or SA. Returns `None` if it panics; the caller must then
/// discard whatever the work may have left half changed.
#[inline]
pub fn contain<T>(name: &'static str, work: impl FnOnce() -> T) -> Option<T> {
    Scope::new(name, false).run(|| catch_unwind(AssertUnwindSafe(work)).ok())
}

/// Like [`contain`], for work that waits.
pub async fn contain_future<F: Future>(name: &'static str, work: F) -> Option<F::Output> {
    let mut work = pin!(work);
    poll_fn(|cx| match contain(name, || work.as_mut().poll(cx)) {
        Some(polled) => polled.map(Some),
        None => Poll::Ready(None),
    })
    .await
}

/// Runs a loop that handles many inputs, and starts it anew a second after a panic.
pub async fn restarting<F: Future>(name: &'static str, mut start: impl FnMut() -> F) {
    while contain_future(name, start()).await.is_none() {
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}

pub(crate) fn is_supervised() -> bool {
    IS_SUPERVISED.load(Relaxed)
}

/// Notes a contained panic, and returns the number of those with its name.
fn remember(name: &'static str, panic: &PanicHookInfo<'_>) -> u64 {
    let mut all = CONTAINED.lock();
    let count = all.get(name).map_or(1, |earlier| earlier.count + 1);
    let place = panic
        .location()
        .map(ToString::to_string)
        .unwrap_or_default();
    let at = Instant::now();
    all.insert(
        name,
        ContainedPanic {
            name,
            place,
            count,
            at,
        },
    );
    count
}

/// The work that a thread is doing.
#[derive(Clone, Copy)]
pub(crate) struct Scope {
    pub(crate) name: &'static str,
    is_essential: bool,
    /// Whether the scope is a whole thread, on which a runtime may also poll a library's tasks.
    is_thread: bool,
}

impl Scope {
    const LIBRARY: Self = Self::new("a library's task", false);

    #[inline]
    pub(crate) const fn new(name: &'static str, is_essential: bool) -> Self {
        Self {
            name,
            is_essential,
            is_thread: false,
        }
    }

    pub(crate) fn of_thread(self) -> Self {
        Self {
            is_thread: true,
            ..self
        }
    }

    fn current() -> Self {
        match SCOPE.get() {
            scope if scope.is_thread && tokio::task::try_id().is_some() => Self::LIBRARY,
            scope => scope,
        }
    }

    #[inline]
    pub(crate) fn run<T>(self, work: impl FnOnce() -> T) -> T {
        let _outer = OuterScope(SCOPE.replace(self));
        work()
    }
}

/// Restores a scope, also after a panic.
struct OuterScope(Scope);

impl Drop for OuterScope {
    #[inline]
    fn drop(&mut self) {
        SCOPE.set(self.0);
    }
}
