//! The events that this crate logs. They are listed in docs/reference/events.md.

evergate_catalog::events! {
    /// The controller is running.
    INFO ControllerStarted = "controller-started",
    /// A call to the API server failed, for the reason given. Logged once for each outage. Tunnels
    /// are not affected.
    /// Remedy: If the call is forbidden, restore the chart's Role. If a kind is not found, install
    /// the chart's `crds`.
    WARN KubernetesApiLost = "kubernetes-api-lost",
    /// No call to the API server has failed for 15 s.
    INFO KubernetesApiRecovered = "kubernetes-api-recovered",
    /// The chart's job created a Secret, or replaced the certificates in it.
    INFO SecretWritten = "secret-written",
    /// This pod is not a member yet, and waits for the leader to invite it. If a majority is
    /// running, look for `scaling-blocked` at the leader.
    INFO TokenWaiting = "token-waiting",
    /// The volume held the state of a member that was removed. The pod joins with an empty state.
    INFO StateSetAside = "state-set-aside",
    /// The leader invited or removed a member, to match `replicas`.
    INFO Scaling = "scaling",
    /// The cluster refuses to add or remove a member for now. The controller retries every second.
    /// Remedy: Correct the cause that the message gives.
    WARN ScalingBlocked = "scaling-blocked",
    /// The pod is about to stop: its member has handed its gateways over, or has left the cluster.
    INFO PreStop = "pre-stop",
    /// The cluster would have no majority without this pod, so the pod waits up to 90 s for another
    /// member to return.
    /// Remedy: Start the missing member.
    WARN PreStopWaiting = "pre-stop-waiting",
    /// The member could not hand its gateways over, or could not leave the cluster. It stops all
    /// the same, and its gateways are taken over.
    /// Remedy: After scaling down, check with `ctl members` that the member is gone.
    WARN PreStopFailed = "pre-stop-failed",
    /// ConfigMaps, custom resources or Secrets have changed the policy.
    INFO ObjectsApplied = "objects-applied",
    /// An object is [invalid](kubernetes-resources.md#what-ends-a-tunnel), for the reason given.
    /// Remedy: Correct the object.
    WARN ObjectRefused = "object-refused",
    /// The objects cannot be applied, for a reason other than their contents or the API server. The
    /// controller retries.
    /// Remedy: If the warning persists, run `ctl doctor`.
    WARN ObjectsPostponed = "objects-postponed",
    /// The EndpointSlice of a gateway now leads to this pod.
    INFO EndpointReplaced = "endpoint-replaced",
    /// The pod's web console or portal has ended or could not start, and is started again in 5 s.
    /// Tunnels are not affected.
    /// Remedy: See the lines before. Change `ports.console` or `ports.portal` if the port is in
    /// use, and check that the Secret of its `tls.secretName` exists.
    WARN WebServerEnded = "web-server-ended",
}

#[test]
fn the_reference_of_events_is_current() {
    use evergate_catalog::EventDeclaration;

    // The events of the libraries that this program links are in the member's table.
    let mut events = EventDeclaration::all();
    events.retain(|event| event.file == file!());
    let table = EventDeclaration::table(&events);
    table.assert_is_in("reference/events.md", "Kubernetes log events");
}
