//! The admin API: the real server on the Unix sockets of each simulated member, and the generated
//! client.

use super::{Result, millis, now, pass, secs};
use anyhow::{bail, ensure};
use evergate_admin::{Listeners, ReloadSignals};
use evergate_ike::policy::Policy;
use evergate_member::running::RunningMember;
use evergate_proto::admin::admin_client::AdminClient;
use evergate_simulation::directed::SimulatedHost;
use evergate_state::{Command, State};
use evergate_sync::Mutex;
use futures::{FutureExt, TryStreamExt, future::LocalBoxFuture};
use std::{
    fmt::Debug,
    fs,
    pin::pin,
    sync::{Arc, LazyLock},
    time::Duration,
};
use tokio::runtime::{Builder, Runtime};
use tonic::{
    Request, Response, Status, Streaming,
    service::{Interceptor, interceptor::InterceptedService},
    transport::{Channel, Endpoint},
};

const ADMIN_SOCKET: &str = "admin.sock";
const CONSOLE_SOCKET: &str = "console.sock";

/// The time after which a call counts as hung. The longest timeout of the server is a minute.
const CALL_TIMEOUT: Duration = secs(120);

/// Runs the connections of the client. Its thread belongs to the simulation, as all threads do.
static RUNTIME: LazyLock<Runtime> = LazyLock::new(|| {
    let mut builder = Builder::new_multi_thread();
    let runtime = builder.worker_threads(1).enable_all().build();
    runtime.expect("a runtime")
});

/// The versions of the policy that the next member to start commits, past the door.
pub(super) static UNGUARDED: Mutex<Vec<Policy>> = Mutex::new(Vec::new());

/// The generated client.
pub(crate) type Client = AdminClient<InterceptedService<Channel, Caller>>;

/// Starts the API with its background tasks, as `evergate run` does.
pub(super) fn serve(member: Arc<RunningMember>) -> LocalBoxFuture<'static, Result<()>> {
    Box::pin(async move {
        let unguarded = std::mem::take(&mut *UNGUARDED.lock());
        for policy in unguarded {
            let set = Command::unguarded_policy(
                member.replica.read(State::policy_version),
                Arc::new(policy),
            );
            member.replica.propose(vec![set]).await?;
        }
        let socket = member.state_dir.join(ADMIN_SOCKET);
        let console = member.state_dir.join(CONSOLE_SOCKET);
        // A simulated death closes no descriptor, so an earlier process would seem to listen.
        for stale in [&socket, &console] {
            let _ = fs::remove_file(stale);
        }
        let listeners = Listeners {
            socket: &socket,
            console: Some(&console),
            portal: None,
            tcp: None,
        };
        let signals = ReloadSignals {
            hangup: Arc::default(),
            credentials: Arc::default(),
        };
        evergate_admin::serve(member, None, listeners, signals).await
    })
}

/// Somebody who calls the API of one member.
#[derive(Clone, Debug)]
pub(crate) struct Caller {
    pub(super) host: SimulatedHost,
    /// The caller's token. Without one, the caller is the local administrator.
    pub(super) token: Option<String>,
}

impl Caller {
    /// Makes a call, and lets time pass until it is answered.
    pub(crate) fn call<T>(
        &self,
        call: impl AsyncFnOnce(&mut Client) -> Result<Response<T>, Status>,
    ) -> Result<T, Status> {
        let mut client = self.connect()?;
        self.wait(call(&mut client)).map(Response::into_inner)
    }

    /// Makes a call that is answered by a stream, and returns all its items.
    pub(crate) fn list<T>(
        &self,
        call: impl AsyncFnOnce(&mut Client) -> Result<Response<Streaming<T>>, Status>,
    ) -> Result<Vec<T>, Status> {
        let mut client = self.connect()?;
        let items = self.wait(call(&mut client))?.into_inner();
        self.wait(items.try_collect())
    }

    fn connect(&self) -> Result<Client, Status> {
        // On the console's socket a caller has only the role of its token.
        let socket = self.token.as_ref().map_or(ADMIN_SOCKET, |_| CONSOLE_SOCKET);
        let address = format!("unix://{}", self.host.directory().join(socket).display());
        let channel = self.wait(async {
            let connected = async { Endpoint::from_shared(address)?.connect().await }.await;
            connected.map_err(|error| Status::unavailable(format!("{error:?}")))
        })?;
        Ok(AdminClient::with_interceptor(channel, self.clone()))
    }

    /// Polls a future on the thread of the story, which also has to keep the world going.
    fn wait<T>(&self, future: impl Future<Output = Result<T, Status>>) -> Result<T, Status> {
        let _entered = RUNTIME.enter();
        let mut future = pin!(future);
        let end = now() + CALL_TIMEOUT;
        while self.host.has_api() && now() < end {
            if let Some(answer) = future.as_mut().now_or_never() {
                return answer;
            }
            pass(millis(1));
        }
        let why = format!("the API of {} gives no answer", self.host.name());
        Err(Status::unavailable(why))
    }
}

impl Interceptor for Caller {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        if let Some(token) = &self.token {
            let value = format!("Bearer {token}").parse().expect("a token is ASCII");
            request.metadata_mut().insert("authorization", value);
        }
        Ok(request)
    }
}

/// Checks that a call has failed with these words.
pub(crate) fn refused<T: Debug>(answer: Result<T, Status>, why: &str) -> Result<()> {
    match answer {
        Ok(answer) => bail!("expected {why:?}, but the answer is {answer:?}"),
        Err(status) => ensure!(status.message().contains(why), "expected {why:?}: {status}"),
    }
    Ok(())
}
