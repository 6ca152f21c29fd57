//! Virtual gateways that an operator is emptying by redirects (RFC 5685).

use crate::{command::Outcome, state::State};
use evergate_ike::policy::RedirectPolicy;
use evergate_model::GatewayId;

impl State {
    /// Returns the destination to which a gateway sends all new peers, if it is being emptied.
    pub fn evacuation(&self, gateway: GatewayId) -> Option<&RedirectPolicy> {
        self.body.evacuations.get(&gateway)
    }

    pub(crate) fn evacuate(&mut self, gateways: &[GatewayId], to: &RedirectPolicy) -> Outcome {
        let entries = gateways.iter().map(|gateway| (*gateway, to.clone()));
        self.body.evacuations.extend(entries);
        self.prune_evacuations();
        Outcome::Applied
    }

    /// Forgets evacuations that were undone, or whose gateway is not configured.
    pub(crate) fn prune_evacuations(&mut self) {
        let configured = self.policy().gateway_ids();
        let evacuations = &mut self.body.evacuations;
        evacuations.retain(|gateway, to| *to != RedirectPolicy::No && configured.contains(gateway));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_evacuation_lasts_until_it_is_undone() {
        let mut state = State::new();
        let known = GatewayId(0);
        let unknown = GatewayId(7);
        state.evacuate(&[known, unknown], &RedirectPolicy::Load);
        let mut state = State::from_snapshot(&state.to_snapshot()).unwrap();
        assert_eq!(state.evacuation(known), Some(&RedirectPolicy::Load));
        assert_eq!(state.evacuation(unknown), None);
        state.evacuate(&[known], &RedirectPolicy::No);
        assert_eq!(state.evacuation(known), None);
    }
}
