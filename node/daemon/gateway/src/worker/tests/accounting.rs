//! Accounting with servers that do not answer Accounting-On.

use super::{
    lab::{A, B, Host, config, until},
    net::Net,
    up,
};
use crate::accounting::record::RecordKind;
use std::sync::Arc;

#[tokio::test(flavor = "multi_thread")]
async fn an_unanswered_accounting_on_holds_back_no_record_and_follows_none() {
    let net = Arc::new(Net::default());
    let group = "[radius.corp]\nservers = ['192.0.2.9']\nsecret = 'sixteen bytes or more'\n";
    let accounted = config(B, A, "accounting = 'corp'") + group;
    let a = Host::start(&net, A, &config(A, B, "")).await;
    let b = Host::start(&net, B, &accounted).await;
    let booked = || b.rules.booked.lock().clone();
    until("Accounting-On is sent", || booked() == [None]).await;
    up(&a).await.unwrap();
    until("the Start is sent", || {
        booked() == [None, Some(RecordKind::Start)]
    })
    .await;

    // Not even a successor sends it again, or it would close the session.
    let nas = B.parse().unwrap();
    let log = &b.service.parts.log;
    assert!(!log.read(|state| state.owes_accounting_on("corp", nas)));
}
