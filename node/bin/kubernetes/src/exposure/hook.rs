//! Runs the operator's program that announces and withdraws a gateway's routes.

use super::current;
use crate::{files::RunDirectory, member::Served};
use anyhow::ensure;
use evergate_confinement::{HookLauncher, Launcher};
use evergate_proto::admin::ServedGateway;
use evergate_route_hook::{Announcement, CHECK_INTERVAL, RouteHooks, Settings};
use futures::{StreamExt, stream};
use std::{io, sync::Arc, time::Duration};
use tokio::time::timeout;

/// The program, and the announcements that it was run for.
#[derive(Clone)]
pub(crate) struct Hook {
    program: String,
    hooks: Arc<RouteHooks>,
}

impl Hook {
    /// Describes a program, which is called with `check` only if it `knows_check`.
    pub(crate) fn new(
        program: &str,
        knows_check: bool,
        directory: &RunDirectory,
    ) -> io::Result<Self> {
        let settings = Settings {
            launcher: HookLauncher::Trusted(Launcher::start(|| ())?),
            member: None,
            check: knows_check.then_some(CHECK_INTERVAL),
        };
        Ok(Self {
            program: program.to_owned(),
            hooks: RouteHooks::new(directory.announced(), settings),
        })
    }

    /// Whether the program is failing for any gateway.
    pub(crate) fn is_failing(&self) -> bool {
        !self.hooks.failures().is_empty()
    }

    /// Runs for ever.
    pub(crate) async fn run(self, mut served: Served) {
        // Until the member has been asked, an empty list is no reason to withdraw.
        let _ = timeout(Duration::from_secs(1), served.changed()).await;
        served.mark_changed();
        let start = (served, self.program);
        let changes = stream::unfold(start, |(mut served, program)| async move {
            served.changed().await.ok()?;
            let now = announcements(current(&mut served), &program);
            Some((now, (served, program)))
        });
        // The end of the stream would withdraw gateways that the member still serves.
        let changes = changes.chain(stream::pending()).boxed();
        self.hooks.run(changes).await;
    }

    /// Withdraws all that may be announced.
    ///
    /// # Errors
    /// If the program still fails when the time for that is over.
    pub(crate) async fn withdraw(&self) -> anyhow::Result<()> {
        Arc::clone(&self.hooks).run(stream::empty()).await;
        ensure!(!self.is_failing(), "not all gateways were withdrawn");
        Ok(())
    }
}

fn announcements(served: Vec<ServedGateway>, program: &str) -> Vec<Announcement> {
    let announcement = |served: ServedGateway| Announcement {
        gateway: served.name,
        epoch: served.epoch,
        outer: served.outer,
        inner: served.inner,
        command: vec![program.to_owned()],
    };
    served.into_iter().map(announcement).collect()
}
