//! The API's own thread. It has a low priority, so that a long list takes the CPU time that
//! packets and IKE leave.
//!
//! Only the work that grows with a list runs there: making its items, encoding them, TLS and the
//! socket. A call itself runs on the member's runtime, and so does every task that it starts.

use crate::AdminError;
use evergate_gateway::admission::exchanges::spawn_low_priority;
use evergate_tasks::Task;
use futures::stream;
use http_body_util::StreamBody;
use std::{future::pending, io, pin::Pin, sync::mpsc, time::Duration};
use tokio::{
    runtime::{Builder, Handle},
    sync::{Semaphore, oneshot},
};
use tonic::{body::Body, codegen::Body as _};

/// The time that the end of the process waits for the thread, which may get little CPU time.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// Ends the thread when it is dropped, and waits for that.
struct Stopper {
    stop: Option<oneshot::Sender<()>>,
    /// Disconnects when the thread's runtime is gone.
    stopped: mpsc::Receiver<()>,
}

impl Drop for Stopper {
    fn drop(&mut self) {
        self.stop = None;
        let _ = self.stopped.recv_timeout(STOP_TIMEOUT);
    }
}

/// Starts the thread, which ends with the current runtime, and returns the thread's runtime.
pub async fn start() -> io::Result<Handle> {
    let (reply, started) = oneshot::channel();
    let (stop, stopping) = oneshot::channel();
    let (alive, stopped) = mpsc::channel();
    spawn_low_priority(Task::essential("api"), move || {
        match Builder::new_current_thread().enable_all().build() {
            Ok(runtime) => {
                let _ = reply.send(Ok(runtime.handle().clone()));
                let _ = runtime.block_on(stopping);
            }
            Err(error) => drop(reply.send(Err(error))),
        }
        drop(alive);
    })?;
    // Responses wait for timers of the member's runtime, which panic if they are polled after its
    // end. A runtime drops its tasks before its timers, so the thread is gone by then.
    let stopper = Stopper {
        stop: Some(stop),
        stopped,
    };
    Task::essential("api-stopper").spawn(async move {
        let _stopper = stopper;
        pending::<()>().await;
    });
    started.await.map_err(io::Error::other)?
}

/// A response whose tasks go to the `member`'s runtime, on whichever thread it is made. A list may
/// be the first to open a connection to another member, which others then share.
pub fn spawning_on(member: Handle, mut body: Body) -> Body {
    // A status without messages must stay one: its headers end the response.
    if body.is_end_stream() {
        return body;
    }
    Body::new(StreamBody::new(stream::poll_fn(move |cx| {
        let _entered = member.enter();
        Pin::new(&mut body).poll_frame(cx)
    })))
}

/// Runs work whose time grows with the policy on another thread than those of the IKE workers.
pub async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, AdminError> {
    // Handshakes sign and verify on the same pool. The permit is held by the work, not by the call,
    // since the work goes on when its call is cancelled.
    static TURNS: Semaphore = Semaphore::const_new(2);
    let turn = TURNS.acquire().await;
    let work = move || {
        let _turn = turn;
        work()
    };
    let done = Task::contained("api-work").spawn_blocking(work).await;
    done.map_err(|error| AdminError::Internal(error.to_string()))
}
