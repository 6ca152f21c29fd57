//! The calls of `portal.proto`.

use super::{PortalApi, limits::MAX_PORTAL_REQUEST, provider::serves_portal};
use crate::{
    accounts,
    tokens::{ShownToken, TokenKind},
};
use evergate_api::{AdminError, browser, error::clipped, web_certificate};
use evergate_catalog::log;
use evergate_handle::MemberHandle;
use evergate_ike::policy::PORTAL_CERTIFICATE;
use evergate_oidc::Providers;
use evergate_proto::{
    admin::{
        BeginProviderSignInRequest, BeginProviderSignInResponse, ConsoleCertificate,
        FinishProviderSignInRequest, Person, SignInResponse,
    },
    portal::{
        portal_server::{Portal, PortalServer},
        *,
    },
};
use futures::{StreamExt, stream::BoxStream};
use std::{net::SocketAddr, sync::Arc, time::Instant};
use tonic::{Code, Request, Response, Status};

type Reply<T> = Result<Response<T>, Status>;

/// The address of the browser.
fn client<T>(request: &Request<T>) -> SocketAddr {
    browser::client_address(&request.metadata().clone().into_headers())
}

/// The bearer token of a call.
fn session<T>(request: &Request<T>) -> ShownToken {
    let header = request.metadata().get("authorization");
    let parts = header.and_then(|value| value.to_str().ok()?.split_once(' '));
    let token = parts.filter(|(scheme, _)| scheme.eq_ignore_ascii_case("bearer"));
    TokenKind::Session.read(token.map_or("", |(_, token)| token))
}

impl PortalApi {
    /// The gRPC service.
    pub fn service(node: Arc<MemberHandle>, providers: Arc<Providers>) -> PortalServer<Self> {
        PortalServer::new(Self::new(node, providers)).max_decoding_message_size(MAX_PORTAL_REQUEST)
    }

    /// Answers a call, and logs a refusal. Sessions that have ended are too common for that.
    fn answer<T>(&self, user: &str, from: SocketAddr, result: Result<T, AdminError>) -> Reply<T> {
        if let Err(error) = &result
            && error.code() != Code::Unauthenticated
            && let Some(suppressed) = self.refusals.pass(Instant::now())
        {
            // An unknown name may be a password in the wrong field.
            let is_known = self.node.replica.read(|s| s.account(user).is_some());
            let user = if is_known { user } else { "" };
            let why = clipped(error);
            log!(PortalRefused, user, %from, suppressed, "refused a caller of the portal: {why}");
        }
        Ok(Response::new(result?))
    }
}

#[tonic::async_trait]
impl Portal for PortalApi {
    async fn get_site(&self, _: Request<GetSiteRequest>) -> Reply<Site> {
        let settings = accounts::portal_settings(&self.node)?;
        let policy = self.node.policy();
        let providers = policy.access.providers.iter().filter(|p| serves_portal(p));
        Ok(Response::new(Site {
            title: settings.title,
            url: settings.url,
            providers: providers.map(|provider| provider.name.clone()).collect(),
            sign_in_lifetime_seconds: settings.sign_in_lifetime.as_secs(),
        }))
    }

    type WatchCertificateStream = BoxStream<'static, Result<ConsoleCertificate, Status>>;

    async fn watch_certificate(
        &self,
        _: Request<WatchCertificateRequest>,
    ) -> Reply<Self::WatchCertificateStream> {
        accounts::portal_settings(&self.node)?;
        let slot = self.watches.take()?;
        let changes = web_certificate::watch(&self.node, PORTAL_CERTIFICATE);
        let holding = changes.map(move |certificate| {
            let _held = &slot;
            Ok(certificate)
        });
        Ok(Response::new(holding.boxed()))
    }

    async fn begin_provider_sign_in(
        &self,
        request: Request<BeginProviderSignInRequest>,
    ) -> Reply<BeginProviderSignInResponse> {
        let begun = self.begin_at_provider(&request.get_ref().provider).await;
        self.answer("", client(&request), begun)
    }

    async fn finish_provider_sign_in(
        &self,
        request: Request<FinishProviderSignInRequest>,
    ) -> Reply<SignInResponse> {
        let from = client(&request);
        let verified = self.verify(request.get_ref());
        let now = self.clock().now();
        let person = match self
            .callbacks
            .attempt(self.source(from), now, verified)
            .await
        {
            Ok(person) => person,
            Err(error) => return self.answer("", from, Err(error)),
        };
        let known = self
            .node
            .replica
            .read(|s| s.user_of_subject(&person.subject).cloned());
        let subject = person.subject.id.clone();
        let groups = person.groups.clone();
        let user = clipped(&known.or(person.name.clone().ok()).unwrap_or_default());
        let admitted = self.admit(person, from).await;
        if let Err(error) = &admitted
            && let Some(suppressed) = self.refusals.pass(Instant::now())
        {
            let why = clipped(error);
            log!(PortalRefused, user, subject, ?groups, %from, suppressed, "refused a caller of the portal: {why}");
        }
        Ok(Response::new(admitted?))
    }

    async fn log_out_by_provider(&self, request: Request<LogOutByProviderRequest>) -> Reply<Done> {
        let from = client(&request);
        let ending = self.log_out(&request.get_ref().logout_token);
        let ended = self
            .logouts
            .attempt(self.source(from), self.clock().now(), ending)
            .await;
        self.answer("", from, ended.map(|()| Done {}))
    }

    async fn get_invitation(&self, request: Request<GetInvitationRequest>) -> Reply<Invitation> {
        let link = TokenKind::Invitation.read(&request.get_ref().token);
        let invitation = self.invitation(&link).await;
        self.answer(&link.user, client(&request), invitation)
    }

    async fn accept_invitation(
        &self,
        request: Request<AcceptInvitationRequest>,
    ) -> Reply<SignInResponse> {
        let from = client(&request);
        let request = request.into_inner();
        let link = TokenKind::Invitation.read(&request.token);
        let accepted = self.set_up(&link, request, from).await;
        self.answer(&link.user, from, accepted)
    }

    async fn sign_in(&self, request: Request<SignInRequest>) -> Reply<SignInResponse> {
        let from = client(&request);
        let request = request.into_inner();
        let user = request.user.trim().to_lowercase();
        let signed_in = self.sign_in_locally(request, from).await;
        self.answer(&user, from, signed_in)
    }

    async fn get_person(&self, request: Request<GetPersonRequest>) -> Reply<Person> {
        let from = client(&request);
        let session = session(&request);
        let person = self.person(&session).await;
        self.answer(&session.user, from, person)
    }

    async fn sign_out(&self, request: Request<SignOutRequest>) -> Reply<Done> {
        let from = client(&request);
        let session = session(&request);
        let ended = self.end_session(&session, from).await;
        self.answer(&session.user, from, ended.map(|()| Done {}))
    }

    async fn add_device(&self, request: Request<NewDevice>) -> Reply<DeviceCredential> {
        let from = client(&request);
        let session = session(&request);
        let device = request.into_inner();
        let added = self.add_by_session(&session, device, from).await;
        self.answer(&session.user, from, added)
    }

    async fn create_device_link(&self, request: Request<NewDevice>) -> Reply<DeviceLink> {
        let from = client(&request);
        let session = session(&request);
        let link = self.create_link(&session, request.into_inner()).await;
        self.answer(&session.user, from, link)
    }

    async fn remove_device(&self, request: Request<RemoveDeviceRequest>) -> Reply<Done> {
        let from = client(&request);
        let session = session(&request);
        let removed = self.remove(&session, &request.get_ref().login, from).await;
        self.answer(&session.user, from, removed.map(|()| Done {}))
    }

    async fn get_device_link(&self, request: Request<DeviceLink>) -> Reply<NewDevice> {
        let link = TokenKind::DeviceLink.read(&request.get_ref().token);
        let device = self.device_of_link(&link).await;
        self.answer(&link.user, client(&request), device)
    }

    async fn use_device_link(&self, request: Request<DeviceLink>) -> Reply<DeviceCredential> {
        let from = client(&request);
        let request = request.into_inner();
        let link = TokenKind::DeviceLink.read(&request.token);
        let added = self.add_by_link(&link, from).await;
        self.answer(&link.user, from, added)
    }

    async fn get_profile_settings(
        &self,
        request: Request<DeviceCredential>,
    ) -> Reply<ProfileSettings> {
        let settings = self.profile_settings(request.get_ref()).await;
        self.answer("", client(&request), settings)
    }
}
