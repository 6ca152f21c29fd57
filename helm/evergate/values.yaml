# The guide to these values is docs/start/kubernetes.md. Only `image.repository` and `gateways` must
# be set.

image:
  # Where the nodes find the image: see docs/reference/kubernetes.md.
  repository: localhost/evergate
  # The chart's appVersion if empty.
  tag: ""
  # sha256:…, which takes the place of the tag.
  digest: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

# Members: 1 to 7. One is for a trial. Two get an arbiter, and outlive one failure, as three do.
# Five outlive two. Changing it restarts nobody.
replicas: 3

# With two replicas: a third voter, on a third node. It serves no gateway, so it needs none of the
# gateways' networks, and the members' nodeSelector, nodeAffinity and tolerations do not apply.
arbiter:
  nodeSelector: {}
  nodeAffinity: {}
  tolerations: []
  resources:
    requests: {cpu: 100m, memory: 128Mi}

# How peers reach the member that serves a gateway.
#   hostNetwork  The member puts the gateway's addresses on its node's interfaces.
#   service      Each gateway has a Service, whose endpoints are the members.
#   external     As hostNetwork, with the addresses on `lo`; a hook of yours announces them.
mode: hostNetwork

# The virtual gateways, by name. Each is served by one member at a time, but see service.shared.
gateways: {}
#  main:
#    # What peers connect to. With hostNetwork: free addresses of the nodes' network, with its
#    # prefix length. With service: the one address of the load balancer.
#    outer: [192.0.2.2/24, 2001:db8::2/64]
#    # What the protected network routes the peers' addresses to. Not with service.
#    inner: [10.10.2.1/24]
#    # With service: annotations of this gateway's Service.
#    annotations: {}
#    # With service: the pods receive on UDP 10500 and 14500 plus this (0 to 999). By default it is
#    # derived from the name.
#    portOffset: 0

# Connections, pools and the like in TOML, as in docs/reference/configuration.md. The path secrets/NAME/KEY
# means a key of a Secret in the release's namespace. Changes are applied without a restart.
policy: ""

# Whether VpnConnection, VpnAuthority, VpnPool and VpnUser objects become part of the policy.
customResources: true

# The local tables of each member's configuration, as in docs/reference/configuration.md. The chart sets
# names, paths and listeners. A change restarts the members one by one.
config:
  member:
    # With confined or trusted, whoever may write a ConfigMap here runs programs on the members.
    hooks: "off"
  cluster: {}
  dataplane:
    # kube-proxy and network plugins keep their own marks in the bits above these.
    mark: 0xe6/0xff
  limits: {}
  telemetry: {}

# The admin API over TLS, on ports.admin and behind the Service NAME-admin. Callers need a token.
# A change of `enabled` restarts the members one by one.
admin:
  enabled: false
  service:
    type: ClusterIP
    loadBalancerSourceRanges: []
    annotations: {}

# The web console, a container in each member's pod: see docs/operate/console.md. A change of
# `enabled`, of `service.enabled` or of the Secret's name restarts the members one by one.
console:
  enabled: true
  # Without the Service NAME-console, it listens on 127.0.0.1, for `kubectl port-forward`. With the
  # Service and the host's network, it listens on the node's address instead.
  service:
    enabled: false
    type: ClusterIP
    loadBalancerSourceRanges: []
    annotations: {}
  # Without these, each pod makes a self-signed certificate when it starts.
  tls:
    # A Secret of the type kubernetes.io/tls.
    secretName: ""
    # An issuer of cert-manager that fills this Secret, and the names to certify.
    issuerRef: {}
    dnsNames: []
  # At a memory limit the kernel kills the whole container, and the pod is unready until it is back.
  resources:
    requests: {cpu: 20m, memory: 128Mi}

# The portal, where people sign in and get their profiles: see docs/people/sso.md. It is a
# container in each member's pod, behind port 443 of the Service NAME-portal. A change of `enabled`
# or of the Secret's name restarts the members one by one.
portal:
  enabled: false
  service:
    type: LoadBalancer
    # Local keeps the clients' addresses, by which the portal limits guessing.
    externalTrafficPolicy: Local
    loadBalancerSourceRanges: []
    annotations: {}
  # As for the console.
  tls:
    secretName: ""
    issuerRef: {}
    dnsNames: []
  resources:
    requests: {cpu: 20m, memory: 128Mi}

log:
  # A level, or a filter such as info,evergate=debug.
  level: info
  # human or json
  format: human

# For mode service.
service:
  type: LoadBalancer
  # Whether all members serve each gateway's address. If false, one does, as the xfrm data plane
  # requires. Switching it off ends most tunnels.
  shared: true
  # Cluster: every node forwards, and peers' addresses are hidden. Local: peers' addresses are kept,
  # and a takeover also waits for the load balancer to find the new node.
  externalTrafficPolicy: Cluster
  # Ask for the gateway's address by spec.loadBalancerIP. Switch it off where an annotation does so.
  requestAddress: true
  loadBalancerClass: ""
  loadBalancerSourceRanges: []
  annotations: {}

# For mode external. helm/examples/bgp.yaml is a whole example.
external:
  # A script, called with `announce` or `withdraw`. It runs in the controller's container.
  hook: ""
  # Also call it with `check` every 10 s, and with `announce` again if that fails.
  check: false
  # Further files beside it in /etc/evergate/external, by name.
  files: {}
  # The controller's image, with what the script needs: helm/build-image --variant debian.
  image: ""
  env: []
  volumeMounts: []

# Each member's volume, for the replicated log. Every change of an SA waits for its fdatasync.
persistence:
  enabled: true
  size: 1Gi
  # The cluster's default if empty.
  storageClass: ""

# After the loss of most volumes: a pod whose volume has survived. While this is set, the members
# are stopped, and a job makes that one the first of a new cluster. All tunnels end.
recoverFrom: ""

# The certificates with which members authenticate each other.
certificates:
  # job: the chart's own, whose CA's key is never stored. Or cert-manager.
  provider: job
  # With cert-manager: an issuer whose CA signs for these members only. If empty, one is
  # created, whose key the controller may read: prefer a ClusterIssuer.
  issuerRef: {}

spread:
  # Whether two members on one node, or more in one zone than necessary, are ruled out (required) or
  # only avoided (preferred).
  nodes: required
  zones: preferred
  # Lets members read their node's zone, by which they spread several gateways. It is not needed
  # where Kubernetes copies the label topology.kubernetes.io/zone to pods.
  readZones: false

priorityClass:
  # An existing class. If empty, and `create` is true, the chart makes one with this value.
  name: ""
  create: true
  value: 1000000

podDisruptionBudget:
  enabled: true

# For the arbiter, and for members with mode service: policies do not apply to the host's network.
networkPolicy:
  enabled: true
  # Who may read metrics, as NetworkPolicy peers.
  metricsFrom:
    - namespaceSelector: {}
  # Who may call the admin API, likewise. Callers outside of the cluster need an ipBlock.
  adminFrom:
    - namespaceSelector: {}
  # Who may reach the console's Service, likewise.
  consoleFrom:
    - namespaceSelector: {}
  # Who may send RADIUS Disconnect and CoA requests, likewise, and the dae_port of the policy.
  daeFrom: []
  daePort: 3799

metrics:
  enabled: true
  # These two need the Prometheus operator.
  serviceMonitor:
    enabled: false
    interval: 15s
    labels: {}
  prometheusRule:
    enabled: false
    # Where you publish the manual, for the alerts' runbook_url. The project has no public site: the
    # default is the address of `mdbook serve` on the reader's own machine.
    manualUrl: http://localhost:3000
    labels: {}
  # A ConfigMap for Grafana's sidecar.
  dashboard:
    enabled: false
    labels:
      grafana_dashboard: "1"

# TCP ports. With the host's network they must be free on the nodes.
ports:
  cluster: 4510
  health: 4511
  admin: 4512
  console: 8443
  portal: 8444
  metrics: 9451
  controllerMetrics: 9452

# Set no CPU limit for the member: one that is throttled misses its lease and loses its gateways.
resources:
  requests: {cpu: 500m, memory: 256Mi}
controller:
  resources:
    requests: {cpu: 50m, memory: 64Mi}

# Adds SYS_NICE and IPC_LOCK, for a config.cluster.lease below 350ms. They take effect with an image
# from `helm/build-image --realtime`, which does not start without them.
realtimeCapabilities: false

# Adds BPF and IPC_LOCK, for config.dataplane.fast_path. They take effect with an image from
# `helm/build-image --fast-path`, which does not start without them.
fastPathCapabilities: false

# A container that tells the other members at once when the member's dies. Without it, they wait for
# its lease. See docs/reference/failover.md.
fencer:
  enabled: true
  resources:
    requests: {cpu: 50m, memory: 16Mi}

# A device plugin's resource that provides /dev/net/tun. If empty, the node's device is mounted.
tunResource: ""
# The pods' sysctls, with mode service, such as net.ipv6.conf.all.forwarding for IPv6 inside of
# tunnels. The kubelet must allow them.
sysctls: []

clusterDomain: cluster.local
nameOverride: ""
fullnameOverride: ""
podLabels: {}
podAnnotations: {}
nodeSelector: {}
nodeAffinity: {}
tolerations: []
# Containers that start before the member and end after it.
sidecars: []
extraVolumes: []
# For the member's container.
extraVolumeMounts: []
