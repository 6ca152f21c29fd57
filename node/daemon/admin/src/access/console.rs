//! The console socket. The console has no credential of its own: each call carries the token of
//! the person for whom it is made, and all people share one connection. The portal's
//! socket is made in the same way.

use super::{Access, ApiStream, Caller, RoleSlots};
use evergate_api::{AdminError, browser::UNKNOWN_CLIENT, secrets::Digest};
use evergate_state::ApiRole;
use futures::{Stream, StreamExt, TryStreamExt, future, stream};
use http_body_util::{BodyStream, StreamBody};
use hyper::body::Frame;
use nix::libc::{O_NOFOLLOW, O_PATH};
use std::{
    fs, io,
    os::{
        fd::AsRawFd,
        unix::fs::{FileTypeExt, OpenOptionsExt, PermissionsExt},
    },
    path::Path,
    sync::Arc,
    task::{Poll, ready},
    time::Duration,
};
use tokio::{
    net::{UnixListener, UnixStream},
    sync::{OwnedSemaphorePermit, Semaphore},
    time::{Instant, sleep_until},
};
use tokio_stream::wrappers::UnixListenerStream;
use tonic::{
    Status,
    body::Body,
    codegen::{Body as _, http::HeaderMap},
    transport::Server,
};

evergate_catalog::limits! {
    /// Connections to the console socket, and to the portal socket. Each process needs one.
    const MAX_CONSOLE_CONNECTIONS: usize = 16;

    /// Calls in progress on the console socket for each role, streams included. An open page holds
    /// one.
    const MAX_CONSOLE_CALLS: usize = 256;

    /// Calls in progress on the console socket for each of the methods that need no role. Anybody
    /// who reaches a console can cause them.
    const MAX_ANONYMOUS_CALLS: usize = 64;

    /// Streams on one connection to the console socket. This exceeds the slots of all roles
    /// together, so that no role waits for another.
    const MAX_CONSOLE_STREAMS: u32 = 1024;
}

/// Interval at which the token of a response in progress is checked again.
const RECHECK: Duration = Duration::from_secs(2);

const SIGN_IN: &str = "/evergate.admin.v1.Admin/SignIn";

const LIST_PROVIDERS: &str = "/evergate.admin.v1.Admin/ListProviders";

/// The calls that need no role, and may wait for an OpenID provider.
const AT_PROVIDER: [&str; 2] = [
    "/evergate.admin.v1.Admin/BeginProviderSignIn",
    "/evergate.admin.v1.Admin/FinishProviderSignIn",
];

/// The call that is served on the console socket only.
pub(super) const WATCH_CERTIFICATE: &str = "/evergate.admin.v1.Admin/WatchConsoleCertificate";

/// The calls that the console socket refuses whatever the role, because their responses give access
/// to the cluster's keys.
pub(super) const WITHHELD: [&str; 2] = [
    "/evergate.admin.v1.Admin/AddMember",
    "/evergate.admin.v1.Admin/Backup",
];

/// Whether a call needs no role on the console socket.
pub(super) fn is_anonymous(path: &str) -> bool {
    [SIGN_IN, LIST_PROVIDERS, WATCH_CERTIFICATE].contains(&path) || AT_PROVIDER.contains(&path)
}

/// The caller of a call that needs no role.
pub(super) fn anonymous() -> Caller {
    Caller::named("console".into(), ApiRole::Reader)
}

/// The slots of calls on the console socket.
pub(super) struct ConsoleCalls {
    by_role: RoleSlots,
    sign_ins: Arc<Semaphore>,
    /// Counted apart, so that a provider that hangs keeps nobody from signing in with a code.
    at_providers: Arc<Semaphore>,
    watches: Arc<Semaphore>,
}

impl ConsoleCalls {
    pub(super) fn new() -> Self {
        Self {
            by_role: RoleSlots::new(MAX_CONSOLE_CALLS),
            sign_ins: Arc::new(Semaphore::new(MAX_ANONYMOUS_CALLS)),
            at_providers: Arc::new(Semaphore::new(MAX_ANONYMOUS_CALLS)),
            watches: Arc::new(Semaphore::new(MAX_ANONYMOUS_CALLS)),
        }
    }

    pub(super) fn take(
        &self,
        path: &str,
        role: ApiRole,
    ) -> Result<OwnedSemaphorePermit, AdminError> {
        let slots = match path {
            SIGN_IN | LIST_PROVIDERS => &self.sign_ins,
            _ if AT_PROVIDER.contains(&path) => &self.at_providers,
            WATCH_CERTIFICATE => &self.watches,
            _ => return self.by_role.take(role, "console calls"),
        };
        let taken = Arc::clone(slots).try_acquire_owned();
        taken.map_err(|_| AdminError::Exhausted("this member has too many such calls".into()))
    }
}

/// The settings of the socket's server.
pub(crate) fn server() -> Server {
    // Browsers abandon requests in bursts, which must not end the shared connection.
    Server::builder()
        .max_concurrent_streams(MAX_CONSOLE_STREAMS)
        .http2_max_pending_accept_reset_streams(Some(MAX_CONSOLE_STREAMS as usize))
}

/// Creates the socket with access for its owner and its group, replacing a stale one.
pub(crate) async fn listen(path: &Path) -> io::Result<UnixListener> {
    let listener = crate::socket::bind(path).await?;
    // If the console can write to the directory, it could put a link in the socket's place.
    let mut options = fs::OpenOptions::new();
    options.read(true).custom_flags(O_PATH | O_NOFOLLOW);
    let socket = options.open(path)?;
    if !socket.metadata()?.file_type().is_socket() {
        return Err(io::Error::other("the socket was replaced"));
    }
    let opened = format!("/proc/self/fd/{}", socket.as_raw_fd());
    fs::set_permissions(opened, fs::Permissions::from_mode(0o660))?;
    Ok(listener)
}

/// The room for connections to one socket.
#[derive(Clone)]
pub(crate) struct Slots(Arc<Semaphore>);

impl Default for Slots {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(MAX_CONSOLE_CONNECTIONS)))
    }
}

impl Slots {
    /// Whether no connection is open. A console or a portal that runs always has one.
    pub(crate) fn is_unused(&self) -> bool {
        self.0.available_permits() == MAX_CONSOLE_CONNECTIONS
    }
}

/// The connections to the socket. Those beyond the limit are closed at once.
pub(crate) fn connections(
    listener: UnixListener,
    access: Arc<Access>,
    Slots(slots): Slots,
) -> impl Stream<Item = io::Result<ApiStream>> {
    UnixListenerStream::new(listener).try_filter_map(move |stream: UnixStream| {
        let slot = Arc::clone(&slots).try_acquire_owned().ok();
        if slot.is_none() {
            let why = "the console or portal socket has too many connections";
            access.log_refusal(UNKNOWN_CLIENT, &why);
        }
        future::ok(slot.map(|slot| ApiStream::console(stream, slot)))
    })
}

/// A response that ends when its caller's token is no longer valid.
pub(super) fn while_valid(access: Arc<Access>, token: Digest, body: Body) -> Body {
    let mut next = Instant::now() + RECHECK;
    let refusal = async move {
        loop {
            sleep_until(next).await;
            if let Err(why) = access.bearer(&token) {
                return why;
            }
            next = Instant::now() + RECHECK;
        }
    };
    until_refused(body, refusal)
}

/// Ends a response with the status of a refusal, as soon as there is one.
fn until_refused(body: Body, refusal: impl Future<Output = AdminError> + Send + 'static) -> Body {
    // A status without messages must stay one: its headers end the response.
    if body.is_end_stream() {
        return body;
    }
    let mut frames = BodyStream::new(body).take_until(Box::pin(refusal));
    Body::new(StreamBody::new(stream::poll_fn(move |cx| {
        let frame = ready!(frames.poll_next_unpin(cx));
        Poll::Ready(frame.or_else(|| {
            let status = Status::from(frames.take_result()?);
            let mut trailers = HeaderMap::new();
            let added = status.add_header(&mut trailers);
            Some(added.map(|()| Frame::trailers(trailers)))
        }))
    })))
}

#[cfg(test)]
mod tests {
    use super::*;
    use http_body_util::BodyExt;
    use tonic::{Code, codegen::Bytes};

    #[test]
    fn only_signing_in_and_the_certificate_need_no_role() {
        assert!(is_anonymous(LIST_PROVIDERS) && AT_PROVIDER.into_iter().all(is_anonymous));
        assert!(is_anonymous(SIGN_IN) && is_anonymous(WATCH_CERTIFICATE));
        for path in [
            "/evergate.admin.v1.Admin/GetStatus",
            "/evergate.admin.v1.Admin/Backup/SignIn",
            "/grpc.health.v1.Health/Check",
        ] {
            assert!(!is_anonymous(path), "{path}");
        }
    }

    #[test]
    fn sign_ins_and_readers_leave_the_slots_of_administrators() {
        let calls = ConsoleCalls::new();
        let all =
            |path| Vec::from_iter((0..).map_while(|_| calls.take(path, ApiRole::Reader).ok()));
        let sign_ins = all(SIGN_IN);
        let reads = all("/other");
        assert_eq!(sign_ins.len(), MAX_ANONYMOUS_CALLS);
        assert_eq!(reads.len(), MAX_CONSOLE_CALLS);
        assert!(calls.take("/other", ApiRole::Administrator).is_ok());
    }

    #[tokio::test]
    async fn the_socket_is_open_to_its_group() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("api.sock");
        let _listener = listen(&path).await.unwrap();
        let mode = fs::metadata(&path).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o660);
    }

    #[tokio::test]
    async fn a_refusal_ends_a_silent_stream_with_its_status() {
        let silent = stream::pending::<Result<Frame<Bytes>, Status>>();
        let refusal = future::ready(AdminError::Unauthenticated("revoked".into()));
        let body = until_refused(Body::new(StreamBody::new(silent)), refusal);
        let all = body.collect().await.unwrap();
        let status = Status::from_header_map(all.trailers().unwrap()).unwrap();
        assert_eq!(status.code(), Code::Unauthenticated);
    }
}
