//! The credentials with which tokens were made (invariant 20). A token ends when one of them is
//! revoked, but not when its maker's session expires.

use crate::{
    api_tokens::CertificateTag,
    command::{Outcome, Refusal},
    enrolment::EnrolmentStage,
    people::TokenDigest,
    state::State,
};
use evergate_model::{KeyDigest, UnixMillis};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// What the caller who has made a token has shown.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Maker {
    /// The API token that the caller, or the caller's session, rests on.
    pub token: Option<TokenDigest>,
    /// The caller's session of the console.
    pub session: Option<TokenDigest>,
    /// The holder of that session, and those who have invited the holder.
    pub people: BTreeSet<String>,
    /// The certificates of the caller's chain.
    pub certificates: Vec<CertificateTag>,
    /// The keys of that chain, its CA's included.
    pub keys: Vec<KeyDigest>,
    /// The expiry time of the caller's certificate or API token, on the cluster's clock.
    pub until: Option<UnixMillis>,
}

impl State {
    /// The number of tokens that end if this person is revoked at the console.
    pub fn tokens_made_by(&self, person: &str) -> usize {
        let made = self.body.makers.iter();
        let made = made.filter(|(_, maker)| maker.people.contains(person));
        made.filter(|(token, _)| self.is_valid_token(token)).count()
    }

    /// Makes a join token or an API token depend on its maker, who must not have been revoked since
    /// the call began.
    pub(crate) fn note_maker(
        &mut self,
        token: &TokenDigest,
        maker: &Maker,
    ) -> Result<Outcome, Refusal> {
        let has_ended = |session| self.console_sessions().get(session).is_none();
        if self.is_revoked(maker) || maker.session.as_ref().is_some_and(has_ended) {
            return Err(Refusal::MakerRevoked);
        }
        for enrolment in self.body.enrolments.pending.values_mut() {
            if let EnrolmentStage::Invited { digest, until } = &mut enrolment.stage
                && digest == token
            {
                *until = maker.until.map_or(*until, |end| end.min(*until));
            }
        }
        let mut makers = std::mem::take(&mut self.body.makers);
        makers.retain(|known, _| self.has_token(known, UnixMillis(0)));
        makers.insert(*token, maker.clone());
        self.body.makers = makers;
        Ok(Outcome::Applied)
    }

    /// Ends the tokens whose makers have been revoked, or are this `person`, and then the tokens
    /// that were made with those.
    pub(crate) fn end_orphans(&mut self, person: Option<&str>) {
        let is_person = |maker: &Maker| person.is_some_and(|name| maker.people.contains(name));
        loop {
            let mut makers = self.body.makers.iter();
            let found = makers.find(|(_, maker)| is_person(maker) || self.is_revoked(maker));
            let Some((&orphan, _)) = found else {
                return;
            };
            self.body.makers.remove(&orphan);
            (self.body.api_tokens).retain(|_, token| token.digest != orphan);
            self.end_descendants(orphan);
            self.body.enrolments.pending.retain(|_, enrolment| {
                !matches!(enrolment.stage, EnrolmentStage::Invited { digest, .. } if digest == orphan)
            });
        }
    }

    fn is_revoked(&self, maker: &Maker) -> bool {
        let is_gone = |token| !self.has_token(token, UnixMillis(0));
        maker.token.as_ref().is_some_and(is_gone)
            || (maker.certificates.iter()).any(|tag| self.api_revocations().contains(tag))
            || maker.keys.iter().any(|key| self.distrusts(*key))
    }

    fn is_valid_token(&self, token: &TokenDigest) -> bool {
        self.has_token(token, self.clock())
    }

    /// Whether there is such an API token or join token that expires after this time.
    fn has_token(&self, token: &TokenDigest, after: UnixMillis) -> bool {
        let of_api = self.api_tokens().map(|(_, t)| (t.digest, t.until));
        let of_hosts = self.enrolments().filter_map(|(_, e)| match e.stage {
            EnrolmentStage::Invited { digest, until } => Some((digest, until)),
            _ => None,
        });
        of_api
            .chain(of_hosts)
            .any(|(digest, until)| digest == *token && until > after)
    }
}
