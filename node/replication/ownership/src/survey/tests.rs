use super::{Role::*, Verdict::*, *};

/// An outer and an inner link, such as `"present+rival lost"`.
fn links(text: &str) -> Vec<LinkView> {
    let view = |(n, word): (usize, &str)| LinkView {
        is_outer: n == 0,
        neighbours: match word.trim_end_matches("+rival") {
            "none" => Neighbours::NoLink,
            "lost" => Neighbours::Lost,
            "unknown" => Neighbours::Unknown,
            "present" => Neighbours::Present,
            other => panic!("{other}"),
        },
        has_rival: word.ends_with("+rival"),
    };
    text.split(' ').enumerate().map(view).collect()
}

#[test]
fn a_standby_serves_unless_that_harms_the_owner_or_helps_nobody() {
    for (situation, seen, expected) in [
        ("a dead owner", "present present", Serve),
        ("a dead owner, and nobody to ask", "unknown unknown", Serve),
        (
            "the inner probe has died with the owner",
            "present lost",
            Serve,
        ),
        (
            "only the members are separated",
            "unknown+rival lost+rival",
            Serve,
        ),
        (
            "the owner has lost the hosts",
            "present+rival present",
            Serve,
        ),
        ("two rooms", "lost lost", Abstain),
        ("two rooms, both with hosts", "lost present", Abstain),
        (
            "the inner switch has no uplink",
            "present+rival lost",
            Abstain,
        ),
        ("the same without probes", "present+rival unknown", Abstain),
        ("no outer carrier", "none present+rival", Abstain),
        ("no inner carrier", "present none", Abstain),
        ("no route to the peers", "lost+rival present+rival", Abstain),
    ] {
        assert_eq!(judge(Standby, &links(seen)), expected, "{situation}");
    }
}

#[test]
fn a_former_owner_needs_neighbours_on_all_links_and_no_rival() {
    let seen = [
        "present present",
        "present unknown",
        "present present+rival",
    ];
    let verdicts = seen.map(|seen| judge(FormerOwner, &links(seen)));
    assert_eq!(verdicts, [Serve, Abstain, Abstain]);
    assert_eq!(judge(FormerOwner, &[]), Abstain);
}

/// The changes of the verdict, in milliseconds, if the links look like this for so many rounds.
fn changes(role: Role, phases: &[(&str, usize)]) -> Vec<(u128, Verdict)> {
    let mut survey = Survey::default();
    let mut now = BootTime::default();
    let mut all = Vec::new();
    for (seen, rounds) in phases {
        for _ in 0..*rounds {
            now = now.after(survey.pause());
            survey.end_round(now, role, links(seen));
            all.extend(survey.verdict().map(|verdict| (now.0.as_millis(), verdict)));
        }
    }
    all.dedup_by_key(|(_, verdict)| *verdict);
    all
}

#[test]
fn a_lost_answer_costs_nothing_and_a_slow_one_a_round() {
    let lost = [("lost", 1), ("present", 1), ("lost", 1)];
    assert_eq!(changes(Standby, &lost), [(50, Serve)]);
    let slow = [("lost", 2), ("present", 1)];
    assert_eq!(changes(Standby, &slow), [(50, Abstain), (300, Serve)]);
}

#[test]
fn after_a_repair_a_standby_waits_only_for_an_owner_that_lives() {
    let repaired = |seen| changes(Standby, &[("lost", 5), (seen, 12)])[1];
    assert_eq!(repaired("present"), (3050, Serve));
    assert_eq!(repaired("present+rival"), (10_050, Serve));
}

#[test]
fn a_successor_withdraws_and_a_former_owner_resumes_only_for_a_lasting_reason() {
    let phases = [("lost", 5), ("present", 1), ("lost", 5)];
    assert_eq!(changes(Successor, &phases), [(50, Serve), (6075, Abstain)]);
    let repaired = [("lost", 6), ("present", 3)];
    assert_eq!(changes(Successor, &repaired), [(50, Serve)]);
    let phases = [("present", 5), ("present+rival", 1), ("present", 4)];
    assert_eq!(
        changes(FormerOwner, &phases),
        [(50, Abstain), (6050, Serve)]
    );
}
