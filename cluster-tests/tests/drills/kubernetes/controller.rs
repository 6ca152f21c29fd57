//! The controller against a real API server, with the objects and rights that the chart gives it.

use anyhow::{Context, ensure};
use evergate_cluster_tests::bad_changes::{BAD_CHANGES, BadChange, PRESENT};
use evergate_cluster_tests::cluster::{active, host, leader, serves};
use evergate_cluster_tests::connection::{Connection, SECRET};
use evergate_cluster_tests::duo::C1;
use evergate_cluster_tests::flow::Flow;
use evergate_cluster_tests::kubernetes::{RELEASE, Release, pod_address};
use evergate_cluster_tests::lab::{Family, PROTECTED, inside};
use evergate_cluster_tests::member::binary;
use evergate_cluster_tests::sa::{Endpoint, Spis};
use evergate_cluster_tests::strongswan::{Esp, StrongSwan};
use evergate_cluster_tests::{Result, millis, secs, until};
use nix::sys::signal::Signal;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::fs;

const BRANCH: &str = "vpnconnection/branch";
const SLICE: &str = "endpointslice/vpn-main";

fn on_host_network() -> Value {
    json!({ "gateways": { "main": { "outer": ["192.0.2.2/24"], "inner": ["10.10.2.1/24"] } } })
}

fn resource(kind: &str, name: &str, spec: &Value) -> Value {
    json!({
        "apiVersion": "evergate.io/v1alpha1",
        "kind": kind,
        "metadata": { "name": name, "labels": { "evergate.io/cluster": RELEASE } },
        "spec": spec,
    })
}

fn config_map(name: &str, text: &str) -> Value {
    json!({
        "apiVersion": "v1",
        "kind": "ConfigMap",
        "metadata": { "name": name, "labels": { "evergate.io/cluster": RELEASE } },
        "data": { "policy.toml": text },
    })
}

fn branch() -> Value {
    json!({
        "local": { "id": "gw.test" },
        "remote": { "id": "peer1.test" },
        "children": { "net": {
            "localTs": ["10.10.2.0/24"],
            "remoteTs": [format!("{}/32", inside(1)[0])],
        } },
    })
}

fn create_key(release: &Release) -> Result<()> {
    let key = format!("--from-literal=psk={SECRET}");
    let created = release
        .api
        .kubectl(&["create", "secret", "generic", "branch", &key]);
    created.map(drop)
}

/// strongSwan with a tunnel and traffic in it.
struct Tunnel {
    flow: Flow,
    sas: Spis,
    peer: StrongSwan,
}

impl Tunnel {
    fn establish(release: &mut Release) -> Result<Self> {
        active(&mut release.members, "main")?;
        let connection = Connection::peer(1, Family::V4);
        let peer = StrongSwan::start(&release.lab, "peer1", Esp::InUdp, &[connection])?;
        peer.initiate(C1, C1)?;
        let ends = (("peer1", &*inside(1)[0]), ("host", PROTECTED[0]));
        let tunnel = Self {
            flow: Flow::start(&release.lab, ends.0, ends.1, millis(20), 200)?,
            sas: Spis::of(&peer.sas()?),
            peer,
        };
        tunnel.lives()?;
        Ok(tunnel)
    }

    /// Waits for traffic, and checks that the first SAs carry it.
    fn lives(&self) -> Result<()> {
        self.flow.runs(20, secs(60))?;
        let now = Spis::of(&self.peer.sas()?);
        ensure!(now == self.sas, "{:?} became {now:?}", self.sas);
        Ok(())
    }

    fn ends(&self) -> Result<()> {
        until(secs(60), "the tunnel is closed", || {
            Ok(self.peer.sas()?.is_empty())
        })
    }
}

fn connections(release: &mut Release) -> Result<Value> {
    let leader = leader(&mut release.members)?;
    Ok(release.members[leader].status()?["connections"].clone())
}

#[drill(long)]
fn objects_become_tunnels_and_only_their_deletion_ends_one() -> Result<()> {
    let mut release = Release::install(3, on_host_network())?;
    let user = json!({ "id": "peer1.test", "psk": { "name": "branch", "key": "psk" } });
    // A user cannot have the identity that a connection is for.
    let mut anybody = branch();
    anybody["remote"] = json!({});
    release
        .api
        .apply(&resource("VpnConnection", "branch", &anybody))?;
    release.api.apply(&resource("VpnUser", "peer", &user))?;
    let why = release.has_condition("vpnuser/peer", "Accepted", false)?;
    ensure!(why.contains("there is no Secret branch"), "{why}");
    release.has_condition(BRANCH, "Up", false)?;
    create_key(&release)?;
    release.has_condition("vpnuser/peer", "Accepted", true)?;
    let tunnel = Tunnel::establish(&mut release)?;
    release.has_condition(BRANCH, "Up", true)?;
    release.has_condition("vpnuser/peer", "Up", true)?;
    let owner = host(active(&mut release.members, "main")?);
    let forward = |policy| {
        release
            .lab
            .exec(&owner, &["iptables", "-P", "FORWARD", policy])
    };
    forward("DROP")?;
    let why = release.has_condition(BRANCH, "Up", false)?;
    ensure!(why.contains("chain FORWARD"), "{why}");
    forward("ACCEPT")?;
    release.has_condition(BRANCH, "Up", true)?;

    // The next leader knows the earlier version of a faulty edit, too.
    let mut faulty = anybody;
    faulty["dpdDelay"] = "soon".into();
    release
        .api
        .apply(&resource("VpnConnection", "branch", &faulty))?;
    let why = release.has_condition(BRANCH, "Accepted", false)?;
    ensure!(
        why.contains("soon") && why.contains("stays in force"),
        "{why}"
    );
    let former = leader(&mut release.members)?;
    release.kill_pod(former)?;
    let pool = json!({ "addrs": "10.99.0.0/24" });
    release.api.apply(&resource("VpnPool", "staff", &pool))?;
    release.has_condition("vpnpool/staff", "Accepted", true)?;
    ensure!(connections(&mut release)? == 1);
    let next = leader(&mut release.members)?;
    release.fires(next, "PolicyInvalid")?;
    tunnel.lives()?;
    release.start_pod(former)?;

    let ca = json!({ "name": "branch", "key": "psk" });
    let authority = json!({ "cacert": ca, "crl": ca });
    release
        .api
        .apply(&resource("VpnAuthority", "staff", &authority))?;
    let why = release.has_condition("vpnauthority/staff", "Accepted", false)?;
    ensure!(why.contains("authorities.staff"), "{why}");

    let thief = json!({ "id": "thief.test", "psk": { "name": "vpn-key", "key": "cluster.key" } });
    release.api.apply(&resource("VpnUser", "thief", &thief))?;
    let why = release.has_condition("vpnuser/thief", "Accepted", false)?;
    ensure!(why.contains("the cluster's own"), "{why}");
    let events = release.api.kubectl(&["events", "--for", BRANCH])?;
    ensure!(
        events.contains("Established") && events.contains("Invalid"),
        "{events}"
    );

    // An invalid ConfigMap holds nothing up.
    release.api.apply(&config_map("broken", "[connections"))?;
    release.api.kubectl(&["delete", "vpnuser/peer"])?;
    tunnel.ends()?;
    release.has_condition(BRANCH, "Up", false)?;
    release.api.apply(&resource("VpnUser", "peer", &user))?;
    release.has_condition("vpnuser/peer", "Accepted", true)?;
    tunnel.peer.initiate(C1, C1)?;
    release.api.kubectl(&["delete", BRANCH])?;
    tunnel.ends()?;
    ensure!(connections(&mut release)? == 0);
    release.lab.passed();
    Ok(())
}

/// Waits until a ConfigMap has an event with this text.
fn has_event(release: &Release, name: &str, text: &str) -> Result<()> {
    until(secs(60), "the ConfigMap has its event", || {
        let object = format!("configmap/{name}");
        let events = release.api.kubectl(&["events", "--for", &object])?;
        ensure!(events.contains(text), "no {text:?} in {events}");
        Ok(true)
    })
}

/// The kind and the spec of the custom resource that makes a change, if there is such a kind.
fn as_resource(change: &BadChange) -> Result<Option<(&'static str, Value)>> {
    let (kind, mut spec) = match change.kind {
        "connections" => ("VpnConnection", json!({ "children": { "net": {} } })),
        "pools" => ("VpnPool", json!({})),
        "users" => ("VpnUser", json!({ "id": change.name })),
        _ => return Ok(None),
    };
    for (key, value) in change.settings {
        let key = key.replace("_ts", "Ts");
        let field = key.split('.').fold(&mut spec, |at, name| &mut at[name]);
        *field = serde_json::from_str(&value.replace('\'', "\""))?;
    }
    Ok(Some((kind, spec)))
}

#[drill(long)]
fn objects_and_calls_work_side_by_side_and_meet_the_same_guards() -> Result<()> {
    let mut values = on_host_network();
    values["replicas"] = 1.into();
    let mut release = Release::install(1, values)?;
    release.api.apply(&config_map("a-present", PRESENT))?;
    has_event(&release, "a-present", "Applied")?;
    for (n, change) in BAD_CHANGES.iter().enumerate() {
        let name = format!("bad-{n}");
        release.api.apply(&config_map(&name, &change.toml()))?;
        has_event(&release, &name, change.verdict)?;
        has_event(&release, &name, "Invalid")?;
        release.api.kubectl(&["delete", "configmap", &name])?;
        if let Some((kind, spec)) = as_resource(change)? {
            release.api.apply(&resource(kind, change.name, &spec))?;
            let object = format!("{}/{}", kind.to_lowercase(), change.name);
            let why = release.has_condition(&object, "Accepted", false)?;
            ensure!(why.contains(change.verdict), "{why}");
            release.api.kubectl(&["delete", &object])?;
        }
    }

    create_key(&release)?;
    let mut spec = branch();
    spec["psk"] = json!({ "name": "branch", "key": "psk" });
    let apply = |release: &Release, spec: &Value| {
        release
            .api
            .apply(&resource("VpnConnection", "branch", spec))?;
        release.has_condition(BRANCH, "Accepted", true)
    };
    apply(&release, &spec)?;
    has_event(&release, RELEASE, "10.10.1.1/32 are routed into tunnels")?;
    let tunnel = Tunnel::establish(&mut release)?;
    let ctl = |line: &str| release.members[0].ctl(&Vec::from_iter(line.split(' ')));
    ctl("site add own --peer 192.0.2.77 --remote-net 10.30.0.0/24")?;
    let refusal = format!("{:?}", ctl("site remove branch"));
    ensure!(refusal.contains("VpnConnection branch"), "{refusal}");
    tunnel.lives()?;
    ctl("set connection branch disabled=true")?;
    tunnel.ends()?;
    spec["dpdDelay"] = "17s".into();
    apply(&release, &spec)?;
    let entry = ctl("get connection branch")?;
    ensure!(
        entry.contains("17s") && entry.contains("disabled = true"),
        "{entry}"
    );
    ctl("get connection own")?;
    ctl("set connection branch disabled=false")?;
    tunnel.peer.initiate(C1, C1)?;
    release.lab.passed();
    Ok(())
}

/// Installs a release whose policy is in the chart's values, and sets up a tunnel.
fn with_tunnel(members: usize, mut values: Value) -> Result<(Release, Tunnel)> {
    values["customResources"] = false.into();
    values["policy"] = format!(
        "[connections.branch.children.net]\nlocal_ts = ['10.10.2.0/24']\nremote_ts = ['{}/32']\n\
         [connections.branch.local]\nid = 'gw.test'\n\
         [secrets.branch]\nsecret_file = 'secrets/branch/psk'\n",
        inside(1)[0]
    )
    .into();
    let mut release = Release::install(members, values)?;
    create_key(&release)?;
    until(secs(60), "the ConfigMap is applied", || {
        Ok(connections(&mut release)? == 1)
    })?;
    let tunnel = Tunnel::establish(&mut release)?;
    Ok((release, tunnel))
}

#[drill(long)]
fn a_rotated_key_is_withdrawn_while_its_config_map_is_not_toml() -> Result<()> {
    let mut release = Release::install(3, on_host_network())?;
    create_key(&release)?;
    let sites = format!(
        "[connections.branch]\nlocal.id = 'gw.test'\n\
         children.net = {{ local_ts = ['10.10.2.0/24'], remote_ts = ['{}/32'] }}\n\
         [secrets.branch]\nsecret_file = 'secrets/branch/psk'\n",
        inside(1)[0]
    );
    release.api.apply(&config_map("sites", &sites))?;
    has_event(&release, "sites", "Applied")?;
    let tunnel = Tunnel::establish(&mut release)?;
    release.api.apply(&config_map("sites", "[connections"))?;
    has_event(&release, "sites", "Invalid")?;

    // The next leader has never seen the name of the Secret in an object.
    let former = leader(&mut release.members)?;
    release.kill_pod(former)?;
    tunnel.lives()?;
    let set_key = |key: &str| {
        let patch = json!({ "stringData": { "psk": key } }).to_string();
        release
            .api
            .kubectl(&["patch", "secret/branch", "--patch", &patch])
    };
    set_key("the next key of the branch")?;
    tunnel.ends()?;
    ensure!(tunnel.peer.initiate(C1, C1).is_err());
    set_key(SECRET)?;
    until(secs(60), "the peer logs in with its key again", || {
        tunnel.peer.initiate(C1, C1).map(|_| true)
    })?;
    release.lab.passed();
    Ok(())
}

/// Calls the first member's API as docs/start/kubernetes.md says: by the name of the Service.
fn a_token_opens_the_admin_api(release: &Release) -> Result<()> {
    let create = ["token", "create", "robot", "--role", "reader"];
    let token = release.lab.dir().join("admin.token");
    fs::write(&token, release.members[0].ctl(&create)?)?;
    let ca = release.lab.dir().join("mounts/members/ca.crt");
    let options = [
        format!("--server=vpn-admin.default.svc={}:4512", pod_address(0)),
        format!("--ca={}", ca.display()),
        format!("--token-file={}", token.display()),
    ];
    let program = binary()?;
    let mut command = vec![program.as_str(), "ctl", "whoami"];
    command.extend(options.iter().map(String::as_str));
    let said = release.lab.exec(&host(1), &command)?;
    ensure!(said.contains("token robot"), "{said}");
    Ok(())
}

#[drill(long)]
fn one_member_grows_to_two_with_an_arbiter_and_to_three_and_back() -> Result<()> {
    let mut values = on_host_network();
    values["replicas"] = 1.into();
    values["admin"]["enabled"] = true.into();
    let (mut release, tunnel) = with_tunnel(3, values)?;
    let arbiter = release.arbiter();
    a_token_opens_the_admin_api(&release)?;
    release.stop_pods(&[0])?;
    ensure!(release.is_closed(0)?, "a restart opens the node");
    release.start_pod(0)?;
    tunnel.lives()?;

    release.scale(2)?;
    release.start_pod(1)?;
    release.start_arbiter()?;
    release.has_members(2)?;
    let owner = active(&mut release.members, "main")?;
    release.kill_pod(owner)?;
    active(&mut release.members, "main")?;
    tunnel.lives()?;
    // No pod is ever reported as ready here, so the arbiter's pod waits until it has no vote.
    let mut arbiters_hook = release.begin_pre_stop(arbiter)?;
    release.start_pod(owner)?;
    release.has_members(2)?;
    ensure!(arbiters_hook.ended()?.is_none() && release.arbiter_is_live()?);

    // A member's pod does not go while the arbiter is away.
    release.members[arbiter].kill9()?;
    until(secs(60), "the arbiter is missed", || {
        let said = release.members[1].ctl(&["doctor"]);
        Ok(format!("{said:?}").contains("vpn-arbiter-0: quorum"))
    })?;
    let mut hook = release.begin_pre_stop(1)?;
    until(secs(60), "the pod waits for the arbiter", || {
        Ok(release.controller_log(1)?.contains("pre-stop-waiting"))
    })?;
    release.start_arbiter()?;
    until(secs(60), "the pod may stop", || Ok(hook.ended()?.is_some()))?;
    release.stop_pods(&[1])?;
    release.start_pod(1)?;

    release.scale(3)?;
    release.start_pod(2)?;
    release.has_members(3)?;
    until(secs(60), "the arbiter may stop", || {
        Ok(arbiters_hook.ended()?.is_some())
    })?;

    // The removed arbiter still runs, and its probe has it restarted for the new token.
    release.scale(2)?;
    release.stop_pods(&[2])?;
    ensure!(
        !release.is_closed(2)?,
        "a scale-down leaves the node closed"
    );
    until(secs(60), "the arbiter's probe fails", || {
        Ok(!release.arbiter_is_live()?)
    })?;
    release.members[arbiter].stop()?;
    release.start_arbiter()?;
    release.has_members(2)?;

    release.scale(1)?;
    release.stop_pods(&[arbiter, 1])?;
    release.has_members(1)?;
    tunnel.lives()?;

    // The pod has no rights any more when it stops.
    release.api.helm(&["uninstall", RELEASE, "--no-hooks"])?;
    release.stop_pods(&[0])?;
    ensure!(
        !release.is_closed(0)?,
        "an uninstallation leaves the node closed"
    );
    release.lab.passed();
    Ok(())
}

#[drill(long)]
fn members_follow_the_replicas_under_a_tunnel() -> Result<()> {
    let (mut release, tunnel) = with_tunnel(5, on_host_network())?;
    release.scale(5)?;
    (3..5).try_for_each(|n| release.start_pod(n))?;
    release.has_members(5)?;
    release.members[0].ctl(&["move", "main", "vpn-4"])?;
    // Without leaving first, four pods of five would take the majority with them.
    release.scale(1)?;
    release.stop_pods(&[1, 2, 3, 4])?;
    release.has_members(1)?;
    tunnel.lives()?;

    // These volumes hold the state of members that were removed.
    release.scale(4)?;
    (1..4).try_for_each(|n| release.start_pod(n))?;
    release.has_members(4)?;
    release.kill_pod(3)?;
    release.scale(3)?;
    release.has_members(3)?;

    // A member that is removed while its pod stays comes back without a new pod.
    release.members[0].ctl(&["member", "remove", "vpn-2"])?;
    release.members[2].kill9()?;
    until(secs(60), "the controller prepares its member anew", || {
        Ok(release.controller_log(2)?.contains("state-set-aside"))
    })?;
    release.start_member(2)?;
    release.has_members(3)?;

    // An upgrade runs the job again, and a volume is lost.
    let secrets = ["get", "secret/vpn-key", "secret/vpn-members"];
    ensure!(release.api.json(&["get", "secret/vpn-ca"]).is_err());
    let file = fs::read_to_string(release.members[0].dir().join("evergate.toml"))?;
    ensure!(file.contains("members/ca.crl"), "{file}");
    let before = release.api.json(&secrets)?;
    release.create_credentials()?;
    ensure!(
        release.api.json(&secrets)? == before,
        "credentials were replaced"
    );
    release.stop_pods(&[0])?;
    fs::remove_dir_all(release.members[0].dir().join("state"))?;
    // The next pod is deleted too early, and waits.
    let mut hook = release.begin_pre_stop(1)?;
    until(secs(60), "the pod waits for a majority of others", || {
        Ok(release.controller_log(1)?.contains("pre-stop-waiting"))
    })?;
    ensure!(hook.ended()?.is_none());
    release.start_pod(0)?;
    release.has_members(3)?;
    until(secs(60), "the pod may stop", || Ok(hook.ended()?.is_some()))?;
    tunnel.lives()?;
    release.lab.passed();
    Ok(())
}

#[drill(long)]
fn tunnels_go_on_while_the_api_server_hangs_or_forbids() -> Result<()> {
    let mut release = Release::install(3, on_host_network())?;
    create_key(&release)?;
    let mut spec = branch();
    spec["psk"] = json!({ "name": "branch", "key": "psk" });
    release
        .api
        .apply(&resource("VpnConnection", "branch", &spec))?;
    release.has_condition(BRANCH, "Accepted", true)?;
    let tunnel = Tunnel::establish(&mut release)?;
    let version = release.members[0].status()?["policy_version"].clone();

    release.api.cut_off(true)?;
    let owner = active(&mut release.members, "main")?;
    release.kill_pod(owner)?;
    tunnel.lives()?;
    let leading = leader(&mut release.members)?;
    release.has_gauge(leading, "api_up", 0)?;
    release.fires(leading, "KubernetesApiDown")?;
    release.start_pod(owner)?;
    release.has_members(3)?;
    release.api.cut_off(false)?;

    let binding = release.api.json(&["get", "rolebinding", RELEASE])?;
    release.api.kubectl(&["delete", "rolebinding", RELEASE])?;
    until(secs(60), "the controller is refused", || {
        let leading = leader(&mut release.members)?;
        Ok(release.controller_log(leading)?.contains("forbidden"))
    })?;
    tunnel.lives()?;
    release.api.apply(&json!({
        "apiVersion": binding["apiVersion"], "kind": binding["kind"], "metadata": { "name": RELEASE },
        "roleRef": binding["roleRef"], "subjects": binding["subjects"],
    }))?;
    release.has_gauge(leading, "api_up", 1)?;
    let log = release.controller_log(leading)?;
    let alerts = log.matches("kubernetes-api-lost").count();
    ensure!(
        alerts == log.matches("kubernetes-api-recovered").count() && alerts <= 2,
        "{log}"
    );
    ensure!(release.members[leading].status()?["policy_version"] == version);
    tunnel.lives()?;
    release.lab.passed();
    Ok(())
}

/// Waits until so many siblings have an endpoint, and the Service leads to exactly these pods.
fn service_leads_to(release: &Release, siblings: usize, pods: &[usize]) -> Result<()> {
    let wanted: BTreeSet<String> = pods.iter().map(|&n| pod_address(n)).collect();
    until(secs(90), "the endpoints are the members", || {
        let listed = release.api.kubectl(&[
            "get",
            "endpointslices",
            "--selector=kubernetes.io/service-name=vpn-main",
            "--output=jsonpath={.items[*].endpoints[*].addresses[0]}",
        ])?;
        let found: BTreeSet<String> = listed.split_whitespace().map(str::to_owned).collect();
        ensure!(found == wanted, "{listed}");
        Ok(listed.split_whitespace().count() == siblings)
    })
}

#[drill(long)]
fn every_member_is_an_endpoint_and_siblings_outlast_their_members() -> Result<()> {
    let values = json!({ "mode": "service", "gateways": { "main": { "outer": ["192.0.2.2"] } } });
    let mut release = Release::install(4, values)?;
    service_leads_to(&release, 3, &[0, 1, 2])?;
    release.scale(4)?;
    release.start_pod(3)?;
    service_leads_to(&release, 4, &[0, 1, 2, 3])?;
    release.has_members(4)?;
    release.kill_pod(3)?;
    service_leads_to(&release, 4, &[0, 1, 2])?;
    release.scale(3)?;
    release.has_members(3)?;
    release.stop_pods(&[0])?;
    service_leads_to(&release, 4, &[1, 2])?;
    let gateways = release.members[1].ctl(&["gateways"])?;
    ensure!(gateways.contains("main.3"), "{gateways}");
    release.lab.passed();
    Ok(())
}

/// Waits until the gateway's one endpoint is the member that serves it, and returns that.
fn endpoint_is_owner(release: &mut Release, candidates: &[usize]) -> Result<usize> {
    let mut owner = 0;
    until(secs(60), "the endpoint is the owner", || {
        let slice = release.api.json(&["get", SLICE])?;
        let listed = |n: &usize| slice["endpoints"][0]["addresses"] == json!([pod_address(*n)]);
        owner = candidates
            .iter()
            .copied()
            .find(listed)
            .context("another one")?;
        let endpoint = &slice["endpoints"][0];
        ensure!(
            endpoint["nodeName"] == format!("node-{owner}"),
            "{endpoint}"
        );
        ensure!(
            endpoint["targetRef"]["name"] == format!("vpn-{owner}"),
            "{endpoint}"
        );
        serves(&release.members[owner], "main")
    })?;
    Ok(owner)
}

#[drill(long)]
fn the_one_endpoint_follows_the_owner_and_never_goes_back() -> Result<()> {
    let values = json!({
        "mode": "service",
        "service": { "shared": false },
        "gateways": { "main": { "outer": ["192.0.2.2"] } },
    });
    let mut release = Release::install(3, values)?;
    let others = |n: usize| [(n + 1) % 3, (n + 2) % 3];
    let first = endpoint_is_owner(&mut release, &[0, 1, 2])?;
    let history = release.lab.dir().join("slices.json");
    let _recorder = release.api.record(SLICE, &history)?;
    until(secs(60), "the slice is watched", || {
        Ok(fs::metadata(&history)?.len() > 0)
    })?;

    release.kill_pod(first)?;
    let second = endpoint_is_owner(&mut release, &others(first))?;
    release.start_pod(first)?;
    release.has_members(3)?;

    // A controller that wakes up beside its frozen member still believes that it has the gateway.
    let signal_controller = |release: &Release, signal| {
        let controller = release.controllers[second].as_ref();
        controller.context("no controller")?.signal(signal)
    };
    signal_controller(&release, Signal::SIGSTOP)?;
    release.members[second].process()?.signal(Signal::SIGSTOP)?;
    endpoint_is_owner(&mut release, &others(second))?;
    let known = release.controller_log(second)?.len();
    signal_controller(&release, Signal::SIGCONT)?;
    until(secs(60), "the late controller gives up", || {
        Ok(release.controller_log(second)?[known..].contains("the member does not answer"))
    })?;
    release.members[second].process()?.signal(Signal::SIGCONT)?;
    release.has_members(3)?;

    let third = endpoint_is_owner(&mut release, &[0, 1, 2])?;
    release.stop_pods(&[third])?;
    endpoint_is_owner(&mut release, &others(third))?;
    until(
        secs(60),
        "every version has one ready endpoint of a later epoch",
        || {
            let text = fs::read_to_string(&history)?;
            let mut epochs = Vec::new();
            for slice in serde_json::Deserializer::from_str(&text).into_iter::<Value>() {
                let slice = slice?;
                let endpoints = slice["endpoints"].as_array().context("no endpoints")?;
                ensure!(endpoints.len() == 1 && endpoints[0]["conditions"]["ready"] == true);
                let epoch = slice["metadata"]["annotations"]["evergate.io/epoch"].as_str();
                epochs.push(epoch.context("no epoch")?.parse::<u32>()?);
            }
            ensure!(
                epochs.len() >= 4 && epochs.is_sorted_by(|a, b| a < b),
                "{epochs:?}"
            );
            Ok(true)
        },
    )?;

    // After a restore from a backup, the slice is of an epoch that the cluster has not reached.
    let stale = json!({
        "metadata": { "annotations": { "evergate.io/epoch": "1000" } },
        "endpoints": [{ "addresses": ["10.77.0.99"] }],
    });
    release.api.kubectl(&[
        "patch",
        SLICE,
        "--type=merge",
        "--patch",
        &stale.to_string(),
    ])?;
    endpoint_is_owner(&mut release, &others(third))?;
    release.lab.passed();
    Ok(())
}
