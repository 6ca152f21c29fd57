//! The CRLs that are part of the policy, parsed once.

use evergate_ike::certificate::Crl;
use evergate_tasks::Task;
use std::sync::{Arc, Weak};
use tokio::sync::Mutex;

/// A CRL of the policy, and its parsed form.
type Parsed = (Weak<Vec<u8>>, Arc<Crl>);

/// Keeps each parsed CRL for as long as some version of the policy has it.
#[derive(Default)]
pub(crate) struct HeldCrls(Mutex<Vec<Parsed>>);

impl HeldCrls {
    /// Returns these CRLs of the policy, parsed.
    pub(crate) async fn all(&self, crls: &[Arc<Vec<u8>>]) -> Vec<Arc<Crl>> {
        let all = futures::future::join_all(crls.iter().map(|crl| self.parsed(crl))).await;
        all.into_iter().flatten().collect()
    }

    /// Parses a CRL. The configuration has checked the CRL, so this fails only if the process
    /// stops.
    async fn parsed(&self, held: &Arc<Vec<u8>>) -> Option<Arc<Crl>> {
        let mut all = self.0.lock().await;
        let wanted = Arc::downgrade(held);
        all.retain(|(source, _)| source.strong_count() > 0);
        if let Some((_, crl)) = all.iter().find(|(source, _)| source.ptr_eq(&wanted)) {
            return Some(Arc::clone(crl));
        }
        let bytes = Arc::clone(held);
        let parsed = Task::contained("crl")
            .spawn_blocking(move || Crl::parse(&bytes))
            .await;
        let crl = Arc::new(parsed.ok()?.ok()?);
        all.push((wanted, Arc::clone(&crl)));
        Some(crl)
    }
}
