//! The effects of an `updown` script on the device of a route-based tunnel. Vendors put its name,
//! addresses and routes into the script's arguments or its text. The script is never run.

use crate::store::CredentialStore;
use ipnet::IpNet;

/// The settings of a device that a script reveals.
#[derive(Default)]
pub(super) struct Script {
    pub(super) device: Option<String>,
    pub(super) addresses: Vec<IpNet>,
    pub(super) routes: Vec<IpNet>,
    /// Whether the script makes a device, as far as its name, arguments and text tell.
    pub(super) makes_device: bool,
}

impl Script {
    /// Reads the command of the child with this name.
    pub(super) fn read(command: &str, child: &str, store: &CredentialStore<'_>) -> Self {
        let words: Vec<&str> = command.split_whitespace().collect();
        let Some((program, arguments)) = words.split_first() else {
            return Self::default();
        };
        let text = store.script(program);
        let is_for_vti = program.contains("vti");
        let mut script = Self::of_options(arguments)
            .or_else(|| Self::of_positions(arguments).filter(|_| is_for_vti))
            .unwrap_or_else(|| Self::of_text(part_for(child, &text)));
        script.device = script.device.filter(|name| is_device_name(name));
        let signs = ["type vti", "mode vti", "type xfrm"];
        script.makes_device |= is_for_vti || signs.iter().any(|sign| text.contains(sign));
        script
    }

    /// The form in AWS's files: `-ln DEVICE -ll OURS -lr THEIRS -m MARK -r NETWORKS`.
    fn of_options(arguments: &[&str]) -> Option<Self> {
        let option = |names: [&str; 2]| {
            let pair = arguments.windows(2).find(|pair| names.contains(&pair[0]));
            pair.map(|pair| pair[1])
        };
        let networks = |list: Option<&str>| {
            let items = list.unwrap_or_default().split(',');
            items.filter_map(|item| item.parse().ok()).collect()
        };
        Some(Self {
            device: Some(option(["-ln", "--link-name"])?.to_owned()),
            addresses: networks(option(["-ll", "--link-local"])),
            routes: networks(option(["-r", "--static-route"])),
            makes_device: true,
        })
    }

    /// The form in Google's guide, `NUMBER THEIRS OURS`, and that of VyOS, `DEVICE`.
    fn of_positions(arguments: &[&str]) -> Option<Self> {
        let (device, addresses) = match arguments {
            [device] if device.starts_with("vti") => ((*device).to_owned(), Vec::new()),
            [number, _, ours] => (
                format!("vti{}", number.parse::<u32>().ok()?),
                vec![ours.parse().ok()?],
            ),
            _ => return None,
        };
        Some(Self {
            device: Some(device),
            addresses,
            ..Self::default()
        })
    }

    /// Literal values in variables such as `VTI_LOCALADDR`, and in commands of `ip`.
    fn of_text(text: &str) -> Self {
        let mut script = Self::default();
        for line in text.lines() {
            let code = line.split('#').next().unwrap_or_default();
            let code = code.replace(['"', '\''], "").replace(';', " ");
            let words: Vec<&str> = code.split_whitespace().collect();
            script.assignment(&words);
            script.command(&words);
        }
        script
    }

    fn assignment(&mut self, words: &[&str]) {
        for (name, value) in words.iter().filter_map(|word| word.split_once('=')) {
            let name = name.to_ascii_uppercase();
            if name.contains("LOCAL") {
                self.addresses
                    .extend(value.parse().ok().filter(is_link_address));
            } else if matches!(&*name, "VTI_INTERFACE" | "VTI_IF") {
                self.device = Some(value.to_owned());
            }
        }
    }

    fn command(&mut self, words: &[&str]) {
        let is_for_device = words.windows(2).any(|pair| {
            let name = pair[1].to_ascii_lowercase();
            pair[0] == "dev" && ["vti", "xfrm", "ipsec"].iter().any(|n| name.contains(n))
        });
        // A route in another table is not meant for all traffic.
        if !is_for_device || words.contains(&"table") {
            return;
        }
        for triple in words.windows(3) {
            match (triple[0], triple[1], triple[2].parse::<IpNet>()) {
                ("addr" | "address", "add", Ok(address)) => self.addresses.push(address),
                ("route", "add" | "replace", Ok(network)) => self.routes.push(network),
                _ => {}
            }
        }
    }
}

/// The part of a script that is about one child: all, unless it tells children apart.
fn part_for<'a>(child: &str, text: &'a str) -> &'a str {
    let is_label = |line: &&str| {
        let label = line.split_once(')').map(|(label, _)| label.trim());
        label.is_some_and(|label| label.trim_matches(['"', '\'']) == child)
    };
    match text.lines().find(is_label).and_then(|line| text.find(line)) {
        Some(start) => text[start..].split(";;").next().unwrap_or_default(),
        None if text.contains("PLUTO_CONNECTION") => "",
        None => text,
    }
}

/// Whether this is a host's address with the length of its link, rather than a network.
pub(super) fn is_link_address(address: &IpNet) -> bool {
    *address != address.trunc() || address.prefix_len() + 1 == address.max_prefix_len()
}

fn is_device_name(name: &str) -> bool {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_".contains(c);
    (1..=15).contains(&name.len()) && name.chars().all(is_plain)
}
