//! Features together: a seed draws a set-up and a history, which real processes play.
//!
//! After each event, new and lasting TCP connections pass for the site and the laptop, on the same
//! SAs, and what the rules deny does not. In the end the doctor is content, and the wire shows no
//! broken invariant.

mod history;
mod script;
mod world;

use anyhow::{Context, bail, ensure};
use evergate_cluster_tests::class::Class;
use evergate_cluster_tests::suite::Drill;
use evergate_cluster_tests::{Result, invariant, pages};
use script::{EVENTS, IMPOSSIBLE, REFUSED, SUBJECTS, Script, Word, pairs};
use world::World;

/// The seeds that CI plays.
const IN_CI: &[u64] = &[0, 177, 1043];

/// With these and [`SHORT`], `everything` covers every pair.
const IN_EVERYTHING: &[u64] = &[
    2, 64, 183, 186, 257, 362, 480, 559, 666, 985, 1276, 1374, 1522, 1574, 1645,
];

/// The kernel's remaining pairs. Its guest is emulated, and too slow for the seeds that have them.
const SHORT: [(&str, &[Word]); 3] = {
    use Word::*;
    [
        ("kernel_replaced", &[Three, Kernel, ByPolicy, Replace]),
        ("kernel_split", &[Kernel, PeerNat, Fixed, Split]),
        (
            "kernel_of_one",
            &[One, Kernel, Dhcp, Ufw, ChangePolicy, Upgrade],
        ),
    ]
};

/// The variable with a seed or with words, for the drills `played` and `shrunk`.
const SCRIPT: &str = "EVERGATE_SCRIPT";

/// A drill for each seed.
pub(crate) fn drills() -> Vec<Drill> {
    let drill =
        |name: String, class: Class, script: Script, run: fn(&Script) -> Result<()>| Drill {
            name: format!("combinations::{name}"),
            class: if script.has(Word::Kernel) {
                class.guest()
            } else {
                class.long()
            },
            run: Box::new(move || run(&script)),
        };
    let mut all = Vec::new();
    for (seeds, class) in [
        (IN_CI, Class::default()),
        (IN_EVERYTHING, Class::default().everything()),
    ] {
        all.extend(seeds.iter().map(|seed| {
            drill(
                format!("seed_{seed}"),
                class.clone(),
                Script::of_seed(*seed),
                play,
            )
        }));
    }
    for (name, words) in SHORT {
        all.push(drill(
            name.into(),
            Class::default().everything(),
            Script(words.into()),
            play,
        ));
    }
    match std::env::var(SCRIPT).map(|text| text.parse::<Script>()) {
        Ok(Ok(script)) => {
            all.push(drill(
                "played".into(),
                Class::default(),
                script.clone(),
                play,
            ));
            all.push(drill("shrunk".into(), Class::default(), script, shrink));
        }
        Ok(Err(error)) => eprintln!("{SCRIPT}: {error}"),
        Err(_) => {}
    }
    all
}

fn play(script: &Script) -> Result<()> {
    let played = || {
        let mut world = World::start(script).context("the set-up")?;
        for event in script.history() {
            world.undergo(event).with_context(|| format!("{event:?}"))?;
        }
        world.finish()
    };
    played().with_context(|| format!("{SCRIPT}='{script}'"))
}

fn shrink(script: &Script) -> Result<()> {
    if play(script).is_err() {
        bail!(
            "{SCRIPT}='{}' fails",
            script.clone().shrunk(|shorter| play(shorter).is_err())
        );
    }
    Ok(())
}

#[drill(long)]
fn the_leader_is_replaced_while_a_renewal_is_due() -> Result<()> {
    let mut world = World::start(&Script(vec![Word::Three]))?;
    let leader = world.trio.leader()?;
    world.age(|world| world.replace(leader, (leader + 1) % 3))?;
    world.wait_for_all()?;
    world.carries_traffic()?;
    world.finish()
}

#[drill]
fn the_seeds_cover_every_pair() -> Result<()> {
    let mut open = pairs();
    for script in IN_CI
        .iter()
        .chain(IN_EVERYTHING)
        .map(|seed| Script::of_seed(*seed))
        .chain(SHORT.map(|(_, words)| Script(words.into())))
    {
        open.retain(|pair| !script.covers(pair));
    }
    if open.is_empty() {
        return Ok(());
    }
    let candidates = Vec::from_iter((0..2000).map(|seed| (seed, Script::of_seed(seed))));
    let mut more = Vec::new();
    // The guest is slow, so a script for the kernel counts only for the kernel's pairs.
    let is_for = |script: &Script, pair: &[Word; 2]| {
        script.covers(pair) && script.has(Word::Kernel) == pair.contains(&Word::Kernel)
    };
    while !open.is_empty() && more.len() < 100 {
        let best = candidates
            .iter()
            .max_by_key(|(_, script)| open.iter().filter(|pair| is_for(script, pair)).count());
        let (seed, script) = best.context("no candidate")?;
        open.retain(|pair| !is_for(script, pair));
        eprintln!("{seed}: {script}");
        more.push(seed);
    }
    bail!("add these seeds: {more:?}")
}

#[drill]
fn a_failing_script_shrinks_to_its_cause() -> Result<()> {
    let script: Script = "Three Shared Ipv6 Dhcp Ufw Kill Split Age".parse()?;
    let shrunk = script.shrunk(|script| script.covers(&[Word::Dhcp, Word::Split]));
    ensure!(shrunk.to_string() == "Dhcp Split", "{shrunk}");
    Ok(())
}

#[drill]
fn check_refuses_what_the_manual_says() -> Result<()> {
    let listed = |words: &[Word]| Script(words.to_vec()).to_string().replace(' ', ", ");
    let mut tables = "| subject | choices |\n| --- | --- |\n".to_owned();
    for (subject, choices) in SUBJECTS.into_iter().chain([("events", &EVENTS[..])]) {
        tables += &format!("| {subject} | {} |\n", listed(choices));
    }
    tables += "\n| pair | why it is left out |\n| --- | --- |\n";
    for (pair, why) in REFUSED {
        let refusal = invariant::refused(world::configure(&Script(pair.into())))?;
        ensure!(format!("{refusal:#}").contains(why), "{refusal:#}");
        tables += &format!(
            "| {} | `evergate check` refuses it: {why} |\n",
            listed(&pair)
        );
    }
    tables.extend(
        IMPOSSIBLE.map(|pair| format!("| {} | the event needs a second member |\n", listed(&pair))),
    );
    let page = "docs/internals/combinations.md";
    ensure!(
        pages::read(page)?.contains(&tables),
        "{page} lacks:\n{tables}"
    );
    Ok(())
}
