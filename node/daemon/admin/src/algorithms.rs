//! The algorithms that the policy may name, and the tunnels that an algorithm profile refuses.

use evergate_api::{AdminError, blocking, walk};
use evergate_changes::effects::{self, MAX_LOSSES};
use evergate_config::profile_conflicts;
use evergate_ike::{
    policy::Policy,
    proposal::{self, AlgorithmProfile},
    record::{AnyPhase, Record},
};
use evergate_member::running::RunningMember;
use evergate_proto::admin::{
    self, CheckAlgorithmProfileRequest, CheckAlgorithmProfileResponse, ListAlgorithmsResponse,
    LostAccess, RefusedConnection,
};

/// Records judged between two turns of other tasks.
const PIECE: usize = 64;

/// Answers ListAlgorithms.
pub(crate) fn list(profile: AlgorithmProfile) -> ListAlgorithmsResponse {
    let types = proposal::algorithms().map(|(name, keywords)| admin::Algorithms {
        name: name.to_owned(),
        keywords,
    });
    ListAlgorithmsResponse {
        types: types.into(),
        default_ike: texts(&profile.default_ike()),
        default_esp: texts(&profile.default_esp()),
        profile: profile.to_string(),
        profiles: texts(&AlgorithmProfile::ALL),
    }
}

fn texts(all: &[impl ToString]) -> Vec<String> {
    all.iter().map(ToString::to_string).collect()
}

/// Answers CheckAlgorithmProfile.
pub(crate) async fn check(
    node: &RunningMember,
    request: CheckAlgorithmProfileRequest,
) -> Result<CheckAlgorithmProfileResponse, AdminError> {
    let mut all = AlgorithmProfile::ALL.into_iter();
    let profile = all.find(|known| known.name() == request.profile);
    let profile = profile.ok_or_else(|| {
        let names = texts(&AlgorithmProfile::ALL).join(", ");
        AdminError::field("profile", format!("expected one of {names}"))
    })?;
    let policy = node.policy();
    let mut response = CheckAlgorithmProfileResponse::default();
    for piece in walk::all_sas(node).await.chunks(PIECE) {
        for record in piece.iter().filter(|sa| sa.identities().is_some()) {
            response.tunnel_count += 1;
            let Some(refused) = refusal(record, &policy, profile) else {
                continue;
            };
            response.refused_count += 1;
            if response.refused.len() < MAX_LOSSES {
                response.refused.push(refused);
            }
        }
        tokio::task::yield_now().await;
    }
    effects::sort(&mut response.refused);
    let conflicts = blocking(move || profile_conflicts(&policy, profile)).await?;
    response.connection_count = conflicts.len() as u64;
    let conflicts = conflicts.into_iter().take(MAX_LOSSES);
    response.connections = Vec::from_iter(conflicts.map(|conflict| RefusedConnection {
        name: conflict.connection,
        reason: conflict.objection.to_string(),
    }));
    Ok(response)
}

/// The IKE SA, or else the first of its Child SAs, that a profile refuses.
fn refusal(record: &Record, policy: &Policy, profile: AlgorithmProfile) -> Option<LostAccess> {
    let sa = record.phase.established()?;
    let connection = policy.connection(&record.connection)?;
    if let Err(objection) = profile.check_ike_sa(sa, connection) {
        return effects::describe(record, None, &objection);
    }
    sa.children.iter().find_map(|child| {
        let objection = profile.check_child_sa(child.suite).err()?;
        effects::describe(record, Some(child.spi_in), &objection)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_listed_cipher_makes_a_proposal() {
        let ciphers = list(AlgorithmProfile::None).types.remove(0).keywords;
        assert!(ciphers.contains(&"aes256gcm16".to_owned()));
        for cipher in ciphers {
            let parsed = proposal::parse_esp(&format!("{cipher}-sha256")).unwrap();
            assert!(parsed[0].to_string().starts_with(&cipher), "{cipher}");
        }
    }
}
