//! Gives a host that presents a join token the files that it needs as a member (`evergate join`).

use crate::{
    OwnFile,
    members::{addresses_for_joining, check_new_member},
};
use evergate_api::AdminError;
use evergate_catalog::log;
use evergate_config::Config;
use evergate_interconnect::{JoinToken, enrolment::Application};
use evergate_member::cluster::MemberContext;
use evergate_model::MemberKey;
use evergate_proto::cluster::{EnrolReply, EnrolRequest};
use evergate_provision::{
    files,
    pki::{self, PemPair},
};
use evergate_state::{Outcome, Refusal, TokenClaim};
use futures::FutureExt;
use prost::{Message, bytes::Bytes};
use std::{
    path::{Path, PathBuf},
    sync::Arc,
};
use zeroize::Zeroizing;

/// The member's files that a new member gets. They are read for each request, as they may change.
struct SharedFiles {
    ca: PathBuf,
    ca_key: PathBuf,
    crl: Option<PathBuf>,
    key_file: PathBuf,
    configuration: Option<Arc<OwnFile>>,
}

impl SharedFiles {
    fn of(config: &Config, configuration: Option<Arc<OwnFile>>) -> Option<Self> {
        let cluster = config.cluster.as_ref()?;
        Some(Self {
            ca: cluster.ca.clone(),
            ca_key: cluster.ca_key.clone()?,
            crl: cluster.crl.clone(),
            key_file: config.member.as_ref()?.key_file.clone(),
            configuration,
        })
    }
}

/// Answers requests for enrolment from now on, if the member has the key of the cluster CA.
pub fn answer_new_hosts(node: &Arc<MemberContext>, config: &Config, file: Option<Arc<OwnFile>>) {
    let Some(files) = SharedFiles::of(config, file).map(Arc::new) else {
        return;
    };
    // The cluster outlives the member: the handler must not keep the member alive.
    let weak = Arc::downgrade(node);
    node.replica
        .cluster()
        .on_enrolment(Arc::new(move |application| {
            let node = weak.upgrade();
            let files = Arc::clone(&files);
            async move {
                let reply = match node {
                    Some(node) if !node.health.has_failed() => {
                        enrol(&node, &files, &application).await
                    }
                    _ => Err(AdminError::Unavailable("this member has stopped".into())),
                };
                let reply = reply.unwrap_or_else(|error| EnrolReply {
                    refusal: error.to_string(),
                    may_retry: matches!(error, AdminError::Unavailable(_)),
                    ..EnrolReply::default()
                });
                Zeroizing::new(reply.encode_to_vec())
            }
            .boxed()
        }));
}

/// Nothing is revealed or committed before the token is found valid, and no key is given out before
/// the claim is committed.
async fn enrol(
    node: &MemberContext,
    files: &SharedFiles,
    application: &Application,
) -> Result<EnrolReply, AdminError> {
    let malformed = || AdminError::Invalid("the request is malformed".into());
    let request = EnrolRequest::decode(&application.request[..]).map_err(|_| malformed())?;
    let token = JoinToken::from_slice(&request.token).ok_or_else(malformed)?;
    let name = &request.name;
    let address = &request.address;
    let digest = token.digest();
    let now = node.clock.now();
    let invited = node
        .replica
        .read(|s| s.claimable(name, &digest, now).map(|(_, e)| e.clone()));
    let is_arbiter = request.arbiter;
    let key = MemberKey {
        digest: application.key(),
        is_arbiter,
    };
    let claim = TokenClaim {
        member: name.clone(),
        address: address.clone(),
        digest,
        key,
    };
    if let Err(Refusal::TokenOfOther(_)) = invited {
        // A second host has the token. Its claim is refused, and the audit log shows that.
        check_new_member(&[], name, address, None)?;
        let _ = node.replica.claim_token(claim.clone()).await;
    }
    let invited = invited.map_err(|refusal| refused(&refusal))?;
    if token.is_for_arbiter() && !is_arbiter {
        return Err(AdminError::Refused("the token is for an arbiter".into()));
    }
    let members = node.replica.cluster().members();
    check_new_member(&members, name, address, invited.replaces.as_deref())?;
    let mut reply = credentials(node, files, &request, &application.public_key).await?;
    reply.addresses = addresses_for_joining(&members);
    if node.coordinator.quorum.lost_for().is_some() {
        let why = "the cluster has no majority: start its other members";
        return Err(AdminError::Unavailable(why.into()));
    }
    match node.replica.claim_token(claim).await {
        Ok(Outcome::Refused(refusal)) => return Err(refused(&refusal)),
        Ok(_) => {}
        Err(error) => return Err(AdminError::Unavailable(error.to_string())),
    }
    log!(
        MemberEnrolled,
        member = name,
        address,
        arbiter = is_arbiter,
        key = %key.digest,
        "{name:?} has presented a join token, and gets its credentials"
    );
    Ok(reply)
}

fn refused(refusal: &Refusal) -> AdminError {
    let new_token = "run `evergate ctl member invite` on a member for a new token";
    AdminError::Refused(match refusal {
        Refusal::TokenOfOther(name) => {
            format!("{refusal}: if this host is that member, add --name {name}; else {new_token}")
        }
        Refusal::ChangeUnderWay(name) => {
            format!(
                "a host named {name:?} is joining with another token: give this one another --name, or run `evergate ctl member remove {name}`"
            )
        }
        _ => format!("{refusal}: {new_token}"),
    })
}

/// The files for a member, or the certificate for an arbiter.
async fn credentials(
    node: &MemberContext,
    files: &SharedFiles,
    request: &EnrolRequest,
    public_key: &[u8],
) -> Result<EnrolReply, AdminError> {
    let unreadable = |error| AdminError::Internal(format!("{} cannot read {error}", node.name));
    let read = |path: &Path| {
        let contents = files::read(path).map_err(unreadable)?;
        Ok::<_, AdminError>(Bytes::from_owner(Zeroizing::new(contents)))
    };
    let mut reply = EnrolReply {
        authority: read(&files.ca)?,
        crl: files
            .crl
            .as_deref()
            .map(read)
            .transpose()?
            .unwrap_or_default(),
        ..EnrolReply::default()
    };
    if let Some(file) = &files.configuration {
        let unusable = |why| AdminError::Unavailable(format!("the file of {} {why}", node.name));
        let mut settings = match file.reading().await {
            Some(Ok(file)) => file.config.inherited.clone(),
            Some(Err(file)) => return Err(unusable(format!("has an error at {}", file.place))),
            None => return Err(unusable("is still being read: try again".to_owned())),
        };
        if request.arbiter {
            settings = settings.for_arbiter();
        }
        reply.settings = settings.tables.to_string();
        reply.own_settings = settings.left_out;
    }
    if !request.arbiter {
        reply.authority_key = read(&files.ca_key)?;
        reply.cluster_keys = read(&files.key_file)?;
        let policy = node.gateways.parts.policy.load();
        let on_link = policy.gateways.iter().filter(|g| g.forwarded.is_none());
        let addresses = on_link.flat_map(|g| g.outer.iter().chain(&g.inner));
        reply.has_portal = policy.access.portal.is_some();
        reply.gateway_addresses = addresses.map(ToString::to_string).collect();
    } else {
        let authority = PemPair::read(&files.ca, &files.ca_key).map_err(unreadable)?;
        let certified = pki::certify_arbiter(&authority, &request.name, public_key);
        reply.certificate = certified.map_err(|e| AdminError::Invalid(e.to_string()))?;
    }
    Ok(reply)
}
