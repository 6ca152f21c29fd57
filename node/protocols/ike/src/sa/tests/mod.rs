//! Exchanges between two ends, on virtual time, each end committing as a member would.

mod aggfrag;
mod authorization;
mod basics;
mod bench;
mod certificates;
mod clients;
mod collisions;
mod contest;
mod coverage;
mod days;
mod downgrade;
mod eap;
mod ending;
mod expiry;
mod flow;
mod fragments;
mod hybrid;
mod initiation;
mod intruder;
mod labels;
mod methods;
mod ml_dsa;
mod mobike;
mod per_cpu;
mod ppk;
mod ppk_intermediate;
mod profiles;
mod qcd;
mod reauthentication;
mod redirect;
mod renewal;
mod replacement;
mod replay_sync;
mod restraint;
mod resumption;
mod rounds;
mod secrets;
mod standing;
mod suites;
mod takeover;
mod tcp;
mod transport_mode;
mod unanswered;
mod unconfirmed;
mod under_way;
mod wesp;
mod window;

/// The policy of one end, for other tests.
pub(crate) fn testing_policy() -> crate::policy::Policy {
    bench::policy("b.test", "a.test", 2)
}
