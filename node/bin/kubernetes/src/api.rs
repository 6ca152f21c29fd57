//! The API server: calls with a deadline, and tracking of whether the API server is usable.

use crate::release::Release;
use evergate_catalog::log;
use evergate_sync::Mutex;
use futures::StreamExt;
use k8s_openapi::{
    NamespaceResourceScope,
    api::{
        apps::v1::StatefulSet,
        core::v1::{Node, ObjectReference},
    },
};
use kube::{
    Api, Client, Config, Resource,
    api::ListParams,
    core::PartialObjectMeta,
    runtime::{
        events::{Event, EventType, Recorder},
        watcher,
    },
};
use serde::de::DeserializeOwned;
use std::{
    fmt::Debug,
    net::{IpAddr, SocketAddr},
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};
use tokio::{
    sync::Notify,
    time::{Instant, sleep, timeout},
};
use tracing::debug;

/// The deadline of a call. A takeover that waits for one is better off with a new connection.
const DEADLINE: Duration = Duration::from_secs(5);

/// The time without a failure after which the API counts as working again. It is longer than any
/// pause between attempts, so a lasting fault is one alert.
const RECOVERY: Duration = Duration::from_secs(15);

/// The duration of one watch, in seconds. It bounds how long a dead connection goes unnoticed.
const WATCH_SECONDS: u32 = 60;

/// The pause after a failed watch.
const WATCH_PAUSE: Duration = Duration::from_secs(2);

/// The longest note that the API server accepts in an event, in bytes.
const MAX_NOTE: usize = 1024;

/// The most objects that one call lists.
const PAGE: u32 = 1000;

/// A kind of object that lives in a namespace.
pub(crate) trait Namespaced:
    Resource<Scope = NamespaceResourceScope, DynamicType = ()> + Clone + Debug + Send + 'static
{
}

impl<K> Namespaced for K where
    K: Resource<Scope = NamespaceResourceScope, DynamicType = ()> + Clone + Debug + Send + 'static
{
}

/// A call that failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ApiError {
    /// Another client wrote the object after we read it.
    #[error("cannot {0}: the object was changed meanwhile")]
    Conflict(&'static str),
    /// The API server is unreachable or slow, or refuses the call.
    #[error("cannot {0}: {1}")]
    Failed(&'static str, String),
}

/// A client for the release's namespace.
#[derive(Clone)]
pub(crate) struct ApiServer {
    client: Client,
    /// The release whose objects it reads and writes.
    pub(crate) release: Release,
    /// The address that calls go to, unless it is a name.
    address: Option<IpAddr>,
    /// Time of the last failed call, during an outage.
    failed: Arc<Mutex<Option<Instant>>>,
}

impl ApiServer {
    /// Finds the API server by the pod's service account, or by `KUBECONFIG`. Makes no call.
    pub(crate) async fn new(release: Release) -> anyhow::Result<Self> {
        let mut config = Config::infer().await?;
        // The client would repeat a refused call for minutes, with contents that are outdated then.
        config.default_retry = false;
        config.connect_timeout = Some(DEADLINE);
        config.read_timeout = Some(Duration::from_secs(WATCH_SECONDS.into()) + DEADLINE);
        let host = config.cluster_url.host().unwrap_or_default();
        let address = host.trim_matches(['[', ']']).parse().ok();
        let client = Client::try_from(config)?;
        Ok(Self {
            client,
            address,
            release,
            failed: Arc::default(),
        })
    }

    /// The objects of a kind. Pass its calls to [`Self::call`].
    pub(crate) fn objects<K: Namespaced>(&self) -> Api<K> {
        Api::namespaced(self.client.clone(), &self.release.namespace)
    }

    /// Makes a call. `purpose` completes the sentence "cannot …".
    pub(crate) async fn call<T>(
        &self,
        purpose: &'static str,
        call: impl Future<Output = kube::Result<T>>,
    ) -> Result<T, ApiError> {
        let cause = match timeout(DEADLINE, call).await {
            Ok(Ok(answer)) => {
                self.succeeded();
                return Ok(answer);
            }
            Ok(Err(kube::Error::Api(status))) if status.code == 409 => {
                return Err(ApiError::Conflict(purpose));
            }
            Ok(Err(kube::Error::Api(status))) => status.message,
            Ok(Err(error)) => anyhow::Error::from(error).root_cause().to_string(),
            Err(_) => format!("no answer within {} s", DEADLINE.as_secs()),
        };
        let error = ApiError::Failed(purpose, cause);
        self.fail(&error);
        Err(error)
    }

    /// Lists objects in pages, so that each call meets its deadline. All pages are of one version
    /// of the API server's store.
    pub(crate) async fn list<K: Namespaced + DeserializeOwned>(
        &self,
        purpose: &'static str,
        which: ListParams,
    ) -> Result<Vec<K>, ApiError> {
        let objects = self.objects::<K>();
        let mut which = which.limit(PAGE);
        let mut all = Vec::new();
        loop {
            let page = self.call(purpose, objects.list(&which)).await?;
            all.extend(page.items);
            which.continue_token = page.metadata.continue_.filter(|token| !token.is_empty());
            if which.continue_token.is_none() {
                return Ok(all);
            }
        }
    }

    /// Whether all recent calls succeeded.
    pub(crate) fn works(&self) -> bool {
        let failed = self.failed.lock();
        failed.is_none()
    }

    fn fail(&self, error: &ApiError) {
        let mut failed = self.failed.lock();
        match failed.replace(Instant::now()) {
            None => log!(
                KubernetesApiLost,
                "{error}; tunnels are not affected, but endpoints, policy and scaling may not be updated"
            ),
            Some(_) => debug!("{error}"),
        }
    }

    fn succeeded(&self) {
        let mut failed = self.failed.lock();
        if failed.take_if(|at| at.elapsed() > RECOVERY).is_some() {
            log!(KubernetesApiRecovered, "the API server works again");
        }
    }

    /// The members' StatefulSet, unless it is deleted.
    pub(crate) async fn stateful_set(&self) -> Result<Option<StatefulSet>, ApiError> {
        let sets = self.objects::<StatefulSet>();
        let read = sets.get_opt(&self.release.name);
        let set = self.call("read the StatefulSet", read).await?;
        Ok(set.filter(|set| set.metadata.deletion_timestamp.is_none()))
    }

    /// The number of members that the StatefulSet asks for; zero if it is deleted.
    pub(crate) async fn replicas(&self) -> Result<u32, ApiError> {
        let set = self.stateful_set().await?;
        let replicas = set.and_then(|set| set.spec?.replicas).unwrap_or(0);
        Ok(replicas.try_into().unwrap_or(0))
    }

    /// The API server's addresses, as far as they are known: that of its Service, and its own.
    pub(crate) async fn addresses(&self) -> Result<Vec<IpAddr>, ApiError> {
        let discovery = self.client.list_core_api_versions();
        let discovered = self
            .call("ask for the API server's address", discovery)
            .await?;
        let own = discovered.server_address_by_client_cidrs.into_iter();
        let own = own.filter_map(|own| own.server_address.parse::<SocketAddr>().ok());
        Ok(own.map(|own| own.ip()).chain(self.address).collect())
    }

    /// The zone of a node, if it has one and we may read nodes, which the chart leaves optional.
    pub(crate) async fn zone(&self, node: &str) -> Option<String> {
        let nodes = Api::<Node>::all(self.client.clone());
        let node = timeout(DEADLINE, nodes.get_metadata(node)).await.ok()?;
        let mut labels = node.ok()?.metadata.labels?;
        labels.remove("topology.kubernetes.io/zone")
    }

    /// Notifies `changed` whenever an object of a kind may have changed, for ever.
    pub(crate) async fn watch<K: Namespaced>(&self, which: watcher::Config, changed: &Notify) {
        self.follow::<K>(which, |_| changed.notify_one()).await;
    }

    /// Keeps `is_deleted` true while the members' StatefulSet is known to be deleted, for ever. The
    /// API server checks rights only when a watch begins, so this outlasts their removal.
    pub(crate) async fn watch_deletion(&self, is_deleted: &AtomicBool) {
        let name = format!("metadata.name={}", self.release.name);
        let note = |event: watcher::Event<PartialObjectMeta<StatefulSet>>| match event {
            watcher::Event::Apply(set) | watcher::Event::InitApply(set) => {
                is_deleted.store(set.metadata.deletion_timestamp.is_some(), Ordering::Relaxed);
            }
            watcher::Event::Delete(_) => is_deleted.store(true, Ordering::Relaxed),
            watcher::Event::Init | watcher::Event::InitDone => {}
        };
        self.follow(watcher::Config::default().fields(&name), note)
            .await;
    }

    async fn follow<K: Namespaced>(
        &self,
        which: watcher::Config,
        mut note: impl FnMut(watcher::Event<PartialObjectMeta<K>>),
    ) {
        let objects = self.objects::<PartialObjectMeta<K>>();
        let mut events = pin!(watcher(objects, which.timeout(WATCH_SECONDS)));
        while let Some(event) = events.next().await {
            match event {
                Ok(event) => note(event),
                // A version too old to resume from is routine: the watcher lists again.
                Err(watcher::Error::WatchError(status)) if status.code == 410 => {}
                Err(error) => {
                    let cause = anyhow::Error::from(error).root_cause().to_string();
                    let cause = format!("{}: {cause}", K::plural(&()));
                    self.fail(&ApiError::Failed("watch for changes", cause));
                    sleep(WATCH_PAUSE).await;
                }
            }
        }
    }

    /// Records an event about an object. It is lost if the API server does not take it.
    pub(crate) async fn publish(
        &self,
        about: &ObjectReference,
        good: bool,
        reason: &str,
        note: &str,
    ) {
        let event = Event {
            type_: match good {
                true => EventType::Normal,
                false => EventType::Warning,
            },
            reason: reason.to_owned(),
            note: Some(note[..note.floor_char_boundary(MAX_NOTE)].to_owned()),
            action: "Reconcile".to_owned(),
            secondary: None,
        };
        // A recorder takes an event for the repetition of any with its reason, and drops its note.
        let recorder = Recorder::new(self.client.clone(), "evergate.io/controller".into());
        let published = recorder.publish(&event, about);
        let _ = self.call("record an event", published).await;
    }
}
