//! Reads large tables of the replicated state piece by piece. Nothing is applied while the state is
//! read, and the runtime may be that of the IKE workers, so neither is held for more than a piece.

use evergate_cluster::Replica;
use evergate_handle::MemberHandle;
use evergate_ike::record::Record;
use evergate_model::SaId;
use evergate_state::{AddressLease, State};
use evergate_tasks::Task;
use futures::{Stream, StreamExt, stream};
use std::{future::pending, net::IpAddr, panic::resume_unwind, pin::pin, sync::Arc};
use tokio::task::JoinError;

evergate_catalog::limits! {
    /// SAs, leases or events read from the state at a time. No entry of the log is applied
    /// meanwhile.
    pub const PIECE: usize = 256;
}

/// The number of items that a `page_size` allows.
pub fn page(size: u32) -> usize {
    match size {
        0 => usize::MAX,
        size => size as usize,
    }
}

/// Reads one piece on the member's runtime. The API's own thread has a low priority: on a busy host
/// that thread could be preempted while it holds the state's lock, and commits would wait for its
/// next turn.
pub async fn piece<T: Send + 'static>(
    replica: &Replica,
    read: impl FnOnce(&State) -> T + Send + 'static,
) -> T {
    let replica = replica.clone();
    let task = Task::contained("listing").spawn(async move { replica.read_piece(read) });
    match task.await.map_err(JoinError::try_into_panic) {
        Ok(piece) => piece,
        Err(Ok(panic)) => resume_unwind(panic),
        // The member is ending, and the list must not look complete.
        Err(Err(_)) => pending().await,
    }
}

/// The pieces that `read` returns for the position after the previous one, up to a short one.
pub fn pieces<K, T, R>(
    replica: Replica,
    after: Option<K>,
    read: R,
    key: fn(&T) -> K,
) -> impl Stream<Item = Vec<T>> + Send + use<K, T, R>
where
    K: Send + 'static,
    T: Send + 'static,
    R: FnOnce(&State, Option<K>) -> Vec<T> + Clone + Send + 'static,
{
    stream::unfold(Some((replica, after)), move |position| {
        let read = read.clone();
        async move {
            let (replica, after) = position?;
            let piece = piece(&replica, move |state| read(state, after)).await;
            let next = piece.get(PIECE - 1).map(|last| (replica, Some(key(last))));
            Some((piece, next))
        }
    })
}

/// The IKE SAs after an ID, in order.
pub fn sas(
    node: &MemberHandle,
    after: Option<SaId>,
) -> impl Stream<Item = Vec<Arc<Record>>> + Send + use<> {
    let read = |state: &State, after: Option<SaId>| -> Vec<Arc<Record>> {
        state.sas_after(after).take(PIECE).cloned().collect()
    };
    pieces(node.replica.clone(), after, read, |record: &Arc<Record>| {
        record.id
    })
}

/// The IKE SAs of a connection after an ID, in order.
pub fn sas_for(
    node: &MemberHandle,
    connection: String,
    after: Option<SaId>,
) -> impl Stream<Item = Vec<Arc<Record>>> + Send + use<> {
    let read = move |state: &State, after: Option<SaId>| -> Vec<Arc<Record>> {
        let later = state.sas_for_after(&connection, after);
        later.take(PIECE).cloned().collect()
    };
    pieces(node.replica.clone(), after, read, |record: &Arc<Record>| {
        record.id
    })
}

/// All IKE SAs, in order.
pub async fn all_sas(node: &MemberHandle) -> Vec<Arc<Record>> {
    sas(node, None).concat().await
}

/// The leases after an address, in order.
pub fn leases(
    node: &MemberHandle,
    after: Option<IpAddr>,
) -> impl Stream<Item = Vec<(IpAddr, AddressLease)>> + Send + use<> {
    let read = |state: &State, after: Option<IpAddr>| -> Vec<(IpAddr, AddressLease)> {
        let piece = state.leases_after(after).take(PIECE);
        piece
            .map(|(address, lease)| (address, lease.clone()))
            .collect()
    };
    pieces(node.replica.clone(), after, read, |(address, _)| *address)
}

/// Calls `look` for every IKE SA.
pub async fn each_sa(node: &MemberHandle, mut look: impl FnMut(&Record) + Send) {
    let mut pieces = pin!(sas(node, None));
    while let Some(piece) = pieces.next().await {
        piece.iter().for_each(|record| look(record));
    }
}
