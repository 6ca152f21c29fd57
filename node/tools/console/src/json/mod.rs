//! The admin API as JSON over HTTP, in the canonical JSON mapping of proto3.
//!
//! Everything is derived from the API's descriptors, so a new call needs no code here. Only bearer
//! tokens count, never cookies, so another site cannot make a browser call the API.

mod codec;
mod error;
mod openapi;
mod query;

use crate::{
    ClientAddress,
    member::{Member, OnBehalf},
};
use axum::{
    Extension, Router,
    body::Body,
    extract::{Request, State},
    http::{HeaderMap, HeaderValue, Method, StatusCode, header, request::Parts, uri::PathAndQuery},
    response::{IntoResponse, Response},
    routing::{any, get},
};
use bytes::Bytes;
use codec::DynamicCodec;
use evergate_proto::admin::{GetCallerRequest, Role};
use evergate_tasks::Task;
use futures::{StreamExt, future::ready, stream};
use prost_reflect::{DynamicMessage, MethodDescriptor};
use std::sync::Arc;
use tokio::sync::{Semaphore, SemaphorePermit};
use tonic::{Status, Streaming, client::Grpc};

evergate_catalog::limits! {
    /// Size of a JSON request of a caller who is not an administrator, in bytes. Only
    /// administrators send policy documents.
    const MAX_SMALL_BODY: usize = 128 << 10;

    /// Size of a JSON request of an administrator, in bytes. The largest policy document fits, with
    /// its escapes.
    const MAX_BODY: usize = 48 << 20;

    /// JSON requests above the size for other roles that a console handles at once. This bounds
    /// their memory.
    const MAX_LARGE_BODIES: usize = 2;

    /// Size of a message from the member that a console translates to JSON, in bytes. A diff can
    /// hold two of the largest policy documents.
    const MAX_RESPONSE: usize = evergate_proto::MAX_RESPONSE;
}

/// The path of a call, without its name.
const PREFIX: &str = "/api/v1/";

/// The calls that are not served. The member refuses the first two on the console's socket. The
/// others are for the console itself: they need no role, and one of them returns a private key.
const HIDDEN: [&str; 7] = [
    "AddMember",
    "Backup",
    "BeginProviderSignIn",
    "FinishProviderSignIn",
    "ListProviders",
    "SignIn",
    "WatchConsoleCertificate",
];

const REQUEST_ID: &str = "x-request-id";

/// The length up to which the member accepts a client's request ID.
const MAX_REQUEST_ID: usize = 64;

const JSON: &str = "application/json";
const NDJSON: &str = "application/x-ndjson";

/// The routes under `/api/`.
pub(crate) fn routes(member: Member) -> Router {
    let methods = methods();
    let description = Bytes::from(openapi::describe(&methods).to_string());
    let describe = move || ready(([(header::CONTENT_TYPE, JSON)], description.clone()));
    let translator = Translator {
        member,
        methods,
        large_bodies: Semaphore::new(MAX_LARGE_BODIES),
    };
    Router::new()
        .route("/api/openapi.json", get(describe))
        .route("/api/{*call}", any(handle))
        .with_state(Arc::new(translator))
}

/// The response to a request with these headers that is refused before it is routed.
pub(crate) fn refuse(headers: &HeaderMap, status: &Status) -> Response {
    let id = request_id(headers);
    ([(REQUEST_ID, id.clone())], error::response(status, &id)).into_response()
}

/// The calls that are offered.
fn methods() -> Vec<MethodDescriptor> {
    let service = evergate_json::DESCRIPTORS.get_service_by_name("evergate.admin.v1.Admin");
    let service = service.expect("the built-in descriptors describe the API");
    let is_offered = |m: &MethodDescriptor| !HIDDEN.contains(&m.name()) && !m.is_client_streaming();
    service.methods().filter(is_offered).collect()
}

/// Whether a call changes nothing, so that GET may be used.
fn is_safe(method: &MethodDescriptor) -> bool {
    let verbs = ["Get", "List", "Watch", "Diff"];
    verbs.iter().any(|verb| method.name().starts_with(verb))
}

/// The client's request ID if the member would accept it, else a new one.
fn request_id(headers: &HeaderMap) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
    match headers.get(REQUEST_ID).and_then(|id| id.to_str().ok()) {
        Some(id) if (1..=MAX_REQUEST_ID).contains(&id.len()) && id.chars().all(is_plain) => {
            id.to_owned()
        }
        _ => {
            let mut random = [0; 8];
            // An ID need not be unpredictable.
            let _ = aws_lc_rs::rand::fill(&mut random);
            base16ct::lower::encode_string(&random)
        }
    }
}

/// The bearer token of a request (RFC 6750 §2.1).
fn token(headers: &HeaderMap) -> Option<&str> {
    let value = headers.get(header::AUTHORIZATION)?.to_str().ok()?;
    let (scheme, token) = value.split_once(' ')?;
    let token = token.trim();
    (scheme.eq_ignore_ascii_case("bearer") && !token.is_empty()).then_some(token)
}

async fn handle(
    State(translator): State<Arc<Translator>>,
    Extension(address): Extension<ClientAddress>,
    request: Request,
) -> Response {
    let (head, body) = request.into_parts();
    let id = request_id(&head.headers);
    let answered = translator.answer(&head, body, address, &id).await;
    let response = answered.unwrap_or_else(|status| error::response(&status, &id));
    ([(REQUEST_ID, id)], response).into_response()
}

struct Translator {
    member: Member,
    methods: Vec<MethodDescriptor>,
    large_bodies: Semaphore,
}

impl Translator {
    async fn answer(
        &self,
        head: &Parts,
        body: Body,
        address: ClientAddress,
        id: &str,
    ) -> Result<Response, Status> {
        let Some(token) = token(&head.headers) else {
            let advice = "send an API token in the header \"Authorization: Bearer TOKEN\"";
            return Err(Status::unauthenticated(advice));
        };
        let client = OnBehalf::new(Some(token), address);
        let name = head.uri.path().strip_prefix(PREFIX);
        let Some(method) = self.methods.iter().find(|m| Some(m.name()) == name) else {
            return Err(Status::not_found(
                "no such call: /api/openapi.json lists all calls",
            ));
        };
        let parameters = head.uri.query().unwrap_or_default();
        if head.method == Method::GET && is_safe(method) {
            let message = query::parse(&method.input(), parameters)?;
            return self.call(method, message, client, id).await;
        }
        if head.method != Method::POST {
            return Ok(wrong_method(method, id));
        }
        // An ignored parameter such as `dryRun` would do harm.
        if !parameters.is_empty() {
            let advice = "POST takes no query parameters: put the fields into the body";
            return Err(Status::invalid_argument(advice));
        }
        let (text, _permit) = self.read(body, &client).await?;
        let input = method.input();
        let parsed = Task::contained("json-request")
            .spawn_blocking(move || codec::from_json(input, &text))
            .await;
        let message = parsed.map_err(|_| Status::internal("cannot parse the request"))??;
        self.call(method, message, client, id).await
    }

    /// Reads a body. A large one comes with the permit for its memory.
    async fn read(
        &self,
        body: Body,
        client: &OnBehalf,
    ) -> Result<(Vec<u8>, Option<SemaphorePermit<'_>>), Status> {
        let mut chunks = body.into_data_stream();
        let mut text = Vec::new();
        let mut permit = None;
        while let Some(chunk) = chunks.next().await {
            let chunk = chunk
                .map_err(|e| Status::invalid_argument(format!("cannot read the request: {e}")))?;
            let size = text.len() + chunk.len();
            if size > MAX_BODY {
                return Err(Status::out_of_range(format!(
                    "a request has at most {MAX_BODY} bytes"
                )));
            }
            if size > MAX_SMALL_BODY && permit.is_none() {
                permit = Some(self.allow_large_body(client.clone()).await?);
            }
            text.extend_from_slice(&chunk);
        }
        Ok((text, permit))
    }

    async fn allow_large_body(&self, client: OnBehalf) -> Result<SemaphorePermit<'_>, Status> {
        let mut api = self.member.api(client);
        let caller = api.get_caller(GetCallerRequest {}).await?.into_inner();
        if caller.role() != Role::Administrator {
            return Err(Status::permission_denied(format!(
                "only administrators may send more than {MAX_SMALL_BODY} bytes"
            )));
        }
        let permit = self.large_bodies.try_acquire();
        permit.map_err(|_| Status::resource_exhausted("too many large requests: try again later"))
    }

    async fn call(
        &self,
        method: &MethodDescriptor,
        message: DynamicMessage,
        client: OnBehalf,
        id: &str,
    ) -> Result<Response, Status> {
        let path = format!("/{}/{}", method.parent_service().full_name(), method.name());
        let path = PathAndQuery::try_from(path).map_err(|e| Status::internal(e.to_string()))?;
        let mut request = tonic::Request::new(message);
        if let Ok(id) = id.parse() {
            request.metadata_mut().insert(REQUEST_ID, id);
        }
        let mut grpc =
            Grpc::new(self.member.channel(client)).max_decoding_message_size(MAX_RESPONSE);
        grpc.ready().await.map_err(|_| error::no_member())?;
        let codec = DynamicCodec(method.output());
        if method.is_server_streaming() {
            let items = grpc.server_streaming(request, path, codec).await?;
            let body = lines(items.into_inner(), id.to_owned());
            return Ok(([(header::CONTENT_TYPE, NDJSON)], body).into_response());
        }
        let reply = grpc.unary(request, path, codec).await?;
        Ok((
            [(header::CONTENT_TYPE, JSON)],
            codec::to_json(reply.get_ref())?,
        )
            .into_response())
    }
}

fn wrong_method(method: &MethodDescriptor, id: &str) -> Response {
    let allowed = if is_safe(method) { "GET, POST" } else { "POST" };
    let status = Status::unimplemented(format!("{} allows only {allowed}", method.name()));
    let allow = [(header::ALLOW, HeaderValue::from_static(allowed))];
    (
        StatusCode::METHOD_NOT_ALLOWED,
        allow,
        error::response(&status, id),
    )
        .into_response()
}

/// A line for each item as it arrives. An error is the last line.
fn lines(items: Streaming<DynamicMessage>, id: String) -> Body {
    Body::from_stream(stream::unfold(Some((items, id)), |state| async move {
        let (mut items, id) = state?;
        let item = items.message().await.transpose()?;
        let (line, state) = match item.and_then(|item| codec::to_json(&item)) {
            Ok(line) => (line, Some((items, id))),
            Err(status) => (error::last_line(&status, &id), None),
        };
        Some((Ok::<_, !>(line), state))
    }))
}
