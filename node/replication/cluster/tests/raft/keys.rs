//! A member is its key (invariant 15). Each call of [`Lab::credentials`] gives a valid certificate
//! for a new key, as whoever has the CA's key can make one.

use super::{
    arbiter::until,
    lab::{Lab, kill, leader, take, within},
    membership::{dismiss, invite, settled},
};
use evergate_cluster::{
    Replica,
    raft::{JoinError, RaftConfig, testing::Caller},
};
use evergate_interconnect::TlsCredentials;
use evergate_model::{KeyDigest, MemberKey};
use evergate_state::{Outcome, TokenClaim};
use futures::future::join_all;
use std::time::Duration;
use tonic::Code;

/// Three founders whose keys are listed, and room for one more host.
struct Keyed {
    lab: Lab,
    /// The credentials of each host.
    own: Vec<TlsCredentials>,
}

impl Keyed {
    async fn start(arbiters: &[&str]) -> (Self, [Replica; 3]) {
        let mut lab = Lab::new(4);
        lab.arbiters = arbiters.iter().map(|name| (*name).to_owned()).collect();
        let own = (0..4)
            .map(|n| lab.new_credentials(&format!("m{n}")))
            .collect();
        let mut keyed = Self { lab, own };
        let configs = [0, 1, 2].map(|n| keyed.config(n));
        let all = within(join_all(configs.map(Replica::join))).await;
        let all: [Replica; 3] = Vec::from_iter(all.into_iter().flatten())
            .try_into()
            .unwrap();
        for n in 0..3 {
            keyed.is_listed(n, &all.each_ref()).await;
        }
        (keyed, all)
    }

    fn config(&mut self, n: usize) -> RaftConfig {
        let mut config = self.lab.config(n);
        config.members.truncate(3);
        config.credentials = Some(self.own[n].clone());
        config
    }

    fn key(&self, n: usize) -> MemberKey {
        self.own[n].tls(&format!("m{n}")).unwrap().configs().key
    }

    /// Waits until these members list a host with its present key, and no other.
    async fn is_listed(&self, n: usize, at: &[&Replica]) {
        let name = format!("m{n}");
        let key = self.key(n);
        let lists = |replica: &&Replica| {
            let members = replica.cluster().members();
            members.iter().any(|m| m.name == name && m.keys == [key])
        };
        until(async || at.iter().all(lists)).await;
    }

    /// Whether member `at` takes the holder of these credentials for the member `name`. A caller
    /// that is known fails only the later check of the cluster key.
    async fn admits(&self, at: usize, credentials: &TlsCredentials, name: &str) -> bool {
        let caller = Caller::new(credentials, name).unwrap();
        let answer = caller.hello(&self.lab.members[at]).await;
        let code = answer.map_or_else(|status| status.code(), |_| Code::Ok);
        assert_ne!(code, Code::Unavailable);
        code != Code::PermissionDenied
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_certificate_alone_admits_nobody_and_a_removal_revokes_a_key() {
    let (mut keyed, [first, second, arbiter]) = Keyed::start(&["m2"]).await;
    let forged = keyed.lab.new_credentials("m1");
    for at in [0, 2] {
        assert!(keyed.admits(at, &keyed.own[1], "m1").await);
        assert!(!keyed.admits(at, &forged, "m1").await);
    }

    // A host at the member's address, which says that it has lost its state, is told nothing.
    kill(second).await;
    keyed.lab.wipe(1);
    let config = RaftConfig {
        credentials: Some(forged),
        ..keyed.config(1)
    };
    let refused = within(Replica::join(config)).await.err().unwrap();
    assert!(refused.to_string().contains("another key"), "{refused}");

    leader(&[&first, &arbiter]).await;
    dismiss(&first, 1).await;
    settled(&[&first, &arbiter], &[0, 2], &[]).await;
    for at in [0, 2] {
        assert!(!keyed.admits(at, &keyed.own[1], "m1").await);
        assert!(
            !keyed
                .admits(at, &keyed.lab.new_credentials("m0"), "m0")
                .await
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_starts_with_another_key_is_sent_no_entry() {
    let (mut keyed, [first, second, third]) = Keyed::start(&[]).await;
    kill(third).await;
    take(&first, 1, 1).await;
    let config = RaftConfig {
        credentials: Some(keyed.lab.new_credentials("m2")),
        ..keyed.config(2)
    };
    let third = within(Replica::join(config)).await.unwrap();
    until(async || first.releases().await["m2"].is_none()).await;
    take(&second, 1, 2).await;
    assert!(third.stats().applied < first.stats().applied - 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_running_member_changes_its_key_and_one_that_was_away_learns_of_it() {
    let (mut keyed, [first, second, third]) = Keyed::start(&[]).await;
    kill(third).await;
    let former = std::mem::replace(&mut keyed.own[1], keyed.lab.new_credentials("m1"));
    second.cluster().renew_credentials(&keyed.own[1]).unwrap();
    keyed.is_listed(1, &[&first, &second]).await;
    assert!(!keyed.admits(0, &former, "m1").await);
    take(&second, 1, 1).await;

    let third = within(Replica::join(keyed.config(2))).await.unwrap();
    keyed.is_listed(1, &[&third]).await;
    kill(first).await;
    take(&third, 1, 2).await;
    assert!(!keyed.admits(2, &former, "m1").await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_token_admits_only_the_key_of_its_first_use_and_each_use_is_audited() {
    let (mut keyed, all) = Keyed::start(&[]).await;
    let token = invite(&all[0], &keyed.lab, 3, |_| {}).await;
    let claim = TokenClaim {
        member: "m3".into(),
        address: keyed.lab.members[3].address.clone(),
        digest: token.digest(),
        key: keyed.key(3),
    };
    assert_eq!(
        within(all[0].claim_token(claim)).await.unwrap(),
        Outcome::Applied
    );
    let thief = keyed.lab.joiner(3, &[0], Some(token.clone()));
    let refused = within(Replica::join(thief)).await.err().unwrap();
    assert!(
        matches!(&refused, JoinError::Refused(why) if why.contains("another key")),
        "{refused}"
    );

    keyed.lab.wipe(3);
    let mut config = keyed.lab.joiner(3, &[0], Some(token));
    config.credentials = Some(keyed.own[3].clone());
    config.join.as_mut().unwrap().pins = vec![keyed.key(0).digest.into()];
    let fourth = within(Replica::join(config)).await.unwrap();
    keyed.is_listed(3, &[&all[0], &fourth]).await;
    let refusals: Vec<bool> = all[0].read(|state| {
        let results = state.audit_log().filter_map(|(_, e)| e.result.as_ref());
        results.map(|result| result.refused).collect()
    });
    assert_eq!(refusals, [false, true]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_secret_is_sent_to_an_arbiter_or_to_a_key_that_the_token_does_not_pin() {
    let (keyed, _all) = Keyed::start(&["m2"]).await;
    let caller = Caller::new(&keyed.own[3], "m3").unwrap();
    let members = &keyed.lab.members;
    let pins = [0, 2].map(|n| keyed.key(n).digest.into());
    assert!(caller.shows_token_to(&members[0], &pins).await);
    assert!(!caller.shows_token_to(&members[1], &pins).await);
    assert!(!caller.shows_token_to(&members[2], &pins).await);
    assert!(
        !caller
            .shows_token_to(&members[0], &[KeyDigest([0; 32]).into()])
            .await
    );
    let asked = caller.forward(&members[2], Default::default(), Duration::from_secs(30));
    assert!(format!("{:?}", asked.await).contains("an arbiter's"));
}
