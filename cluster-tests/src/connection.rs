//! One description of a connection, written as swanctl.conf for strongSwan and
//! as TOML for a member.

use crate::Result;
use crate::eap::Eap;
use crate::lab::{Family, GATEWAY, inside};
use crate::pki::Certificate;
use std::fmt::Write;
use std::path::Path;

/// The pre-shared key, fixed for all drills so that they can search for leaks of it.
pub const SECRET: &str = "correct horse battery staple";

/// A member's data plane.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Plane {
    /// The member itself.
    Userspace,
    /// The kernel.
    Kernel,
}

impl Plane {
    /// The default data plane, from `EVERGATE_DRILL_DATAPLANE`, which `cargo xtask guest-drills`
    /// sets.
    #[must_use]
    pub fn usual() -> Self {
        match std::env::var("EVERGATE_DRILL_DATAPLANE").as_deref() {
            Ok("xfrm") => Self::Kernel,
            _ => Self::Userspace,
        }
    }

    /// A member's `[dataplane]`.
    #[must_use]
    pub fn toml(self) -> &'static str {
        match self {
            Self::Userspace => "[dataplane]\ntun = \"evergate0\"\n",
            Self::Kernel => "[dataplane]\nkind = \"xfrm\"\n",
        }
    }
}

/// A connection with one child, from the view of one side.
#[derive(Debug, Clone)]
pub struct Connection {
    /// Its name, which is also its child's.
    pub name: String,
    /// Outer address of this side, or several with commas between.
    pub local: String,
    /// Outer address of the other side.
    pub remote: String,
    /// Identity of this side.
    pub local_id: String,
    /// Identity of the other side.
    pub remote_id: String,
    /// The pre-shared key.
    pub secret: String,
    /// Local authentication method.
    pub local_auth: Auth,
    /// Remote authentication method.
    pub remote_auth: Auth,
    /// Additional local authentication rounds (RFC 4739): method and identity.
    pub local_rounds: Vec<(Auth, String)>,
    /// Additional remote authentication rounds.
    pub remote_rounds: Vec<(Auth, String)>,
    /// Whether a post-quantum pre-shared key is used, and required; it is the same in all drills.
    pub ppk: Option<bool>,
    /// A member's revocation policy and CRL URIs. Omitted from the configuration if unset.
    pub revocation: Option<(String, Vec<String>)>,
    /// IKE proposals.
    pub proposals: Vec<String>,
    /// ESP proposals.
    pub esp: Vec<String>,
    /// Local selectors; empty means `dynamic`.
    pub local_ts: Vec<String>,
    /// Remote selectors; empty means `dynamic`.
    pub remote_ts: Vec<String>,
    /// Configure only the endpoints and selectors, leaving the rest at each program's defaults.
    pub by_default: bool,
    /// Use a separate child for IPv6, named with the suffix "-v6".
    pub split: bool,
    /// `mode` of swanctl: tunnel, transport or iptfs.
    pub mode: &'static str,
    /// The security label that strongSwan negotiates for the child (RFC 9478).
    pub label: Option<&'static str>,
    /// Force UDP encapsulation.
    pub encap: bool,
    /// Addresses to ask for.
    pub vips: Vec<String>,
    /// Pools to serve from, on a member.
    pub pools: Vec<String>,
    /// Seconds between rekeys of the IKE SA; 0 for never.
    pub rekey: u32,
    /// Seconds between authentications; 0 for never.
    pub reauth: u32,
    /// Packet counts, over all children, after which a member rekeys the IKE SA and
    /// reauthenticates, respectively; 0 for no limit.
    pub together_packets: (u32, u32),
    /// Maximum number of requests the other side may have in flight, on a member.
    pub window: u8,
    /// Whether strongSwan reauthenticates with make-before-break, which is not the default in 5.9.
    pub make_before_break: bool,
    /// Seconds between rekeys of the child; 0 for never.
    pub child_rekey: u32,
    /// Packets after which the child is rekeyed, on a member; 0 for no limit.
    pub child_rekey_packets: u32,
    /// `per_cpu_sas` of swanctl: yes, no or encap.
    pub per_cpu_sas: &'static str,
    /// Seconds between liveness checks; 0 for none.
    pub dpd: u32,
    /// The other side's liveness check interval, if different.
    pub remote_dpd: Option<u32>,
    /// RFC 6311, on a member.
    pub message_id_sync: bool,
    /// Addresses may change (RFC 4555).
    pub mobike: bool,
    /// Lines about `start_action` and the like in a member's child.
    pub actions: String,
    /// Whether strongSwan keeps the tunnel up for as long as the connection is loaded.
    pub starts: bool,
    /// A member's `[retransmit]`.
    pub retransmit: String,
    /// A member's `[limits]`.
    pub limits: String,
    /// More tables of a member's configuration.
    pub tables: String,
    /// A member's `[admin]`.
    pub admin: String,
    /// `enable_tcp` of a member, which then listens for TCP, too.
    pub enable_tcp: &'static str,
    /// A member's data plane.
    pub plane: Plane,
    /// More lines of a member's `[dataplane]`.
    pub dataplane: &'static str,
    /// `redirect` of a member.
    pub redirect: &'static str,
    /// `childless` of swanctl.
    pub childless: &'static str,
    /// `unique` of swanctl.
    pub unique: &'static str,
    /// The longest IP packet with an IKE message; longer ones are fragmented.
    pub fragment_size: u16,
    /// RFC 5723, on a member.
    pub session_resumption: bool,
    /// `fragmentation` of swanctl: yes, no or accept.
    pub fragmentation: &'static str,
}

/// The post-quantum pre-shared key of every drill, and its name.
pub(crate) const PPK: (&str, &str) = (
    "ppk.test",
    "a key of which nobody has heard, long enough for quantum computers",
);

/// An authentication method.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Auth {
    /// With the pre-shared key.
    Psk,
    /// With a certificate, using a method named as in swanctl.conf.
    Certificate {
        /// The method, such as `pubkey` or `rsa/pss-sha256`.
        auth: String,
        /// The certificate of that side.
        certificate: Certificate,
    },
    /// With this certificate's raw key, which the other side knows. The certificate is never sent.
    RawKey(Certificate),
    /// By EAP.
    Eap(Eap),
}

impl Auth {
    /// Any signature with this certificate.
    #[must_use]
    pub fn pubkey(certificate: Certificate) -> Self {
        Self::Certificate {
            auth: "pubkey".to_owned(),
            certificate,
        }
    }

    fn name(&self) -> &str {
        match self {
            Self::Psk => "psk",
            Self::Certificate { auth, .. } => auth,
            Self::RawKey(_) => "pubkey",
            Self::Eap(eap) => eap.method,
        }
    }

    /// The method's name in swanctl.conf, which has none for Ed25519.
    fn in_swanctl(&self) -> &str {
        match self.name() {
            "ed25519" => "pubkey",
            name => name,
        }
    }

    /// The certificate, if there is one.
    #[must_use]
    pub fn certificate(&self) -> Option<&Certificate> {
        match self {
            Self::Psk | Self::RawKey(_) => None,
            Self::Certificate { certificate, .. } => Some(certificate),
            Self::Eap(eap) => eap.certificate.as_ref(),
        }
    }

    fn eap(&self) -> Option<&Eap> {
        match self {
            Self::Eap(eap) => Some(eap),
            _ => None,
        }
    }
}

/// IKE and ESP proposals that every drill uses unless it is about proposals.
pub const PROPOSALS: (&str, &str) = ("aes256gcm16-prfsha384-x25519", "aes256gcm16");

impl Connection {
    /// Peer number `n` to the gateway's protected network, from the peer's view.
    #[must_use]
    pub fn peer(n: u8, family: Family) -> Self {
        let [v4, v6] = inside(n);
        Self {
            name: format!("c{n}"),
            local: family.outer(n),
            remote: family.outer(GATEWAY),
            local_id: format!("peer{n}.test"),
            remote_id: "gw.test".into(),
            secret: SECRET.into(),
            local_auth: Auth::Psk,
            remote_auth: Auth::Psk,
            local_rounds: Vec::new(),
            remote_rounds: Vec::new(),
            revocation: None,
            ppk: None,
            proposals: vec![PROPOSALS.0.into()],
            esp: vec![PROPOSALS.1.into()],
            local_ts: vec![format!("{v4}/32"), format!("{v6}/128")],
            remote_ts: vec!["10.10.2.0/24".into(), "fd00:10:2::/64".into()],
            by_default: false,
            split: false,
            mode: "tunnel",
            label: None,
            encap: false,
            vips: Vec::new(),
            pools: Vec::new(),
            rekey: 0,
            reauth: 0,
            together_packets: (0, 0),
            window: 1,
            make_before_break: false,
            child_rekey: 0,
            child_rekey_packets: 0,
            per_cpu_sas: "no",
            dpd: 0,
            remote_dpd: None,
            message_id_sync: true,
            mobike: false,
            actions: "start_action = \"none\"".into(),
            starts: false,
            retransmit: String::new(),
            limits: String::new(),
            tables: String::new(),
            admin: String::new(),
            enable_tcp: "no",
            plane: Plane::usual(),
            dataplane: "",
            redirect: "no",
            childless: "allow",
            unique: "no",
            fragment_size: 1280,
            session_resumption: false,
            fragmentation: "yes",
        }
    }

    /// Protects only traffic between the two endpoints, in transport mode.
    pub fn host_to_host(&mut self) {
        self.mode = "transport";
        self.local_ts.clear();
        self.remote_ts.clear();
    }

    /// Returns this connection as seen from the other side.
    #[must_use]
    pub fn mirrored(&self) -> Self {
        Self {
            local: self.remote.clone(),
            remote: self.local.clone(),
            local_id: self.remote_id.clone(),
            remote_id: self.local_id.clone(),
            local_auth: self.remote_auth.clone(),
            remote_auth: self.local_auth.clone(),
            local_rounds: self.remote_rounds.clone(),
            remote_rounds: self.local_rounds.clone(),
            local_ts: self.remote_ts.clone(),
            remote_ts: self.local_ts.clone(),
            dpd: self.remote_dpd.unwrap_or(self.dpd),
            remote_dpd: Some(self.dpd),
            ..self.clone()
        }
    }

    /// The lifetime of a Child SA in seconds: long after its rekey, so that a machine that stalls
    /// does not end it.
    fn child_life(&self) -> u32 {
        match self.child_rekey {
            0 => 0,
            rekey => rekey + 60,
        }
    }

    /// The children: their names and selectors, local and remote.
    fn children(&self) -> Vec<(String, Vec<String>, Vec<String>)> {
        if !self.split {
            let local = self.local_ts.clone();
            let remote = self.remote_ts.clone();
            return vec![(self.name.clone(), local, remote)];
        }
        let of = |list: &[String], v6: bool| {
            let kept = list.iter().filter(|ts| ts.contains(':') == v6);
            kept.cloned().collect::<Vec<_>>()
        };
        [
            (self.name.clone(), false),
            (format!("{}-v6", self.name), true),
        ]
        .map(|(name, v6)| (name, of(&self.local_ts, v6), of(&self.remote_ts, v6)))
        .into()
    }

    /// Returns the local or remote authentication rounds: file name, method and identity.
    fn rounds(&self, remote: bool) -> Vec<(String, &Auth, &str)> {
        let (auth, id, more) = if remote {
            (&self.remote_auth, &self.remote_id, &self.remote_rounds)
        } else {
            (&self.local_auth, &self.local_id, &self.local_rounds)
        };
        let mut all = vec![(self.name.clone(), auth, &id[..])];
        for (n, (auth, id)) in (2..).zip(more) {
            all.push((format!("{}-{n}", self.name), auth, id));
        }
        all
    }

    /// The logins of both sides.
    pub(crate) fn logins(&self) -> impl Iterator<Item = &Eap> {
        let all = [false, true].map(|remote| self.rounds(remote)).concat();
        all.into_iter().filter_map(|(_, auth, _)| auth.eap())
    }

    /// The identities of both sides in all rounds.
    fn ids(&self) -> Vec<String> {
        let all = [false, true].map(|remote| self.rounds(remote)).concat();
        all.into_iter().map(|(_, _, id)| id.to_owned()).collect()
    }

    /// Authentication settings of both sides, for swanctl.conf.
    fn swanctl_ends(&self) -> String {
        let mut out = String::new();
        for (n, (files, auth, id)) in (1..).zip(self.rounds(false)) {
            let with = match auth {
                Auth::Psk => String::new(),
                Auth::Certificate { .. } => format!("certs = {files}.pem"),
                Auth::RawKey(_) => format!("pubkeys = {files}.pem"),
                Auth::Eap(eap) => eap.swanctl(&files),
            };
            let auth = auth.in_swanctl();
            let _ = writeln!(
                out,
                " local-{n} {{\n round = {n}\n auth = {auth}\n id = \"{id}\"\n {with}\n }}"
            );
        }
        for (n, (files, auth, id)) in (1..).zip(self.rounds(true)) {
            // strongSwan would apply a stricter constraint to the CAs' signatures too.
            let (auth, with) = match auth {
                Auth::Psk => ("psk", String::new()),
                Auth::Certificate { .. } => ("pubkey", String::new()),
                Auth::RawKey(_) => ("pubkey", format!("pubkeys = {files}-remote.pem")),
                // strongSwan cannot ask a gateway for its EAP identity.
                Auth::Eap(eap) if self.local_auth.eap().is_some() => (eap.served_by, String::new()),
                Auth::Eap(eap) => (eap.served_by, "eap_id = %any".to_owned()),
            };
            let _ = writeln!(
                out,
                " remote-{n} {{\n round = {n}\n auth = {auth}\n id = \"{id}\"\n {with}\n }}"
            );
        }
        out
    }

    /// Connection settings for swanctl.conf, excluding the endpoints.
    fn settings(&self) -> String {
        format!(
            "version = 2\n mobike = {mobike}\n proposals = {ike}\n encap = {encap}\n \
             rekey_time = {rekey}s\n reauth_time = {reauth}s\n rand_time = 0s\n over_time = 30s\n dpd_delay = {dpd}s\n fragmentation = {fragmentation}\n childless = {childless}\n unique = {unique}\n",
            ike = self.proposals.join(","),
            mobike = yes(self.mobike),
            encap = yes(self.encap),
            rekey = self.rekey,
            reauth = self.reauth,
            dpd = self.dpd,
            fragmentation = self.fragmentation,
            childless = self.childless,
            unique = self.unique,
        )
    }

    /// Child settings for swanctl.conf, excluding the selectors.
    fn child_settings(&self) -> String {
        if self.by_default {
            return String::new();
        }
        format!(
            "mode = {}\n esp_proposals = {}\n rekey_time = {}s\n rand_time = 0s\n life_time = {}s\n start_action = {}\n",
            self.mode,
            self.esp.join(","),
            self.child_rekey,
            self.child_life(),
            if self.starts { "start" } else { "none" }
        )
    }

    /// For swanctl.conf, inside `connections {}` and `secrets {}`.
    #[must_use]
    pub fn swanctl(&self) -> (String, String) {
        let selectors = |list: &[String]| match list {
            [] => "dynamic".to_owned(),
            list => list.join(","),
        };
        let mut vips = String::new();
        if !self.vips.is_empty() {
            vips = format!("vips = {}", self.vips.join(","));
        }
        let mut children = String::new();
        for (name, local, remote) in self.children() {
            let local = selectors(&local);
            let remote = selectors(&remote);
            let mut settings = self.child_settings();
            if self.per_cpu_sas != "no" {
                let _ = writeln!(settings, " per_cpu_sas = {}", self.per_cpu_sas);
            }
            if let Some(label) = self.label {
                let _ = writeln!(settings, " label = {label}\n label_mode = simple");
            }
            let _ = write!(
                children,
                " {name} {{\n local_ts = {local}\n remote_ts = {remote}\n {settings} }}\n"
            );
        }
        let ppk = self.ppk.map_or(String::new(), |required| {
            let required = if required { "yes" } else { "no" };
            format!("ppk_id = {}\n ppk_required = {required}", PPK.0)
        });
        let settings = match self.by_default {
            true => format!("encap = {}\n", yes(self.encap)),
            false => self.settings(),
        };
        let connection = format!(
            "{name} {{\n local_addrs = {local}\n remote_addrs = {remote}\n {settings} {vips}\n {ppk}\n {ends} children {{\n{children} }}\n}}\n",
            name = self.name,
            local = self.local,
            remote = self.remote,
            ends = self.swanctl_ends(),
        );
        // charon keeps at most 255 bytes of an owner ID. A key with no owner matches anyone.
        let mut owners = String::new();
        for (n, id) in (1..).zip(self.ids()) {
            if id.len() < 256 {
                let _ = writeln!(owners, " id-{n} = \"{id}\"");
            }
        }
        let secret = format!(
            "ike-{} {{\n{owners} secret = \"{}\"\n}}\n",
            self.name, self.secret
        );
        let ppk = self.ppk.map_or(String::new(), |_| {
            format!(
                "ppk-{} {{\n id-1 = {}\n secret = \"{}\"\n}}\n",
                self.name, PPK.0, PPK.1
            )
        });
        let login = self
            .logins()
            .next()
            .map(|eap| eap.swanctl_secret(&self.name));
        (connection, secret + &ppk + &login.unwrap_or_default())
    }

    /// Lines for a member's `[member]`.
    #[must_use]
    pub fn member_toml(&self) -> &'static str {
        match self.enable_tcp {
            "no" => "",
            _ => "listen_tcp = true\n",
        }
    }

    /// Puts certificates and keys where swanctl looks for them.
    pub fn install(&self, swanctl: &Path) -> Result<()> {
        for (files, auth, _) in self.rounds(false) {
            match auth {
                Auth::RawKey(own) => own.install_keys(swanctl, &files)?,
                _ => auth
                    .certificate()
                    .map_or(Ok(()), |own| own.install(swanctl, &files))?,
            }
        }
        for (files, auth, _) in self.rounds(true) {
            match auth {
                Auth::RawKey(other) => other.install_public(swanctl, &files)?,
                _ => auth
                    .certificate()
                    .map_or(Ok(()), |other| other.install_root(swanctl, &files))?,
            }
        }
        Ok(())
    }

    /// Renders the connection for a member's configuration.
    #[must_use]
    pub fn toml(&self) -> String {
        let mut out = String::new();
        let name = &self.name;
        let _ = writeln!(out, "[connections.{name}]");
        let addresses = |list: &str| array(&list.split(',').collect::<Vec<_>>());
        let _ = writeln!(out, "local_addrs = {}", addresses(&self.local));
        let _ = writeln!(out, "remote_addrs = {}", addresses(&self.remote));
        if !self.by_default {
            self.toml_settings(&mut out);
        }
        self.toml_ends(&mut out);
        for (child, local, remote) in self.children() {
            self.child_toml(&mut out, &child, &local, &remote);
        }
        for (table, lines) in [
            ("retransmit", &self.retransmit),
            ("limits", &self.limits),
            ("admin", &self.admin),
        ] {
            if !lines.is_empty() {
                let _ = writeln!(out, "[{table}]\n{lines}");
            }
        }
        out.push_str(&self.tables);
        self.toml_keys(&mut out);
        if self.ppk.is_some() {
            let (id, secret) = PPK;
            let _ = writeln!(
                out,
                "[ppks.{name}]\nids = [\"{id}\"]\nsecret = \"{secret}\""
            );
        }
        let _ = writeln!(out, "[secrets.{name}]\nids = {}", array(&self.ids()));
        let _ = writeln!(out, "secret = \"{}\"", self.secret);
        out
    }

    /// Writes a member's connection settings, excluding the endpoints.
    fn toml_settings(&self, out: &mut String) {
        let _ = writeln!(out, "proposals = {}", array(&self.proposals));
        let _ = writeln!(out, "encap = {}", self.encap);
        // As for strongSwan: leave time to retry when two rekeys collide and both are refused.
        let _ = writeln!(
            out,
            "rekey_time = \"{}s\"\nrand_time = \"0s\"\nover_time = \"30s\"",
            self.rekey
        );
        if self.reauth > 0 {
            let _ = writeln!(out, "reauth_time = \"{}s\"", self.reauth);
        }
        let (rekey, reauth) = self.together_packets;
        let _ = writeln!(
            out,
            "rekey_packets = {rekey}\nreauth_packets = {reauth}\nrand_packets = 0\nover_packets = 1000000"
        );
        let _ = writeln!(out, "window_size = {}", self.window);
        let _ = writeln!(out, "dpd_delay = \"{}s\"", self.dpd);
        let _ = writeln!(out, "pools = {}", array(&self.pools));
        let _ = writeln!(out, "vips = {}", array(&self.vips));
        let _ = writeln!(out, "message_id_sync = {}", self.message_id_sync);
        if self.redirect != "no" {
            let _ = writeln!(out, "redirect = \"{}\"", self.redirect);
        }
        let _ = writeln!(out, "mobike = {}", self.mobike);
        let _ = writeln!(out, "enable_tcp = \"{}\"", self.enable_tcp);
        let _ = writeln!(out, "fragmentation = \"{}\"", self.fragmentation);
        let _ = writeln!(out, "childless = \"{}\"", self.childless);
        let _ = writeln!(out, "unique = \"{}\"", self.unique);
        let _ = writeln!(out, "fragment_size = {}", self.fragment_size);
        if self.session_resumption {
            let _ = writeln!(out, "session_resumption = true");
        }
        if let Some(required) = self.ppk {
            let _ = writeln!(out, "ppk_id = \"{}\"\nppk_required = {required}", PPK.0);
        }
    }

    /// Writes the authentication settings of both sides, for a member.
    fn toml_ends(&self, out: &mut String) {
        for (side, remote) in [("local", false), ("remote", true)] {
            let rounds = self.rounds(remote);
            let several = rounds.len() > 1;
            for (_, how, id) in rounds {
                let table = format!("[connections.{}.{side}]", self.name);
                let table = if several { format!("[{table}]") } else { table };
                let served_by = how.eap().filter(|_| remote).map(|eap| eap.served_by);
                let auth = served_by.unwrap_or(how.name());
                let _ = writeln!(out, "{table}\nauth = \"{auth}\"\nid = \"{id}\"");
                if let Some(eap) = how.eap() {
                    let _ = writeln!(out, "{}", eap.toml(remote));
                }
                if let (Some(own), false) = (how.certificate(), remote) {
                    let _ = writeln!(out, "certs = [\"{}\"]", own.chain.display());
                }
                if let (Some(other), Some("eap-tls" | "eap-dynamic")) =
                    (how.certificate(), served_by)
                {
                    let _ = writeln!(out, "cacerts = [\"{}\"]", other.root.display());
                }
                if let Auth::RawKey(key) = how {
                    let _ = writeln!(out, "pubkeys = [\"{}\"]", key.public.display());
                }
                if let (Some((policy, _)), true) = (&self.revocation, remote) {
                    let _ = writeln!(out, "revocation = \"{policy}\"");
                }
            }
        }
    }

    /// Writes this side's private keys and the other side's CAs.
    fn toml_keys(&self, out: &mut String) {
        for (files, auth, _) in self.rounds(false) {
            let own = match auth {
                Auth::RawKey(own) => Some(own),
                _ => auth.certificate(),
            };
            if let Some(own) = own {
                let key = own.key.display();
                let _ = writeln!(out, "[secrets.{files}-key]\nfile = \"{key}\"");
            }
        }
        for (files, auth, _) in self.rounds(true) {
            out.extend(auth.eap().and_then(Eap::user_toml));
            if let Some(other) = auth.certificate() {
                let root = other.root.display();
                let _ = writeln!(out, "[authorities.{files}]\ncacert = \"{root}\"");
                if let Some((_, uris)) = &self.revocation {
                    let _ = writeln!(out, "crl_uris = {}", array(uris));
                }
            }
        }
    }

    fn child_toml(&self, out: &mut String, child: &str, local: &[String], remote: &[String]) {
        let _ = writeln!(out, "[connections.{}.children.{child}]", self.name);
        for (key, list) in [("local_ts", local), ("remote_ts", remote)] {
            let dynamic = ["dynamic".to_owned()];
            let list = if list.is_empty() { &dynamic[..] } else { list };
            let _ = writeln!(out, "{key} = {}", array(list));
        }
        if self.by_default {
            return;
        }
        let _ = writeln!(out, "mode = \"{}\"", self.mode);
        if self.per_cpu_sas != "no" {
            let _ = writeln!(out, "per_cpu_sas = true");
        }
        let _ = writeln!(out, "esp_proposals = {}", array(&self.esp));
        let _ = writeln!(
            out,
            "rekey_packets = {}\nlife_packets = 0\nrand_packets = 0",
            self.child_rekey_packets
        );
        let _ = writeln!(
            out,
            "rekey_time = \"{}s\"\nlife_time = \"{}s\"\n{}",
            self.child_rekey,
            self.child_life(),
            self.actions
        );
    }
}

fn yes(so: bool) -> &'static str {
    if so { "yes" } else { "no" }
}

fn array<S: AsRef<str>>(list: &[S]) -> String {
    let quoted: Vec<String> = list.iter().map(|s| format!("\"{}\"", s.as_ref())).collect();
    format!("[{}]", quoted.join(", "))
}
