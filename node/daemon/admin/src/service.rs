//! The calls of the API, each passed to the module of its subject. Roles were checked before.

use crate::{
    access::{
        self, Access, Call,
        audit::{self, Audited},
        tokens,
    },
    acme, algorithms,
    arguments::Arguments,
    backup, blocked, certificates, cluster, compromise,
    config::{
        self, PolicyCall,
        resources::{self, ResourceChange},
    },
    connections,
    doctor::{self, Doctor},
    events, forward, health, keys, listing, log_filter, members,
    peer_settings::{self, VENDORS},
    pki, pools, redirect,
    reload::{self, Reloader},
    sas, served, unheard,
    upgrade::{self, Upgrade},
};
use evergate_api::{AdminError, blocking, web_certificate};
use evergate_config::PolicyTable;
use evergate_handle::MemberHandle;
use evergate_ike::policy::CONSOLE_CERTIFICATE;
use evergate_member::{cluster::MemberContext, running::RunningMember};
use evergate_people::{accounts, address_history, client_settings, explain, provider_test, users};
use evergate_proto::admin::{admin_server::Admin, *};
use futures::{
    Stream, StreamExt, TryStreamExt,
    future::ready,
    stream::{self, BoxStream},
};
use std::sync::Arc;
use tonic::{Request, Response, Status};

type Reply<T> = Result<Response<T>, Status>;
type Items<T> = BoxStream<'static, Result<T, Status>>;

fn items<T: 'static>(all: impl Stream<Item = T> + Send + 'static) -> Response<Items<T>> {
    Response::new(all.map(Ok).boxed())
}

/// The gRPC service.
pub(crate) struct AdminService {
    pub(crate) node: Arc<RunningMember>,
    pub(crate) access: Arc<Access>,
    pub(crate) doctor: Arc<Doctor>,
    pub(crate) reloader: Arc<Reloader>,
    /// Serialises the edits of resources at this member, so that none has to be repeated.
    pub(crate) edits: tokio::sync::Mutex<()>,
}

impl AdminService {
    /// Fails if the member's log or data plane has failed: it then only answers queries.
    fn active(&self) -> Result<&Arc<RunningMember>, AdminError> {
        if self.node.health.has_failed() {
            return Err(AdminError::Unavailable(
                "this member no longer serves anything".into(),
            ));
        }
        Ok(&self.node)
    }

    /// Runs a call that changes something or exposes keys, and enters it in the audit log.
    async fn audited<'a, R: Arguments, T, F: Future<Output = Result<T, AdminError>>>(
        &'a self,
        request: Request<R>,
        run: impl FnOnce(&'a Arc<MemberContext>, R) -> F,
    ) -> Reply<T> {
        self.active()?;
        self.audited_even_if_failed(request, run).await
    }

    async fn audited_even_if_failed<
        'a,
        R: Arguments,
        T,
        F: Future<Output = Result<T, AdminError>>,
    >(
        &'a self,
        request: Request<R>,
        run: impl FnOnce(&'a Arc<MemberContext>, R) -> F,
    ) -> Reply<T> {
        let node = &self.node.context;
        let call = Call::of(&request)?;
        let request = request.into_inner();
        let audited = Audited::begin(node, &call, &request.arguments()).await?;
        let result = run(node, request).await;
        audited.end_with(&result);
        Ok(Response::new(result?))
    }

    /// Like [`Self::audited`], for a call that takes access away. The call fails if a member may go
    /// on forwarding as before.
    async fn withdrawal<'a, R: Arguments, T, F: Future<Output = Result<T, AdminError>>>(
        &'a self,
        request: Request<R>,
        run: impl FnOnce(&'a MemberHandle, R) -> F,
    ) -> Reply<T> {
        self.audited(request, |node, request| async move {
            let done = run(node, request).await?;
            unheard::ensure_none(node, |_| true).await?;
            Ok(done)
        })
        .await
    }

    /// Begins a call that may change the policy.
    fn policy_call<R: Arguments>(&self, request: &Request<R>) -> Result<PolicyCall<'_>, Status> {
        Ok(PolicyCall {
            node: self.active()?,
            here: self.doctor.environment.as_ref(),
            call: Call::of(request)?,
            arguments: request.get_ref().arguments(),
        })
    }

    /// Runs an edit when no other edit runs at this member.
    async fn in_turn<T>(&self, edit: impl Future<Output = T>) -> T {
        let _turn = self.edits.lock().await;
        edit.await
    }

    /// Answers a call that may have changed the policy.
    async fn conclude_change(
        &self,
        mut done: ApplyConfigResponse,
        is_dry_run: bool,
    ) -> Reply<ApplyConfigResponse> {
        if done.changed && !is_dry_run {
            reload::outdate_file(&self.node, self.doctor.environment.as_ref()).await;
            match unheard::ensure_none(&self.node, |_| true).await {
                Err(unconfirmed) if done.loss_count > 0 => return Err(unconfirmed.into()),
                Err(unconfirmed) => done.warnings.push(format!("warning: {unconfirmed}")),
                Ok(()) => {}
            }
            let of_providers = PolicyTable::Oidc.noun();
            if done
                .changes
                .iter()
                .any(|change| change.table == of_providers)
            {
                let policy = self.node.policy();
                let unusable = self.access.providers.unusable(&policy.access).await;
                done.warnings
                    .extend(unusable.iter().map(|text| format!("warning: {text}")));
            }
        }
        Ok(Response::new(done))
    }

    async fn edit<R: Arguments + Into<ResourceChange> + Send + 'static>(
        &self,
        request: Request<R>,
    ) -> Reply<ApplyConfigResponse> {
        let call = self.policy_call(&request)?;
        let change: ResourceChange = blocking(move || request.into_inner().into()).await?;
        let is_dry_run = change.is_dry_run();
        let done = self.in_turn(call.edit(change)).await?;
        self.conclude_change(done, is_dry_run).await
    }
}

#[tonic::async_trait]
impl Admin for AdminService {
    async fn get_status(&self, _: Request<GetStatusRequest>) -> Reply<GetStatusResponse> {
        Ok(Response::new(listing::status(&self.node).await))
    }

    type ListSasStream = Items<IkeSa>;

    async fn list_sas(&self, request: Request<ListSasRequest>) -> Reply<Self::ListSasStream> {
        Ok(items(sas::list(
            &self.node.context,
            &self.doctor.monitor,
            request.into_inner(),
        )?))
    }

    async fn initiate(&self, request: Request<InitiateRequest>) -> Reply<InitiateResponse> {
        self.audited(request, forward::initiate).await
    }

    async fn terminate(&self, request: Request<TerminateRequest>) -> Reply<TerminateResponse> {
        // A member whose disk has failed may be in holdover.
        self.audited_even_if_failed(request, crate::terminate::terminate)
            .await
    }

    async fn rekey(&self, request: Request<RekeyRequest>) -> Reply<RekeyResponse> {
        self.audited(request, forward::rekey).await
    }

    async fn list_members(&self, _: Request<ListMembersRequest>) -> Reply<ListMembersResponse> {
        Ok(Response::new(cluster::members(&self.node).await))
    }

    async fn get_cluster_health(
        &self,
        _: Request<GetClusterHealthRequest>,
    ) -> Reply<GetClusterHealthResponse> {
        Ok(Response::new(health::cluster::check(&self.node).await))
    }

    async fn trace_packet(
        &self,
        request: Request<TracePacketRequest>,
    ) -> Reply<TracePacketResponse> {
        let traced = crate::observed::trace(
            &self.node.context,
            &self.doctor.monitor,
            request.into_inner(),
        );
        Ok(Response::new(traced.await?))
    }

    async fn diagnose(&self, _: Request<DiagnoseRequest>) -> Reply<DiagnoseResponse> {
        Ok(Response::new(
            doctor::diagnose(&self.node, &self.doctor, &self.access.providers).await,
        ))
    }

    async fn set_log_filter(
        &self,
        request: Request<SetLogFilterRequest>,
    ) -> Reply<SetLogFilterResponse> {
        let call = Call::of(&request)?;
        let request = request.into_inner();
        // An empty filter only asks for the one in force.
        if request.filter.is_empty() {
            return Ok(Response::new(log_filter::set(&self.doctor, &request)?));
        }
        let audited = Audited::begin(&self.node, &call, &request.arguments()).await?;
        let result = log_filter::set(&self.doctor, &request);
        audited.end_with(&result);
        Ok(Response::new(result?))
    }

    async fn get_upgrade_status(
        &self,
        _: Request<GetUpgradeStatusRequest>,
    ) -> Reply<UpgradeStatus> {
        Ok(Response::new(Upgrade::survey(&self.node).await.status()))
    }

    async fn finalize_upgrade(
        &self,
        request: Request<FinalizeUpgradeRequest>,
    ) -> Reply<UpgradeStatus> {
        self.audited(request, |node, _| upgrade::finalize(node))
            .await
    }

    async fn list_keys(&self, _: Request<ListKeysRequest>) -> Reply<ListKeysResponse> {
        Ok(Response::new(keys::list(&self.node)))
    }

    async fn begin_key_rotation(
        &self,
        request: Request<BeginKeyRotationRequest>,
    ) -> Reply<BeginKeyRotationResponse> {
        self.audited(request, |node, _| keys::rotation::begin(node))
            .await
    }

    async fn advance_key_rotation(
        &self,
        _: Request<AdvanceKeyRotationRequest>,
    ) -> Reply<KeyRotation> {
        Ok(Response::new(
            keys::rotation::advance(self.active()?).await?,
        ))
    }

    async fn prune_keys(&self, request: Request<PruneKeysRequest>) -> Reply<PruneKeysResponse> {
        let prune = |_, request| keys::pruning::prune(&self.node, request);
        self.audited(request, prune).await
    }

    async fn list_gateways(&self, _: Request<ListGatewaysRequest>) -> Reply<ListGatewaysResponse> {
        Ok(Response::new(cluster::gateways(&self.node).await))
    }

    type WatchGatewaysStream = Items<WatchGatewaysResponse>;

    async fn watch_gateways(
        &self,
        _: Request<WatchGatewaysRequest>,
    ) -> Reply<Self::WatchGatewaysStream> {
        Ok(items(served::watch(&self.node)))
    }

    async fn move_gateway(
        &self,
        request: Request<MoveGatewayRequest>,
    ) -> Reply<MoveGatewayResponse> {
        self.audited(request, cluster::move_gateway).await
    }

    async fn drain_member(
        &self,
        request: Request<DrainMemberRequest>,
    ) -> Reply<DrainMemberResponse> {
        self.audited(request, cluster::drain).await
    }

    type RedirectStream = Items<RedirectedPeer>;

    async fn redirect(&self, request: Request<RedirectRequest>) -> Reply<Self::RedirectStream> {
        let role = Call::of(&request)?.caller.role;
        let begin = |node, request| ready(redirect::peers(node, request, role));
        Ok(items(self.audited(request, begin).await?.into_inner()))
    }

    async fn drain_gateways(
        &self,
        request: Request<DrainGatewaysRequest>,
    ) -> Reply<DrainGatewaysResponse> {
        let role = Call::of(&request)?.caller.role;
        self.audited(request, |node, r| redirect::drain(node, r, role))
            .await
    }

    async fn add_member(&self, request: Request<AddMemberRequest>) -> Reply<AddMemberResponse> {
        let caller = Call::of(&request)?.caller;
        let tls = self.doctor.tls.as_deref();
        self.audited(request, |node, request| async move {
            let added = members::add(node, request).await?;
            access::makers::tie_join_token(node, tls, &added.token, &caller).await?;
            Ok(added)
        })
        .await
    }

    async fn set_member_address(
        &self,
        request: Request<SetMemberAddressRequest>,
    ) -> Reply<SetMemberAddressResponse> {
        self.audited(request, members::set_address).await
    }

    async fn promote_member(
        &self,
        request: Request<PromoteMemberRequest>,
    ) -> Reply<PromoteMemberResponse> {
        self.audited(request, members::promote).await
    }

    async fn remove_member(
        &self,
        request: Request<RemoveMemberRequest>,
    ) -> Reply<RemoveMemberResponse> {
        self.audited(request, members::remove).await
    }

    async fn declare_compromise(
        &self,
        request: Request<DeclareCompromiseRequest>,
    ) -> Reply<DeclareCompromiseResponse> {
        self.audited(request, compromise::declare).await
    }

    async fn get_exposure(&self, _: Request<GetExposureRequest>) -> Reply<GetExposureResponse> {
        Ok(Response::new(compromise::exposure(&self.node).await?))
    }

    async fn confirm_backup(
        &self,
        request: Request<ConfirmBackupRequest>,
    ) -> Reply<ConfirmBackupResponse> {
        backup::confirm(self.active()?, request.get_ref()).await?;
        Ok(Response::new(ConfirmBackupResponse {}))
    }

    type BackupStream = Items<BackupChunk>;

    async fn backup(&self, request: Request<BackupRequest>) -> Reply<Self::BackupStream> {
        let chunks = self.audited(request, |node, _| backup::take(node)).await?;
        Ok(chunks.map(|chunks| chunks.err_into().boxed()))
    }

    type CaptureStream = Items<CaptureChunk>;

    async fn capture(&self, request: Request<CaptureRequest>) -> Reply<Self::CaptureStream> {
        let chunks = self.audited(request, forward::capture).await?;
        Ok(chunks.map(|chunks| chunks.err_into().boxed()))
    }

    async fn apply_config(
        &self,
        request: Request<ApplyConfigRequest>,
    ) -> Reply<ApplyConfigResponse> {
        let call = self.policy_call(&request)?;
        let request = request.into_inner();
        let is_dry_run = request.dry_run;
        self.conclude_change(call.apply(request).await?, is_dry_run)
            .await
    }

    async fn roll_back_config(
        &self,
        request: Request<RollBackConfigRequest>,
    ) -> Reply<ApplyConfigResponse> {
        let call = self.policy_call(&request)?;
        let request = request.into_inner();
        self.conclude_change(call.roll_back(request).await?, request.dry_run)
            .await
    }

    async fn list_revisions(
        &self,
        _: Request<ListRevisionsRequest>,
    ) -> Reply<ListRevisionsResponse> {
        let node = Arc::clone(&self.node);
        Ok(Response::new(
            blocking(move || config::revisions(&node)).await?,
        ))
    }

    async fn confirm_config(
        &self,
        request: Request<ConfirmConfigRequest>,
    ) -> Reply<ConfirmConfigResponse> {
        self.audited(request, |node, r| config::trial::confirm(node, r))
            .await
    }

    async fn get_schema(&self, _: Request<GetSchemaRequest>) -> Reply<GetSchemaResponse> {
        let json =
            blocking(|| serde_json::to_string_pretty(&evergate_config::json_schema())).await?;
        let json = json.map_err(|error| AdminError::Internal(error.to_string()))?;
        Ok(Response::new(GetSchemaResponse { json }))
    }

    async fn add_site(&self, request: Request<AddSiteRequest>) -> Reply<AddSiteResponse> {
        let call = self.policy_call(&request)?;
        let request = request.into_inner();
        let is_dry_run = request.options.is_some_and(|options| options.dry_run);
        let mut added = self.in_turn(call.add_site(request)).await?;
        let applied = self.conclude_change(added.applied.take().unwrap_or_default(), is_dry_run);
        added.applied = Some(applied.await?.into_inner());
        Ok(Response::new(added))
    }

    async fn update_site(&self, request: Request<UpdateSiteRequest>) -> Reply<ApplyConfigResponse> {
        let call = self.policy_call(&request)?;
        let request = request.into_inner();
        let is_dry_run = request.options.is_some_and(|options| options.dry_run);
        let done = self.in_turn(call.update_site(request)).await?;
        self.conclude_change(done, is_dry_run).await
    }

    async fn get_remote_access(&self, _: Request<GetRemoteAccessRequest>) -> Reply<RemoteAccess> {
        Ok(Response::new(config::remote_access::get(&self.node).await?))
    }

    async fn enable_remote_access(
        &self,
        request: Request<EnableRemoteAccessRequest>,
    ) -> Reply<EnableRemoteAccessResponse> {
        let call = self.policy_call(&request)?;
        let enabled = call.enable_remote_access(request.into_inner());
        let (applied, mut done) = self.in_turn(enabled).await?;
        done.applied = Some(self.conclude_change(applied, false).await?.into_inner());
        Ok(Response::new(done))
    }

    async fn enable_portal(
        &self,
        request: Request<EnablePortalRequest>,
    ) -> Reply<EnablePortalResponse> {
        let call = self.policy_call(&request)?;
        let (applied, mut done) = self
            .in_turn(call.enable_portal(request.into_inner()))
            .await?;
        done.applied = Some(self.conclude_change(applied, false).await?.into_inner());
        Ok(Response::new(done))
    }

    async fn remove_site(&self, request: Request<RemoveSiteRequest>) -> Reply<ApplyConfigResponse> {
        let call = self.policy_call(&request)?;
        let request = request.into_inner();
        let is_dry_run = request.options.is_some_and(|options| options.dry_run);
        let done = self.in_turn(call.remove_site(request)).await?;
        self.conclude_change(done, is_dry_run).await
    }

    async fn list_vendors(&self, _: Request<ListVendorsRequest>) -> Reply<ListVendorsResponse> {
        let vendors = VENDORS
            .iter()
            .map(peer_settings::Vendor::to_proto)
            .collect();
        Ok(Response::new(ListVendorsResponse { vendors }))
    }

    async fn get_peer_settings(
        &self,
        request: Request<GetPeerSettingsRequest>,
    ) -> Reply<PeerSettings> {
        let policy = self.node.policy();
        let written = blocking(move || peer_settings::get(&policy, request.get_ref()));
        Ok(Response::new(written.await??))
    }

    type ListResourcesStream = Items<Resource>;

    async fn list_resources(
        &self,
        request: Request<ListResourcesRequest>,
    ) -> Reply<Self::ListResourcesStream> {
        let all = resources::list(&self.node, request.into_inner()).await?;
        Ok(items(stream::iter(all)))
    }

    async fn get_resource(&self, request: Request<GetResourceRequest>) -> Reply<Resource> {
        Ok(Response::new(
            resources::get(&self.node, request.into_inner()).await?,
        ))
    }

    async fn create_resource(
        &self,
        request: Request<CreateResourceRequest>,
    ) -> Reply<ApplyConfigResponse> {
        self.edit(request).await
    }

    async fn update_resource(
        &self,
        request: Request<UpdateResourceRequest>,
    ) -> Reply<ApplyConfigResponse> {
        self.edit(request).await
    }

    async fn delete_resource(
        &self,
        request: Request<DeleteResourceRequest>,
    ) -> Reply<ApplyConfigResponse> {
        self.edit(request).await
    }

    async fn list_traffic(&self, _: Request<ListTrafficRequest>) -> Reply<ListTrafficResponse> {
        Ok(Response::new(listing::traffic(&self.node).await))
    }

    async fn get_history(&self, _: Request<GetHistoryRequest>) -> Reply<GetHistoryResponse> {
        Ok(Response::new(self.doctor.history.traffic(&self.node).await))
    }

    async fn get_topology(&self, _: Request<GetTopologyRequest>) -> Reply<GetTopologyResponse> {
        Ok(Response::new(doctor::topology::get(&self.node).await))
    }

    async fn list_takeovers(
        &self,
        request: Request<ListTakeoversRequest>,
    ) -> Reply<ListTakeoversResponse> {
        let history = &self.doctor.history;
        let limit = request.into_inner().page_size;
        Ok(Response::new(history.takeovers(&self.node, limit).await))
    }

    async fn diff_revisions(
        &self,
        request: Request<DiffRevisionsRequest>,
    ) -> Reply<DiffRevisionsResponse> {
        let node = Arc::clone(&self.node);
        let compared = blocking(move || config::diff(&node, request.get_ref()));
        Ok(Response::new(compared.await??))
    }

    async fn get_caller(&self, request: Request<GetCallerRequest>) -> Reply<GetCallerResponse> {
        let caller = Call::of(&request)?.caller;
        Ok(Response::new(GetCallerResponse {
            restriction: self.access.restriction_of(&caller),
            name: caller.name,
            role: access::role_to_proto(caller.role).into(),
            expires_at_ms: caller.expires_at_ms,
        }))
    }

    async fn create_token(
        &self,
        request: Request<CreateTokenRequest>,
    ) -> Reply<CreateTokenResponse> {
        let creator = Call::of(&request)?.caller;
        self.audited(request, |node, r| tokens::create(node, r, creator))
            .await
    }

    async fn list_tokens(&self, _: Request<ListTokensRequest>) -> Reply<ListTokensResponse> {
        Ok(Response::new(tokens::list(
            &self.node,
            self.doctor.tls.as_deref(),
        )))
    }

    async fn revoke_token(
        &self,
        request: Request<RevokeTokenRequest>,
    ) -> Reply<RevokeTokenResponse> {
        self.audited(request, |node, r| tokens::revoke(node, r))
            .await
    }

    async fn create_sign_in_code(
        &self,
        request: Request<CreateSignInCodeRequest>,
    ) -> Reply<CreateSignInCodeResponse> {
        let creator = Call::of(&request)?.caller;
        self.audited(request, |_, r| self.access.create_code(r, creator))
            .await
    }

    async fn sign_in(&self, request: Request<SignInRequest>) -> Reply<SignInResponse> {
        let call = Call::of(&request)?;
        let request = request.into_inner();
        let session = self.access.sign_in(call, &request.credential).await?;
        Ok(Response::new(session))
    }

    async fn list_providers(
        &self,
        _: Request<ListProvidersRequest>,
    ) -> Reply<ListProvidersResponse> {
        Ok(Response::new(self.access.list_providers()))
    }

    async fn begin_provider_sign_in(
        &self,
        request: Request<BeginProviderSignInRequest>,
    ) -> Reply<BeginProviderSignInResponse> {
        let begun = self.access.begin_at_provider(request.into_inner()).await?;
        Ok(Response::new(begun))
    }

    async fn finish_provider_sign_in(
        &self,
        request: Request<FinishProviderSignInRequest>,
    ) -> Reply<SignInResponse> {
        let call = Call::of(&request)?;
        let request = request.into_inner();
        let session = self.access.finish_at_provider(call, request).await?;
        Ok(Response::new(session))
    }

    async fn begin_provider_test(
        &self,
        request: Request<BeginProviderSignInRequest>,
    ) -> Reply<BeginProviderSignInResponse> {
        let begun = provider_test::begin(&self.node, &self.access.providers, request.into_inner());
        Ok(Response::new(begun.await?))
    }

    async fn finish_provider_test(
        &self,
        request: Request<FinishProviderSignInRequest>,
    ) -> Reply<ProviderTest> {
        let tested =
            provider_test::finish(&self.node, &self.access.providers, request.into_inner());
        Ok(Response::new(tested.await?))
    }

    async fn sign_out(&self, request: Request<SignOutRequest>) -> Reply<SignOutResponse> {
        let call = Call::of(&request)?;
        Ok(Response::new(self.access.sign_out(&call).await?))
    }

    async fn list_sessions(&self, _: Request<ListSessionsRequest>) -> Reply<ListSessionsResponse> {
        Ok(Response::new(self.access.list_sessions()))
    }

    async fn revoke_sessions(
        &self,
        request: Request<RevokeSessionsRequest>,
    ) -> Reply<RevokeSessionsResponse> {
        self.audited(request, |_, r| self.access.revoke_sessions(r))
            .await
    }

    async fn add_user(&self, request: Request<AddUserRequest>) -> Reply<User> {
        self.audited(request, |node, r| users::add(node, r)).await
    }

    async fn update_user(&self, request: Request<UpdateUserRequest>) -> Reply<User> {
        let wanted = request.get_ref();
        let withdraws = wanted.disabled == Some(true)
            || wanted.groups.is_some()
            || wanted.expires_at_ms.is_some();
        match withdraws {
            true => self.withdrawal(request, users::update).await,
            false => {
                self.audited(request, |node, r| users::update(node, r))
                    .await
            }
        }
    }

    async fn remove_user(&self, request: Request<RemoveUserRequest>) -> Reply<RemoveUserResponse> {
        let withdraws = !request.get_ref().forget;
        match withdraws {
            true => self.withdrawal(request, users::remove).await,
            false => {
                self.audited(request, |node, r| users::remove(node, r))
                    .await
            }
        }
    }

    async fn invite_user(&self, request: Request<InviteUserRequest>) -> Reply<InviteUserResponse> {
        self.audited(request, |node, r| accounts::invite(node, r))
            .await
    }

    async fn get_person(&self, request: Request<GetPersonRequest>) -> Reply<Person> {
        let person = accounts::get(&self.node, &request.get_ref().name);
        Ok(Response::new(person?))
    }

    async fn remove_device(
        &self,
        request: Request<RemoveDeviceRequest>,
    ) -> Reply<RemoveDeviceResponse> {
        self.withdrawal(request, accounts::remove_device).await
    }

    type ListDevicesStream = Items<Device>;

    async fn list_devices(
        &self,
        request: Request<ListDevicesRequest>,
    ) -> Reply<Self::ListDevicesStream> {
        Ok(items(accounts::list_devices(
            &self.node,
            request.into_inner(),
        )?))
    }

    async fn approve_device(&self, request: Request<ApproveDeviceRequest>) -> Reply<Device> {
        self.audited(request, |node, r| accounts::approve_device(node, r))
            .await
    }

    async fn end_sign_in(&self, request: Request<EndSignInRequest>) -> Reply<EndSignInResponse> {
        self.withdrawal(request, accounts::end_sign_in).await
    }

    async fn reset_accounts(
        &self,
        request: Request<ResetAccountsRequest>,
    ) -> Reply<ResetAccountsResponse> {
        self.withdrawal(request, |node, _| accounts::reset_accounts(node))
            .await
    }

    type ListUsersStream = Items<User>;

    async fn list_users(&self, request: Request<ListUsersRequest>) -> Reply<Self::ListUsersStream> {
        Ok(items(users::list(&self.node, request.into_inner())?))
    }

    type ListAddressHistoryStream = Items<AddressHolding>;

    async fn list_address_history(
        &self,
        request: Request<ListAddressHistoryRequest>,
    ) -> Reply<Self::ListAddressHistoryStream> {
        let found = address_history::list(&self.node, request.into_inner());
        Ok(items(found.await?))
    }

    async fn get_client_settings(
        &self,
        request: Request<GetClientSettingsRequest>,
    ) -> Reply<ClientSettings> {
        let settings = client_settings::get(&self.node, request.into_inner());
        Ok(Response::new(settings.await?))
    }

    type ListAuditEntriesStream = Items<AuditEntry>;

    async fn list_audit_entries(
        &self,
        request: Request<ListAuditEntriesRequest>,
    ) -> Reply<Self::ListAuditEntriesStream> {
        Ok(items(audit::list(&self.node.context, request.get_ref())))
    }

    type WatchEventsStream = Items<Event>;

    async fn watch_events(
        &self,
        request: Request<WatchEventsRequest>,
    ) -> Reply<Self::WatchEventsStream> {
        let events = events::watch(&self.node.context, request.into_inner()).await?;
        Ok(Response::new(events.err_into().boxed()))
    }

    async fn list_alerts(&self, _: Request<ListAlertsRequest>) -> Reply<ListAlertsResponse> {
        Ok(Response::new(
            events::alerts::list(&self.node, &self.doctor.monitor).await,
        ))
    }

    type ListConnectionsStream = Items<Connection>;

    async fn list_connections(
        &self,
        request: Request<ListConnectionsRequest>,
    ) -> Reply<Self::ListConnectionsStream> {
        Ok(items(
            connections::list(
                &self.node.context,
                &self.doctor.monitor,
                request.into_inner(),
            )
            .await?,
        ))
    }

    async fn explain_access(
        &self,
        request: Request<ExplainAccessRequest>,
    ) -> Reply<ExplainAccessResponse> {
        let answer = explain::access(&self.node, request.into_inner()).await?;
        Ok(Response::new(answer))
    }

    async fn list_pools(&self, _: Request<ListPoolsRequest>) -> Reply<ListPoolsResponse> {
        let pools = pools::list(&self.node).await;
        Ok(Response::new(ListPoolsResponse { pools }))
    }

    type ListLeasesStream = Items<Lease>;

    async fn list_leases(
        &self,
        request: Request<ListLeasesRequest>,
    ) -> Reply<Self::ListLeasesStream> {
        Ok(items(pools::leases(&self.node, request.into_inner())?))
    }

    type ListCertificatesStream = Items<Certificate>;

    async fn list_certificates(
        &self,
        _: Request<ListCertificatesRequest>,
    ) -> Reply<Self::ListCertificatesStream> {
        Ok(items(stream::iter(acme::list(&self.node).await?)))
    }

    async fn renew_certificate(
        &self,
        request: Request<RenewCertificateRequest>,
    ) -> Reply<RenewCertificateResponse> {
        self.audited(request, |node, r| acme::renew(node, r)).await
    }

    async fn get_users_ca(&self, _: Request<GetUsersCaRequest>) -> Reply<UsersCa> {
        Ok(Response::new(pki::get(&self.node).await?))
    }

    async fn change_users_ca(
        &self,
        request: Request<ChangeUsersCaRequest>,
    ) -> Reply<ChangeUsersCaResponse> {
        use change_users_ca_request::Change::{Retire, Revoke};
        match request.get_ref().change {
            Some(Retire(_) | Revoke(_)) => {
                self.withdrawal(request, |_, r| pki::change(&self.node, r))
                    .await
            }
            _ => self.audited(request, |node, r| pki::change(node, r)).await,
        }
    }

    async fn issue_certificate(
        &self,
        request: Request<IssueCertificateRequest>,
    ) -> Reply<IssueCertificateResponse> {
        self.audited(request, |node, r| pki::issue(node, r)).await
    }

    type WatchConsoleCertificateStream = Items<ConsoleCertificate>;

    async fn watch_console_certificate(
        &self,
        _: Request<WatchConsoleCertificateRequest>,
    ) -> Reply<Self::WatchConsoleCertificateStream> {
        let changes = web_certificate::watch(&self.node.handle, CONSOLE_CERTIFICATE);
        Ok(items(changes))
    }

    async fn list_authorities(
        &self,
        _: Request<ListAuthoritiesRequest>,
    ) -> Reply<ListAuthoritiesResponse> {
        let policy = self.node.policy();
        Ok(Response::new(certificates::authorities(&policy)))
    }

    async fn list_algorithms(
        &self,
        _: Request<ListAlgorithmsRequest>,
    ) -> Reply<ListAlgorithmsResponse> {
        Ok(Response::new(algorithms::list(
            self.node.policy().algorithms,
        )))
    }

    async fn check_algorithm_profile(
        &self,
        request: Request<CheckAlgorithmProfileRequest>,
    ) -> Reply<CheckAlgorithmProfileResponse> {
        let found = algorithms::check(&self.node, request.into_inner());
        Ok(Response::new(found.await?))
    }

    async fn reload_credentials(
        &self,
        request: Request<ReloadCredentialsRequest>,
    ) -> Reply<ReloadCredentialsResponse> {
        self.active()?;
        let arguments = request.get_ref().arguments();
        let audited = Audited::begin(&self.node, &Call::of(&request)?, &arguments).await?;
        let reloaded = self.reloader.reload(request.get_ref().force).await;
        audited.end_with(&reloaded.as_ref().map_err(|error| error.logged.clone()));
        let mut policy = reloaded?;
        // The files may revoke a certificate.
        if let Some(owner) = unheard::unconfirmed(&self.node, |_| true).await.first() {
            policy += &format!("; warning: {owner}");
        }
        Ok(Response::new(ReloadCredentialsResponse { policy }))
    }

    async fn list_blocked(&self, _: Request<ListBlockedRequest>) -> Reply<ListBlockedResponse> {
        Ok(Response::new(blocked::list(&self.node).await))
    }

    async fn unblock(&self, request: Request<UnblockRequest>) -> Reply<UnblockResponse> {
        self.audited(request, |node, r| blocked::unblock(node, r))
            .await
    }
}
