//! The aliases of a site, as the API and as the policy write them.

use evergate_model::alias::{Alias, Aliases};
use ipnet::IpNet;
use toml::Table;

/// The reason why a site whose routes are learnt has no aliases.
pub(super) const NOT_WITH_BGP: &str =
    "a site with BGP announces its real networks, so it can have no alias";

/// Reads `NETWORK=ALIAS` for some of a site's remote networks. If the site has only one, `ALIAS` is
/// enough.
pub(super) fn parse(texts: &[String], remote: &[IpNet]) -> Result<Aliases, String> {
    let network = |text: &str| {
        let parsed = text.trim().parse::<IpNet>().map(|net| net.trunc());
        parsed.map_err(|_| format!("{text:?} is not a network, such as 100.64.1.0/24"))
    };
    let mut all = Aliases::default();
    for text in texts.iter().filter(|text| !text.is_empty()) {
        let (real, alias) = match (text.split_once('='), remote) {
            (Some((real, alias)), _) => (network(real)?, network(alias)?),
            (None, [only]) => (*only, network(text)?),
            (None, _) => {
                return Err(format!(
                    "the site has several networks, so {text} must name its own: NETWORK={text}"
                ));
            }
        };
        if !remote.iter().any(|net| real.contains(net)) {
            return Err(format!("{real} is none of the networks behind the peer"));
        }
        if all.iter().any(|earlier| earlier.real == real) {
            return Err(format!("{real} is given twice, expected one alias"));
        }
        all.add(Alias { real, alias })
            .map_err(|error| error.to_string())?;
    }
    Ok(all)
}

/// The aliases after a change. Those of the remaining networks that the change does not name stay,
/// since their addresses would lose their protection, unless one of the texts is empty.
pub(super) fn updated(
    former: &Aliases,
    texts: &[String],
    remote: &[IpNet],
) -> Result<Aliases, String> {
    let mut all = parse(texts, remote)?;
    if texts.iter().any(String::is_empty) {
        return Ok(all);
    }
    let is_unnamed = |net: &&IpNet| !all.iter().any(|new| new.real.contains(*net));
    let unnamed = Vec::from_iter(remote.iter().filter(is_unnamed));
    for old in former
        .iter()
        .filter(|old| unnamed.iter().any(|net| old.real.contains(*net)))
    {
        all.add(old).map_err(|error| error.to_string())?;
    }
    Ok(all)
}

/// `NETWORK=ALIAS` for each.
pub(super) fn texts(aliases: &Aliases) -> Vec<String> {
    aliases.iter().map(|one| one.to_string()).collect()
}

/// The value of a child's key `alias`.
pub(super) fn table(aliases: &Aliases) -> Table {
    let entry = |one: Alias| (one.real.to_string(), one.alias.to_string().into());
    aliases.iter().map(entry).collect()
}
