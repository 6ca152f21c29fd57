//! What earlier releases have left on disk, opened by this build.

use anyhow::{Context, ensure};
use evergate_cluster_tests::cluster::MEMBERS;
use evergate_cluster_tests::earlier::{OLDER, PREVIOUS};
use evergate_cluster_tests::frozen::full::{Frozen, Shape};
use evergate_cluster_tests::frozen::{self, Opening, most_advanced};
use evergate_cluster_tests::invariant::refused;
use evergate_cluster_tests::sa::{Endpoint, Spis};
use evergate_cluster_tests::{Result, secs, until};
use evergate_testkit::frozen::{FULL, entries, releases, root};
use std::fs;
use std::path::{Path, PathBuf};

/// The names of the frozen releases that are older than the previous one.
const MIGRATED: [&str; 3] = ["0.1.0", "50ab78d8", OLDER];

/// The member of a frozen cluster of three that lacks its last changes.
const BEHIND: usize = 2;

/// The exit status after which systemd does not start a member again.
const WILL_NOT_START: i32 = 78;

fn opening(release: &Path) -> Opening {
    if MIGRATED.iter().any(|name| release.ends_with(name)) {
        Opening::Migrated
    } else {
        Opening::InPlace
    }
}

fn unpack(release: &Path, shape: Shape) -> Result<Frozen> {
    Frozen::unpack(shape, &release.join(shape.name()))
}

fn full_states() -> Result<Vec<PathBuf>> {
    let all = entries(&root().join(FULL))?;
    ensure!(all.len() >= 3, "a release is missing: {all:?}");
    Ok(all)
}

fn uses_format(frozen: &mut Frozen, n: usize, format: u16) -> Result<()> {
    let said = frozen.member(n).ctl(&["upgrade"])?;
    ensure!(said.contains(&format!("uses format {format}")), "{said}");
    Ok(())
}

fn has_sas(frozen: &mut Frozen) -> Result<()> {
    Spis::of(&frozen.member(0).sas()?).are_still(&frozen.sas())
}

fn restart(frozen: &mut Frozen) -> Result<()> {
    frozen.member(0).stop()?;
    frozen.start(0, 1)
}

/// Opens the state of a member that is alone, and reads it again from what this build has written.
fn open(release: &Path, shape: Shape) -> Result<()> {
    let mut frozen = unpack(release, shape)?;
    frozen.member(0).check()?;
    frozen.start(0, 1)?;
    frozen.lists_the_same(0)?;
    match opening(release) {
        Opening::InPlace => {
            has_sas(&mut frozen)?;
            if release.ends_with(PREVIOUS) {
                uses_format(&mut frozen, 0, 2)?;
            }
            frozen.member(0).ctl(&["upgrade", "--finalize"])?;
            restart(&mut frozen)?;
            has_sas(&mut frozen)?;
        }
        Opening::Migrated => {
            frozen::is_migrated(frozen.member(0))?;
            restart(&mut frozen)?;
        }
    }
    uses_format(&mut frozen, 0, 3)?;
    frozen.lists_the_same(0).context("after a restart")?;
    frozen.admits_the_same()?;
    frozen.finish();
    Ok(())
}

fn restore(release: &Path) -> Result<()> {
    let mut frozen = unpack(release, Shape::One)?;
    frozen.restore()?;
    frozen.start(0, 1)?;
    frozen.lists_the_same(0)?;
    frozen.admits_the_same()?;
    frozen.finish();
    Ok(())
}

#[drill(quick)]
fn a_member_starts_from_the_state_and_the_backup_of_each_release() -> Result<()> {
    let releases = releases()?;
    ensure!(!releases.is_empty(), "no release is frozen");
    for release in releases {
        let opened = frozen::open(&release, opening(&release));
        opened.with_context(|| release.display().to_string())?;
    }
    Ok(())
}

#[drill]
fn everybody_logs_in_with_the_full_state_of_each_release() -> Result<()> {
    for release in full_states()? {
        open(&release, Shape::One).with_context(|| release.display().to_string())?;
    }
    Ok(())
}

#[drill]
fn everybody_logs_in_with_the_full_backup_of_each_release() -> Result<()> {
    for release in full_states()? {
        restore(&release).with_context(|| release.display().to_string())?;
    }
    Ok(())
}

#[drill]
fn a_standalone_member_without_a_snapshot_migrates_by_itself() -> Result<()> {
    open(&root().join(FULL).join(OLDER), Shape::Standalone)
}

/// The check and the start both fail, and name the step.
fn refuses_to_start(frozen: &mut Frozen, n: usize) -> Result<()> {
    let said = refused(frozen.member(n).check())?.to_string();
    ensure!(said.contains("evergate recover"), "{said}");
    ends_with(frozen, n, "evergate recover")
}

/// Starts a member, which must give up for good with these words.
fn ends_with(frozen: &mut Frozen, n: usize, words: &str) -> Result<()> {
    frozen.spawn(n)?;
    let member = frozen.member(n);
    let mut status = None;
    until(secs(60), "the member ends", || {
        status = member.process()?.ended()?;
        Ok(status.is_some())
    })?;
    let log = member.log()?;
    let is_refusal = status.and_then(|status| status.code()) == Some(WILL_NOT_START);
    ensure!(is_refusal && log.contains(words), "{status:?}: {log}");
    member.wait_for_end()
}

#[drill]
fn three_members_of_an_older_release_go_on_from_the_most_advanced() -> Result<()> {
    let mut frozen = unpack(&root().join(FULL).join(OLDER), Shape::Three)?;
    (0..MEMBERS).try_for_each(|n| refuses_to_start(&mut frozen, n))?;

    let reports = (0..MEMBERS).map(|n| frozen.member(n).offline(&["recover"]));
    let first = most_advanced(&reports.collect::<Result<Vec<_>>>()?)?;
    ensure!(first != BEHIND, "the member that is behind was chosen");
    let recover = ["recover", "--the-others-are-gone"];
    frozen.member(first).offline(&recover)?;
    let said = frozen.member(first).offline(&recover)?;
    ensure!(said.contains("migrated already"), "{said}");
    // A second migrated copy is a mistake, which must not cost what the first has done since.
    frozen.member(1 - first).offline(&recover)?;
    frozen.spawn(first)?;
    until(secs(60), "one member has all, with the right dates", || {
        frozen.lists_the_same(first).map(|()| true)
    })?;
    frozen.spawn(1 - first)?;
    frozen.start(BEHIND, MEMBERS)?;
    for n in 0..MEMBERS {
        frozen::is_migrated(frozen.member(n))?;
        uses_format(&mut frozen, n, 3)?;
    }
    frozen.lists_the_same(BEHIND)?;

    // Only the members that have rejoined are left to serve.
    frozen.member(first).stop()?;
    frozen.admits_the_same()?;
    frozen.finish();
    Ok(())
}

#[drill]
fn a_migration_of_the_member_that_is_behind_is_noticed_and_undone() -> Result<()> {
    let mut frozen = unpack(&root().join(FULL).join(OLDER), Shape::Three)?;
    let recover = ["recover", "--the-others-are-gone"];
    frozen.member(BEHIND).offline(&recover)?;
    frozen.member(0).offline(&recover)?;
    frozen.spawn(BEHIND)?;
    until(secs(60), "the member that is behind serves", || {
        frozen.member(BEHIND).ctl(&["status"]).map(|_| true)
    })?;
    // The first has been migrated too, and the second has not.
    for n in [0, 1] {
        ends_with(&mut frozen, n, "changes that the migrated cluster lacks")?;
    }

    frozen.member(BEHIND).stop()?;
    let state = frozen.member(BEHIND).dir().join("state");
    let mistaken = state.with_extension("mistaken");
    fs::rename(&state, &mistaken)?;
    fs::rename(mistaken.join("before-migration"), &state)?;
    frozen.spawn(0)?;
    until(secs(60), "the first member has all", || {
        frozen.lists_the_same(0).map(|()| true)
    })?;
    frozen.spawn(1)?;
    frozen.start(BEHIND, MEMBERS)?;
    frozen.lists_the_same(BEHIND)?;
    frozen.finish();
    Ok(())
}
