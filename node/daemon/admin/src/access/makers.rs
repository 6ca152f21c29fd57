//! Ties a new token to the credentials of the caller who has made it.

use super::{
    ApiTls, Caller,
    revocations::tag,
    tls::{keys, revocable},
};
use evergate_api::{AdminError, commit, secrets::Digest};
use evergate_interconnect::enrolment::Invitation;
use evergate_member::cluster::MemberContext;
use evergate_state::{Command, Maker, State};

/// Makes a join token end with its maker.
///
/// # Errors
/// If that is not committed. The token must not be shown then.
pub(crate) async fn tie_join_token(
    node: &MemberContext,
    tls: Option<&ApiTls>,
    token: &str,
    caller: &Caller,
) -> Result<(), AdminError> {
    let unreadable = || AdminError::Internal("the leader's token cannot be read".into());
    let digest = Invitation::parse(token)
        .ok_or_else(unreadable)?
        .token
        .digest();
    let mut maker = Maker {
        token: caller.token,
        until: caller.credential_until(node),
        ..session_of(caller)
    };
    if let Some(tls) = tls.filter(|_| !caller.chain.is_empty()) {
        let path = tls.path(&caller.chain)?;
        let tags = revocable(&path).map(|c| tag(&c.issuer, &c.serial));
        maker.certificates = tags.collect();
        maker.keys = keys(&path).collect();
    }
    tie(node, digest, maker).await
}

/// Makes an API token end with the person at the console who has made it. The token itself has its
/// maker's other credentials.
pub(super) async fn tie_api_token(
    node: &MemberContext,
    digest: Digest,
    caller: &Caller,
) -> Result<(), AdminError> {
    tie(node, digest, session_of(caller)).await
}

fn session_of(caller: &Caller) -> Maker {
    let session = caller.session.iter().map(|found| &found.session);
    let people = session.flat_map(|s| s.inviters.iter().chain([&s.name]));
    Maker {
        session: caller.session_digest(),
        people: people.cloned().collect(),
        ..Maker::default()
    }
}

async fn tie(node: &MemberContext, digest: Digest, maker: Maker) -> Result<(), AdminError> {
    // A caller on the socket has shown nothing that could be revoked.
    if maker == Maker::default() {
        return Ok(());
    }
    let command = Command::NoteMaker(digest, Box::new(maker));
    // An upgrade may itself need a token, to replace a member.
    let format = node.replica.read(State::format_version);
    if format < command.format_version() {
        return Ok(());
    }
    commit(node, command).await
}
