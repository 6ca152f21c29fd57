//! `evergate join`: a further member or an arbiter, from nothing but a token.

use super::{
    HostArgs, block_on, console,
    files::{self, Pending, WRITTEN},
    invite_next_host, member_name,
    network::{self, CLUSTER_PORT, Networks},
    paths::Paths,
    say, service, templates,
};
use anyhow::{Context, bail, ensure};
use evergate_ctl as ctl;
use evergate_interconnect::{connect, enrolment::Invitation};
use evergate_process::secrecy::keep_secrets;
use evergate_proto::cluster::{EnrolReply, EnrolRequest};
use ipnet::IpNet;
use prost::{Message, bytes::Bytes};
use std::{
    cell::Cell,
    io::{self, Read},
    net::SocketAddr,
    time::Duration,
};
use tokio::time::timeout;
use zeroize::Zeroizing;

/// Time for one member to answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

/// Bytes of a token on standard input.
const MAX_TOKEN: u64 = 16 << 10;

/// The least number of voters that tolerates a failure.
const ENOUGH_VOTERS: usize = 3;

/// Arguments of `evergate join`.
#[derive(Debug, clap::Args)]
pub struct JoinArgs {
    /// The token from `evergate init` or `evergate ctl member invite`; - reads standard input
    token: String,
    /// The member's name; the host name by default
    #[arg(long)]
    name: Option<String>,
    /// Join as an arbiter, which votes, serves no gateway, and gets none of the cluster's keys
    #[arg(long)]
    arbiter: bool,
    #[command(flatten)]
    host: HostArgs,
}

/// A host on its way into a cluster.
struct JoiningHost<'a> {
    invitation: Invitation,
    name: String,
    is_arbiter: bool,
    host: &'a HostArgs,
    /// Whether the cluster may have bound the token to this host's key, which must then be kept.
    may_be_bound: Cell<bool>,
}

/// Gets this host's files from the cluster, and starts the member.
pub fn join(arguments: &JoinArgs) -> anyhow::Result<()> {
    keep_secrets()?;
    let invitation = read_invitation(&arguments.token)?;
    let joining = JoiningHost {
        name: member_name(arguments.name.as_deref())?,
        is_arbiter: arguments.arbiter || invitation.token.is_for_arbiter(),
        host: &arguments.host,
        invitation,
        may_be_bound: Cell::new(false),
    };
    let JoiningHost {
        name,
        is_arbiter,
        host,
        ..
    } = &joining;
    ensure!(
        !(*is_arbiter && host.web.is_given()),
        "an arbiter has no web console: leave --console out"
    );
    host.web.check(&[])?;
    let token = joining.invitation.token.digest();
    let pending = Pending::lock(format!(
        "join {name} {is_arbiter} {:?} {token:?}",
        host.listen
    ))?;
    if host.starts() {
        service::check_installed()?;
    }
    let mut has_portal = false;
    if !pending.is_written() {
        pending.check_unused()?;
        network::check_ike_ports()?;
        has_portal = joining.write_files(&pending)?;
    }
    if !is_arbiter {
        super::firewall::set_up(host, true, has_portal)?;
        // The member reads the console's port when it starts.
        console::set_up(host, name, &[]);
    }
    if !host.starts() {
        service::say_not_started();
        return pending.finish();
    }
    let started = service::start(match is_arbiter {
        true => service::arbiter_has_leader,
        false => service::member_serves,
    });
    started.context(
        "the member has not joined. The members must be able to connect to it; correct the cause, and run this command again",
    )?;
    files::forget_first_start()?;
    pending.finish()?;
    match is_arbiter {
        true => say(&format!("{name} has joined as an arbiter.")),
        false => report(name)?,
    }
    Ok(())
}

fn read_invitation(argument: &str) -> anyhow::Result<Invitation> {
    let mut text = Zeroizing::new(String::new());
    match argument {
        "-" => drop(io::stdin().take(MAX_TOKEN).read_to_string(&mut text)?),
        _ => text.push_str(argument),
    }
    // A terminal or a mail may have broken the line, and the command may have been copied whole.
    text.retain(|c| !c.is_whitespace());
    Invitation::parse(text.trim_start_matches("evergatejoin")).context(
        "this is not a whole token from `evergate init` or `evergate ctl member invite` of this release. Nothing was changed",
    )
}

/// Says how the cluster stands, and invites the next host if it is still too small.
fn report(name: &str) -> anyhow::Result<()> {
    let members = ctl::output_of(&["members", "--json"])?;
    let members: Vec<serde_json::Value> = serde_json::from_str(&members)?;
    let voters = members.iter().filter(|m| m["voter"] == true).count();
    let counted = evergate_text::counted(voters, "voter");
    let gateways: Vec<serde_json::Value> =
        serde_json::from_str(&ctl::output_of(&["gateways", "--json"])?)?;
    let serving = members.iter().filter(|m| m["arbiter"] != true).count();
    if let Some(command) = missing_sibling(name, &gateways, serving) {
        say(&format!(
            "The cluster has fewer shared gateways than members. Add one, so that all members serve peers:\n\n    {command}\n"
        ));
    }
    if voters >= ENOUGH_VOTERS {
        say(&format!(
            "{name} has joined, and the cluster has {counted}."
        ));
        return Ok(());
    }
    say(&format!(
        "{name} has joined. With {counted}, no member takes over after a crash: add a third member, or with --arbiter a host that only votes."
    ));
    invite_next_host()
}

/// The command that adds a sibling, if all gateways are siblings and fewer than the members.
fn missing_sibling(name: &str, gateways: &[serde_json::Value], members: usize) -> Option<String> {
    let outer = gateways.first()?["outer"].as_array()?;
    let is_sibling =
        |g: &serde_json::Value| g["shared"] == true && g["outer"].as_array() == Some(outer);
    let addresses: Vec<&str> = outer.iter().filter_map(serde_json::Value::as_str).collect();
    let outer = addresses.join(",");
    (gateways.iter().all(is_sibling) && gateways.len() < members)
        .then(|| format!("evergate ctl set gateway {name} --create outer={outer} shared=true"))
}

impl JoiningHost<'_> {
    /// Returns whether the cluster has a portal.
    fn write_files(&self, pending: &Pending) -> anyhow::Result<bool> {
        let (key, is_new) = files::joining_key()?;
        self.may_be_bound.set(!is_new);
        let asked = block_on(self.ask_members(key.as_bytes()))?;
        if !self.may_be_bound.get() {
            files::remove(files::JOINING_KEY)?;
        }
        let (paths, reply) = asked?;
        let networks = Networks::of_host()?;
        let mut has_ipv6 = false;
        for address in &reply.gateway_addresses {
            let network: IpNet = address.parse()?;
            let address = network.addr();
            // A routed address needs no link.
            if network.prefix_len() < network.max_prefix_len() {
                networks
                    .beside(address)
                    .context("this host could not serve the gateway")?;
            }
            ensure!(
                !networks.has(address),
                "{address} is the address of the cluster's gateway: remove it from this host"
            );
            has_ipv6 |= address.is_ipv6();
        }
        service::stop()?;
        pending.begin(&WRITTEN)?;
        files::write_credential(templates::OWN_KEY, key.as_bytes())?;
        files::write_credential(templates::JOIN_TOKEN, self.invitation.reveal().as_bytes())?;
        files::write_credential("ca.pem", &reply.authority)?;
        let has_crl = !reply.crl.is_empty();
        if has_crl {
            files::write_credential("ca.crl", &reply.crl)?;
        }
        if self.is_arbiter {
            files::write_credential(templates::ARBITER_CERTIFICATE, reply.certificate.as_bytes())?;
        } else {
            files::write_credential("ca.key", &reply.authority_key)?;
            files::write_cluster_key(&reply.cluster_keys)?;
            files::enable_forwarding(has_ipv6)?;
        }
        files::write_members(&reply.addresses)?;
        let tables = templates::joiner(paths, reply.settings.parse()?, self.is_arbiter, has_crl);
        files::write_config(&(templates::member(&self.name) + &tables))?;
        paths.describe();
        if !reply.own_settings.is_empty() {
            say(&format!(
                "The member that has answered also sets {}. That is not copied, since it may differ between hosts: add what this host needs to its configuration.",
                reply.own_settings.join(", ")
            ));
        }
        Ok(reply.has_portal)
    }

    /// Asks the members in turn. Returns the addresses that this host has given, and the first
    /// reply that is no refusal.
    async fn ask_members(&self, key: &[u8]) -> anyhow::Result<(Paths, EnrolReply)> {
        let mut refusal = None;
        let mut failures = Vec::new();
        for address in &self.invitation.addresses {
            let asked = timeout(ANSWER_TIMEOUT, self.ask(address, key)).await;
            match asked.context("no answer").flatten() {
                Ok((paths, reply)) if reply.refusal.is_empty() => return Ok((paths, reply)),
                Ok((_, reply)) if reply.may_retry => {
                    failures.push(format!("{address}: {}", reply.refusal))
                }
                // This member may lag behind the one that has made the token.
                Ok((_, reply)) => refusal = Some(reply.refusal),
                Err(error) => failures.push(format!("{address}: {error:#}")),
            }
        }
        match refusal {
            Some(why) => bail!(
                "the cluster refuses {}: {why}. Nothing was changed",
                self.name
            ),
            None => bail!(
                "cannot join; nothing was changed. If no member has answered, check that one runs, and that firewalls let TCP through to it\n{}",
                failures.join("\n")
            ),
        }
    }

    async fn ask(&self, address: &str, key: &[u8]) -> anyhow::Result<(Paths, EnrolReply)> {
        let (host, port) = address.rsplit_once(':').context("no port")?;
        let link = connect(
            (host.trim_matches(['[', ']']), port.parse()?),
            0,
            |_| Ok(()),
        )
        .await?;
        let own = SocketAddr::new(link.local_addr()?.ip(), CLUSTER_PORT);
        let networks = Networks::of_host()?;
        let members = self
            .invitation
            .addresses
            .iter()
            .filter_map(|at| at.parse().ok());
        let shared = members.filter_map(|member: SocketAddr| networks.own_beside(member.ip()));
        let paths = Paths::plan(&networks, self.host.listen.unwrap_or(own), shared)?;
        let request = EnrolRequest {
            token: Bytes::copy_from_slice(self.invitation.token.expose()),
            name: self.name.clone(),
            address: paths.all().join(","),
            arbiter: self.is_arbiter,
            ..EnrolRequest::default()
        };
        let was_bound = self.may_be_bound.replace(true);
        let request = Zeroizing::new(request.encode_to_vec());
        let reply = match self.invitation.ask(Box::new(link), key, &request).await {
            Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                self.may_be_bound.set(was_bound);
                bail!(
                    "the token is for another cluster, or the member there has another key or runs an earlier release ({error})"
                )
            }
            Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => {
                self.may_be_bound.set(was_bound);
                bail!(
                    "the member there is starting, has no ca_key, or admits only members on this path ({error})"
                )
            }
            reply => reply.context("the member there has not answered")?,
        };
        let reply = EnrolReply::decode(Bytes::from_owner(reply))?;
        self.may_be_bound
            .set(was_bound || reply.refusal.is_empty() || reply.may_retry);
        Ok((paths, reply))
    }
}
