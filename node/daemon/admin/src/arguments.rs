//! The arguments of calls, as the audit log shows them.

use evergate_proto::admin::{
    AddMemberRequest, AddSiteRequest, AddUserRequest, ApplyConfigRequest, BackupRequest,
    CaptureRequest, ChangeOptions, ConfirmConfigRequest, CreateResourceRequest, CreateTokenRequest,
    DeleteResourceRequest, DrainGatewaysRequest, DrainMemberRequest, FinalizeUpgradeRequest,
    InitiateRequest, MoveGatewayRequest, PromoteMemberRequest, RedirectRequest, RekeyRequest,
    ReloadCredentialsRequest, RemoveMemberRequest, RemoveSiteRequest, RemoveUserRequest,
    RenewCertificateRequest, Replacement, RevokeTokenRequest, RollBackConfigRequest,
    SetLogFilterRequest, TerminateRequest, UnblockRequest, UpdateResourceRequest,
    UpdateUserRequest, capture_request, rekey_request, terminate_request,
};
use evergate_proto::admin::{
    ApproveDeviceRequest, BeginKeyRotationRequest, ChangeUsersCaRequest, CreateSignInCodeRequest,
    DeclareCompromiseRequest, EnablePortalRequest, EnableRemoteAccessRequest, EndSignInRequest,
    InviteUserRequest, IssueCertificateRequest, PruneKeysRequest, RemoveDeviceRequest,
    ResetAccountsRequest, RevokeSessionsRequest, SetMemberAddressRequest, UpdateSiteRequest,
    change_users_ca_request::Change,
};

/// A request that is audited.
pub(crate) trait Arguments {
    /// The fields that are set, as `name=value`. None is secret.
    fn arguments(&self) -> String;
}

/// The value of a field.
trait Value {
    /// `None` if it has its default.
    fn shown(&self) -> Option<String>;
}

macro_rules! plain_values {
    ($($type:ty),*) => {$(
        impl Value for $type {
            fn shown(&self) -> Option<String> {
                (*self != Self::default()).then(|| self.to_string())
            }
        }
    )*};
}

plain_values!(String, bool, u32, u64);

impl<T: Value> Value for Option<T> {
    fn shown(&self) -> Option<String> {
        self.as_ref()?.shown()
    }
}

impl<T: Value> Value for Vec<T> {
    fn shown(&self) -> Option<String> {
        let all: Vec<String> = self.iter().filter_map(Value::shown).collect();
        all.join(",").shown()
    }
}

macro_rules! targets {
    ($($module:ident $(+ $named:ident = $label:literal)*),*) => {$(
        impl Value for $module::Target {
            fn shown(&self) -> Option<String> {
                Some(match self {
                    Self::Ike(spi) => format!("ike:0x{spi:016x}"),
                    Self::Child(spi) => format!("child:0x{spi:08x}"),
                    $(Self::$named(name) => format!("{}:{name}", $label),)*
                })
            }
        }
    )*};
}

targets!(
    capture_request,
    rekey_request,
    terminate_request + Connection = "connection" + Identity = "identity" + User = "user"
);

fn joined(fields: &[(&str, &dyn Value)]) -> String {
    let set = fields
        .iter()
        .filter_map(|(name, value)| Some(format!("{name}={}", value.shown()?)));
    set.collect::<Vec<_>>().join(" ")
}

macro_rules! arguments {
    ($($request:ty: $($field:ident),*;)*) => {$(
        impl Arguments for $request {
            fn arguments(&self) -> String {
                joined(&[$((stringify!($field), &self.$field)),*])
            }
        }
    )*};
}

arguments! {
    AddMemberRequest: name, address, learner, valid_for, replaces, arbiter;
    ApplyConfigRequest: expected_version, force, confirm_within_seconds;
    AddSiteRequest: name, peer, remote_networks, aliases, local_networks, address, peer_id, vendor, options;
    AddUserRequest: name, groups, addresses, expires_at_ms;
    ApproveDeviceRequest: login;
    BackupRequest: ;
    BeginKeyRotationRequest: ;
    CaptureRequest: target, keys, packets, seconds;
    ChangeUsersCaRequest: change;
    ChangeOptions: expected_version, force, confirm_within_seconds;
    ConfirmConfigRequest: version;
    CreateResourceRequest: kind, name, before, replaces, options;
    DeleteResourceRequest: kind, name, options;
    DrainGatewaysRequest: gateways, member, to, undo;
    DrainMemberRequest: member, undo, until_restart;
    EnablePortalRequest: url, connection, allow, approve_devices, provider;
    EnableRemoteAccessRequest: name, local_networks, pool, dns, domains, masquerade, permit;
    EndSignInRequest: name;
    FinalizeUpgradeRequest: ;
    InitiateRequest: connection, child;
    InviteUserRequest: name, groups, valid_for_seconds;
    IssueCertificateRequest: name, gateway, days, renew;
    MoveGatewayRequest: gateway, member;
    PromoteMemberRequest: name;
    PruneKeysRequest: keys, dry_run;
    ResetAccountsRequest: ;
    DeclareCompromiseRequest: member, force;
    RedirectRequest: connection, identity, gateways, percent, to, ikes;
    RekeyRequest: target, reauth;
    ReloadCredentialsRequest: force;
    RemoveDeviceRequest: login;
    RemoveMemberRequest: name, force;
    RemoveSiteRequest: name, options;
    RemoveUserRequest: name, forget;
    RenewCertificateRequest: name;
    RevokeSessionsRequest: name;
    RevokeTokenRequest: name;
    RollBackConfigRequest: version, expected_version, force, confirm_within_seconds;
    SetLogFilterRequest: filter;
    SetMemberAddressRequest: name, address;
    TerminateRequest: target;
    UnblockRequest: address, user;
    UpdateResourceRequest: kind, name, keys, before, options;
    UpdateSiteRequest: name, peer, peer_id, remote_networks, aliases, local_networks, options;
}

impl Arguments for CreateTokenRequest {
    fn arguments(&self) -> String {
        let role = crate::access::role_from_proto(self.role()).ok();
        let role = role.map(|role| role.to_string());
        joined(&[
            ("name", &self.name),
            ("role", &role),
            ("valid_for", &self.valid_for),
        ])
    }
}

impl Arguments for CreateSignInCodeRequest {
    fn arguments(&self) -> String {
        let same = CreateTokenRequest {
            name: self.name.clone(),
            role: self.role,
            valid_for: self.valid_for,
        };
        same.arguments()
    }
}

impl Value for ChangeOptions {
    fn shown(&self) -> Option<String> {
        self.arguments().shown().map(|all| format!("({all})"))
    }
}

impl Value for Change {
    fn shown(&self) -> Option<String> {
        Some(match self {
            Self::Create(domain) => format!("create:{domain}"),
            Self::Import(_) => "import".to_owned(),
            Self::Replace(domain) => format!("replace:{domain}"),
            Self::Retire(_) => "retire".to_owned(),
            Self::Revoke(which) => format!("revoke:{which}"),
        })
    }
}

impl Value for Replacement {
    fn shown(&self) -> Option<String> {
        Some(self.items.join(","))
    }
}

impl Arguments for UpdateUserRequest {
    fn arguments(&self) -> String {
        joined(&[
            ("name", &self.name),
            ("new_password", &self.password.is_some()),
            ("disabled", &self.disabled.map(|so| so.to_string())),
            ("groups", &self.groups),
            ("addresses", &self.addresses),
            ("in_policy", &self.in_policy),
            (
                "expires_at_ms",
                &self.expires_at_ms.map(|ms| ms.to_string()),
            ),
        ])
    }
}
