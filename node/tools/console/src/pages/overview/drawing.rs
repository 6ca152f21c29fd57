//! The drawing of the cluster: a column for each member with its gateways above it, and the paths
//! between members below.

use crate::pages::show::{self, Badge};
use evergate_proto::admin::{ClusterGateway, GetTopologyResponse, Member, MemberPath, MemberStage};

/// Gateways that are drawn for one member. The rest are counted.
const DRAWN_GATEWAYS: usize = 2;

/// The height of a row of paths, in pixels.
const ROW: usize = 28;

pub(super) struct Drawing {
    pub(super) columns: Vec<Column>,
    /// The gateways without an owner.
    pub(super) unowned: Vec<String>,
    pub(super) links: Vec<Link>,
    /// The height of all rows of paths, in pixels.
    pub(super) height: usize,
}

pub(super) struct Column {
    pub(super) member: Member,
    pub(super) state: Badge,
    pub(super) gateways: Vec<ClusterGateway>,
    pub(super) further_gateways: usize,
}

/// All paths between two members, drawn as one bracket.
pub(super) struct Link {
    /// Horizontal positions, in percent.
    pub(super) left: String,
    pub(super) middle: String,
    pub(super) right: String,
    /// The vertical position, in pixels.
    pub(super) y: usize,
    pub(super) label: String,
    pub(super) tone: &'static str,
    /// The same in words, for those who do not see the drawing.
    pub(super) description: String,
}

impl Drawing {
    pub(super) fn new(
        mut members: Vec<Member>,
        gateways: Vec<ClusterGateway>,
        topology: &GetTopologyResponse,
    ) -> Self {
        // A path counts as down only after some time, but a member that does not answer shows at
        // once.
        let mut paths = topology.paths.clone();
        for path in &mut paths {
            path.down |= topology.silent.contains(&path.to);
        }
        members.retain(|member| member.stage() != MemberStage::Invited);
        let links = links(&members, &paths);
        let column = |member: Member| {
            let own = || {
                gateways
                    .iter()
                    .filter(|gateway| gateway.member == member.name)
            };
            Column {
                state: show::member(&member, &topology.silent),
                gateways: own().take(DRAWN_GATEWAYS).cloned().collect(),
                further_gateways: own().count().saturating_sub(DRAWN_GATEWAYS),
                member,
            }
        };
        let unowned = gateways.iter().filter(|gateway| gateway.member.is_empty());
        Self {
            unowned: unowned.map(|gateway| gateway.name.clone()).collect(),
            columns: members.into_iter().map(column).collect(),
            height: links.iter().map(|link| link.y + ROW / 2).max().unwrap_or(0),
            links,
        }
    }
}

/// Near pairs come first, and each gets the first row in which it overlaps no other.
fn links(members: &[Member], paths: &[MemberPath]) -> Vec<Link> {
    let count = members.len();
    let pairs = (1..count).flat_map(|span| (0..count - span).map(move |left| (left, left + span)));
    let mut rows = Vec::<Vec<(usize, usize)>>::new();
    let mut links = Vec::new();
    for (left, right) in pairs {
        let ends = [&members[left].name, &members[right].name];
        let own = paths
            .iter()
            .filter(|path| ends.contains(&&path.from) && ends.contains(&&path.to));
        let Some((label, tone)) = summary(&Vec::from_iter(own)) else {
            continue;
        };
        let is_free =
            |row: &Vec<(usize, usize)>| row.iter().all(|(l, r)| *r <= left || right <= *l);
        let row = rows.iter().position(is_free).unwrap_or(rows.len());
        rows.resize_with(rows.len().max(row + 1), Vec::new);
        rows[row].push((left, right));
        // The ends of a wider bracket lie further out, so that no two lines coincide.
        let inset = 0.3 / (right - left) as f64 - 0.1;
        let percent = |column: f64| format!("{:.2}%", (column + 0.5) / count as f64 * 100.0);
        links.push(Link {
            left: percent(left as f64 + inset),
            middle: percent((left + right) as f64 / 2.0),
            right: percent(right as f64 - inset),
            y: (row + 1) * ROW - ROW / 4,
            description: format!("{} to {}: {label}", ends[0], ends[1]),
            label,
            tone,
        });
    }
    links
}

/// The label and the tone for the paths that two members report of each other.
fn summary(paths: &[&MemberPath]) -> Option<(String, &'static str)> {
    let from = &paths.first()?.from;
    let number = paths.iter().filter(|path| path.from == *from).count();
    let up = || paths.iter().filter(|path| !path.down);
    let round_trip = up()
        .filter_map(|path| path.round_trip_us)
        .min()
        .map(show::micros);
    let round_trip = round_trip.unwrap_or_else(|| "up".to_owned());
    Some(match up().count() {
        0 => ("down".to_owned(), "bad"),
        some if some < paths.len() => ("partly down".to_owned(), "warn"),
        _ if number > 1 => (format!("{number} paths, {round_trip}"), "plain"),
        _ => (round_trip, "plain"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn neighbours_share_a_row_and_one_dead_direction_shows() {
        let members = ["a", "b", "c"].map(|name| Member {
            name: name.into(),
            ..Member::default()
        });
        let paths = [
            ("a", "b", false),
            ("b", "a", true),
            ("b", "c", true),
            ("a", "c", false),
        ];
        let paths = paths.map(|(from, to, down)| MemberPath {
            from: from.into(),
            to: to.into(),
            down,
            ..MemberPath::default()
        });
        let drawn = links(&members, &paths);
        let drawn = Vec::from_iter(
            drawn
                .iter()
                .map(|link| (&link.description[..], link.y / ROW)),
        );
        assert_eq!(
            drawn,
            [
                ("a to b: partly down", 0),
                ("b to c: down", 0),
                ("a to c: up", 1)
            ]
        );
    }
}
