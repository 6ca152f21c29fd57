//! Access control. Every call passes [`Guarded`], which identifies the caller, checks the role,
//! bounds what the call may cost and gives it a request ID.

pub(crate) mod audit;
mod caller;
mod connection;
pub(crate) mod console;
pub(crate) mod makers;
pub(crate) mod providers;
mod revocations;
mod roles;
mod sessions;
mod tcp;
mod tls;
pub(crate) mod tokens;

pub(crate) use caller::{Call, Caller};
pub(crate) use connection::ApiStream;
pub(crate) use roles::role_from_proto;
pub(crate) use roles::role_to_proto;
pub(crate) use tcp::{MAX_STREAMS, accept, listen};
pub(crate) use tls::ApiTls;

use connection::ApiClient;
use evergate_api::{AdminError, background, browser, secrets::random};
use evergate_catalog::log;
use evergate_http::grpc;
use evergate_limiter::{RateLimit, make_room};
use evergate_member::cluster::MemberContext;
use evergate_oidc::Providers;
use evergate_state::ApiRole;
use evergate_sync::Mutex;
use evergate_tasks::Task;
use futures::{FutureExt, future::BoxFuture};
use http_body_util::{BodyExt, Limited};
use std::{
    collections::HashMap,
    sync::Arc,
    task::{Context, Poll},
    time::Instant,
};
use tokio::{
    runtime::Handle,
    sync::{OwnedSemaphorePermit, Semaphore},
};
use tokio_util::task::AbortOnDropHandle;
use tonic::{
    Status,
    body::Body,
    codegen::{
        Service,
        http::{HeaderMap, HeaderValue, Request, Response, header::AUTHORIZATION},
    },
    service::Routes,
};
use tracing::{Instrument, info_span};

evergate_catalog::limits! {
    /// Connections to the API over TCP, for each role. Readers cannot lock out administrators.
    const MAX_CONNECTIONS: usize = 64;

    /// API calls in progress over TCP for each role, streams included. This bounds their memory.
    const MAX_CALLS: usize = 64;

    /// Size of an API request of a reader or operator, in bytes. Only administrators send policy
    /// documents.
    const MAX_REQUEST: usize = 64 << 10;
}

/// Refused connections and calls per second that are logged.
const REFUSALS_PER_SECOND: u32 = 5;

evergate_catalog::limits! {
    /// Callers whose denied API calls are rate-limited separately. With more of them, the least
    /// active are forgotten.
    const MAX_DENIED_CALLERS: usize = 256;
}

/// The header with the ID of a request.
const REQUEST_ID: &str = "x-request-id";

/// Length of a request ID that a client chooses.
const MAX_REQUEST_ID: usize = 64;

/// A number of slots for each role.
struct RoleSlots([Arc<Semaphore>; ApiRole::ALL.len()]);

impl RoleSlots {
    fn new(each: usize) -> Self {
        Self(ApiRole::ALL.map(|_| Arc::new(Semaphore::new(each))))
    }

    fn take(&self, role: ApiRole, of: &str) -> Result<OwnedSemaphorePermit, AdminError> {
        let taken = Arc::clone(&self.0[role as usize]).try_acquire_owned();
        taken
            .map_err(|_| AdminError::Exhausted(format!("this member has too many {of} of {role}s")))
    }
}

/// State shared by all connections of a member.
pub(crate) struct Access {
    pub(crate) node: Arc<MemberContext>,
    /// The TLS settings, if the API is served over TCP.
    tls: Option<Arc<ApiTls>>,
    /// The client of the OpenID providers.
    pub(crate) providers: Arc<Providers>,
    connections: RoleSlots,
    calls: RoleSlots,
    console_calls: console::ConsoleCalls,
    restricted: Mutex<sessions::Restricted>,
    /// Limits the log lines about unauthenticated clients.
    unauthenticated: RateLimit,
    /// Limits the audit entries about roles that are too low, for each caller.
    denials: Mutex<HashMap<String, RateLimit>>,
}

impl Access {
    pub(crate) fn new(node: Arc<MemberContext>, tls: Option<Arc<ApiTls>>) -> Arc<Self> {
        Arc::new(Self {
            node,
            tls,
            providers: Arc::new(Providers::new()),
            connections: RoleSlots::new(MAX_CONNECTIONS),
            calls: RoleSlots::new(MAX_CALLS),
            console_calls: console::ConsoleCalls::new(),
            restricted: Mutex::default(),
            unauthenticated: RateLimit::per_second(REFUSALS_PER_SECOND),
            denials: Mutex::default(),
        })
    }

    /// Logs that a connection or a call was refused.
    fn log_refusal(&self, from: std::net::SocketAddr, why: &dyn std::fmt::Display) {
        if let Some(suppressed) = self.unauthenticated.pass(Instant::now()) {
            log!(ApiRefused, %from, suppressed, "refused a caller of the API: {why}");
        }
    }

    /// If a denied call is audited, returns the number of the caller's earlier denials that were
    /// not audited.
    fn pass_denial(&self, caller: &str) -> Option<u64> {
        let mut all = self.denials.lock();
        let now = Instant::now();
        make_room(&mut all, MAX_DENIED_CALLERS, |limit| Some(limit.used(now)));
        let new = || RateLimit::per_second(REFUSALS_PER_SECOND);
        let own = all.entry(caller.to_owned()).or_insert_with(new);
        own.pass(now)
    }

    /// Admits or denies a call. A call over TCP or from a console gets a slot, which it must hold
    /// until it ends.
    fn admit(
        &self,
        request: &Request<Body>,
        request_id: &str,
    ) -> Result<(Call, Option<OwnedSemaphorePermit>), AdminError> {
        let client = grpc::peer::<ApiClient>(request.extensions());
        let client = client.ok_or_else(|| AdminError::Internal("the client is unknown".into()))?;
        let path = request.uri().path();
        let headers = request.headers();
        let from = match client.is_console() {
            true => Some(browser::client_address(headers)),
            false => client.from,
        };
        let caller = match client.is_console() && console::is_anonymous(path) {
            true => Ok(console::anonymous()),
            false => client.caller(self, headers.get(AUTHORIZATION)),
        };
        if let (Err(error), Some(from)) = (&caller, from) {
            self.log_refusal(from, error);
        }
        let call = Call {
            caller: caller?,
            from,
            request_id: request_id.to_owned(),
            method: evergate_api::error::clipped(&path.rsplit('/').next().unwrap_or_default()),
        };
        let Caller { name, role, .. } = &call.caller;
        if let Some(error) = denial(&call, path, client.is_console()) {
            if let Some(suppressed) = self.pass_denial(name) {
                let why = match suppressed {
                    0 => error.to_string(),
                    _ => format!("{error} ({suppressed} earlier refusals have no entry)"),
                };
                audit::refused(&self.node, &call, "", error.code(), &why);
            }
            return Err(error);
        }
        log!(ApiCall, caller = name, "{} is called", call.method);
        let place = match client.is_console() {
            true => Some(self.console_calls.take(path, *role)),
            false => call.from.map(|_| self.calls.take(*role, "calls")),
        };
        Ok((call, place.transpose()?))
    }
}

/// The reason why an authenticated caller may not make a call.
fn denial(call: &Call, path: &str, is_console: bool) -> Option<AdminError> {
    let Caller { name, role, .. } = &call.caller;
    let method = &call.method;
    if path == console::WATCH_CERTIFICATE {
        let elsewhere = format!("{method} is served on the console socket only");
        return (!is_console).then_some(AdminError::Denied(elsewhere));
    }
    if is_console && console::WITHHELD.contains(&path) {
        return Some(AdminError::Denied(format!(
            "no join token or backup passes through the console: use `evergate ctl` for {method}"
        )));
    }
    let needed = roles::needed_for(path);
    (*role < needed).then(|| {
        AdminError::Denied(format!(
            "{method} needs the role {needed}, and {name} has the role {role}"
        ))
    })
}

/// The services behind the access check.
#[derive(Clone)]
pub(crate) struct Guarded {
    pub(crate) routes: Routes,
    pub(crate) access: Arc<Access>,
    /// The runtime on which calls run.
    pub(crate) member: Handle,
}

impl Guarded {
    async fn answer(mut self, mut request: Request<Body>, request_id: &str) -> Response<Body> {
        let (call, place) = match self.access.admit(&request, request_id) {
            Ok(admitted) => admitted,
            Err(error) => return Status::from(error).into_http(),
        };
        if call.caller.role < ApiRole::Administrator {
            let too_long = |_| Status::invalid_argument("the request is too long, or incomplete");
            request =
                request.map(|body| Body::new(Limited::new(body, MAX_REQUEST).map_err(too_long)));
        }
        let client = grpc::peer::<ApiClient>(request.extensions());
        let is_shared = client.is_some_and(|client| client.is_console());
        let token = call.caller.session_digest().or(call.caller.token);
        request.extensions_mut().insert(call);
        let called = self.routes.call(request).in_current_span();
        let response = match AbortOnDropHandle::new(
            Task::contained("api-call").on(&self.member).spawn(called),
        )
        .await
        {
            Ok(Ok(response)) => response.map(|body| background::spawning_on(self.member, body)),
            Err(error) => return Status::internal(error.to_string()).into_http(),
        };
        let response = match token.filter(|_| is_shared) {
            Some(token) => response.map(|body| console::while_valid(self.access, token, body)),
            None => response,
        };
        // A stream holds its slot until it ends or its reader goes away.
        let holding = move |error| {
            let _held = &place;
            error
        };
        response.map(|body| Body::new(body.map_err(holding)))
    }
}

impl Service<Request<Body>> for Guarded {
    type Response = Response<Body>;
    type Error = !;
    type Future = BoxFuture<'static, Result<Self::Response, !>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), !>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let this = self.clone();
        let request_id = request_id(request.headers());
        let span = info_span!("call", request_id);
        let answered = async move {
            let mut response = this.answer(request, &request_id).await;
            if let Ok(value) = HeaderValue::try_from(request_id) {
                response.headers_mut().insert(REQUEST_ID, value);
            }
            Ok(response)
        };
        answered.instrument(span).boxed()
    }
}

/// The ID that the client has chosen, if it is fit for a log, or else a new one.
fn request_id(headers: &HeaderMap) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
    let given = headers.get(REQUEST_ID).and_then(|id| id.to_str().ok());
    match given {
        Some(id) if (1..=MAX_REQUEST_ID).contains(&id.len()) && id.chars().all(is_plain) => {
            id.to_owned()
        }
        _ => base16ct::lower::encode_string(&random::<8>()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_key_of_the_console_is_for_the_console_socket_only() {
        let call = |role| Call {
            caller: Caller::named("somebody".into(), role),
            from: None,
            request_id: String::new(),
            method: String::new(),
        };
        for role in ApiRole::ALL {
            assert!(denial(&call(role), console::WATCH_CERTIFICATE, false).is_some());
            assert!(denial(&call(role), console::WATCH_CERTIFICATE, true).is_none());
            let denied = denial(&call(role), "/evergate.admin.v1.Admin/Capture", true);
            assert_eq!(denied.is_none(), role == ApiRole::Administrator);
        }
    }

    #[test]
    fn no_join_token_or_backup_passes_the_console_socket() {
        let call = Call {
            caller: Caller::named("somebody".into(), ApiRole::Administrator),
            from: None,
            request_id: String::new(),
            method: String::new(),
        };
        for method in ["AddMember", "Backup"] {
            let path = format!("/evergate.admin.v1.Admin/{method}");
            assert!(denial(&call, &path, true).is_some() && denial(&call, &path, false).is_none());
        }
    }

    #[test]
    fn a_request_id_cannot_forge_fields_of_the_log() {
        let chosen = |id: &str| {
            let headers =
                HeaderMap::from_iter([(REQUEST_ID.parse().unwrap(), id.parse().unwrap())]);
            request_id(&headers) == id
        };
        assert!(chosen("job-7.a_b"));
        assert!(!chosen("a event=\"audit\"") && !chosen("") && !chosen(&"a".repeat(65)));
    }
}
