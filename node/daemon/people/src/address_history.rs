//! Lists who has held virtual addresses.

use evergate_api::{AdminError, walk};
use evergate_handle::MemberHandle;
use evergate_ike::policy::local_user;
use evergate_model::UnixMillis;
use evergate_proto::admin::{AddressHolding, ListAddressHistoryRequest};
use evergate_state::{Holding, State};
use futures::{Stream, StreamExt, future::ready, stream};
use std::net::IpAddr;

/// The conditions of a request.
struct Wanted {
    address: Option<IpAddr>,
    user: Option<String>,
    at: Option<UnixMillis>,
}

impl Wanted {
    fn includes(&self, holding: &Holding) -> bool {
        let covers = |at| holding.since <= at && holding.until.is_none_or(|until| at <= until);
        self.address.is_none_or(|a| a == holding.address)
            && self
                .user
                .as_ref()
                .is_none_or(|user| *user == holding.holder.user)
            && self.at.is_none_or(covers)
    }
}

/// The holdings that a request asks for, the latest first.
pub async fn list(
    node: &MemberHandle,
    request: ListAddressHistoryRequest,
) -> Result<impl Stream<Item = AddressHolding> + Send + use<>, AdminError> {
    let address = request.address.map(|text| text.parse::<IpAddr>());
    let malformed = |_| AdminError::field("address", "expected an IP address");
    let wanted = Wanted {
        address: address.transpose().map_err(malformed)?,
        user: request.user.as_deref().map(local_user),
        at: request.at_ms.map(UnixMillis),
    };
    let complete_since = node.replica.read(State::holdings_complete_since);
    let has_gaps = wanted.at.is_some_and(|at| at < complete_since);
    // An address has one holder at a time, so a holding that is left is the whole answer.
    let is_for_address = wanted.address.is_some();
    let read = |state: &State, before: Option<u64>| -> Vec<(u64, Holding)> {
        let piece = state.holdings_before(before).take(walk::PIECE);
        piece.map(|(number, held)| (number, held.clone())).collect()
    };
    let number = |entry: &(u64, Holding)| entry.0;
    let mut found = walk::pieces(node.replica.clone(), None, read, number)
        .flat_map(stream::iter)
        .filter_map(move |(_, holding)| ready(wanted.includes(&holding).then(|| shown(holding))))
        .boxed()
        .fuse();
    let first = found.next().await;
    if has_gaps && !(is_for_address && first.is_some()) {
        let now = node.clock.calendar();
        let minutes = now.since(complete_since).as_secs() / 60;
        return Err(AdminError::OutOfRange(format!(
            "the history does not reach back that far: it is complete only for the last {} hours \
             and {} minutes; ask without a time to see what is left",
            minutes / 60,
            minutes % 60
        )));
    }
    let page = walk::page(request.page_size);
    Ok(stream::iter(first).chain(found).take(page))
}

fn shown(holding: Holding) -> AddressHolding {
    AddressHolding {
        address: holding.address.to_string(),
        user: holding.holder.user,
        device: holding.holder.device.unwrap_or_default(),
        from: holding.from.to_string(),
        since_ms: holding.since.0,
        until_ms: holding.until.map(|at| at.0),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use evergate_state::AddressHolder;

    #[test]
    fn all_conditions_must_hold() {
        let address = IpAddr::from([10, 0, 0, 1]);
        let holding = Holding {
            address,
            holder: AddressHolder {
                user: "alice".into(),
                device: None,
            },
            from: [192, 0, 2, 1].into(),
            since: UnixMillis(10),
            until: Some(UnixMillis(20)),
        };
        let finds = |address, user: &str, at| {
            let wanted = Wanted {
                address: Some(address),
                user: Some(user.into()),
                at: Some(UnixMillis(at)),
            };
            wanted.includes(&holding)
        };
        let times = [9, 10, 20, 21].map(|at| finds(address, "alice", at));
        assert_eq!(times, [false, true, true, false]);
        assert!(!finds(address, "bob", 15) && !finds(holding.from, "alice", 15));
    }
}
