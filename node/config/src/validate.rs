//! Whole-document validation: references, dependent defaults and contradictions.

use super::{
    Config, Problem, Severity, TableLocations,
    credentials::KnownCredentials,
    document::{self, ConfigFile, DataplaneTable},
    files::FileSource,
    present_tables::PresentTables,
    problem::{self, TableRef},
    radius::name_only_group,
    sources::SourceMap,
    values::{Named, Proposals, Text},
};
use evergate_ike::policy::{Policy, RetransmitPolicy};
use std::{
    collections::BTreeMap,
    ops::{Range, RangeInclusive},
    path::PathBuf,
};
use toml::Spanned;

evergate_catalog::limits! {
    /// Length of a name in the configuration, in characters. Names appear in logs and records.
    const MAX_NAME: usize = 64;
}

/// Turns a document into a configuration.
pub(super) fn validate<'a>(
    document: ConfigFile,
    map: &'a SourceMap<'a>,
    files: FileSource<'a>,
    warnings: Vec<Problem>,
) -> Result<Config, Vec<Problem>> {
    let mut check = Validator {
        map,
        files,
        bundles: BTreeMap::new(),
        private_files: map.included_paths(),
        has_unusable_key: false,
        plane: None,
        clustered: document.cluster.is_some(),
        is_of_member: document.member.is_some(),
        has_pools: document.pools.is_some(),
        problems: warnings,
        names: Vec::new(),
    };
    check.local(&document);
    let present_tables = PresentTables::in_document(&document);
    let gateways = check.gateways(named(document.gateways));
    check.place(document.member.as_ref());
    let cluster = check.cluster(document.cluster, document.member.as_ref(), &gateways);
    let admin = check.admin(document.admin, cluster.as_ref());
    let pools = check.pools(named(document.pools), &gateways);
    let (secrets, private_keys) = check.secrets(named(document.secrets));
    let authorities = check.authorities(named(document.authorities), !gateways.is_empty());
    let ppks = check.ppks(named(document.ppks));
    let (users, has_connections) = (named(document.users), document.connections.is_some());
    let members = users
        .iter()
        .map(|(name, u)| (name.clone(), u.groups.clone()));
    let members: Vec<_> = members.collect();
    let users = check.users(users, &pools);
    let known = KnownCredentials {
        keys: &private_keys,
        ppks: &ppks,
        authorities: &authorities,
    };
    let radius = check.radius_groups(named(document.radius), &known);
    // A policy-only file applies to members with any data plane.
    let planes = document.member.is_some() || document.dataplane.is_some();
    let plane = document.dataplane.as_ref().map(Spanned::get_ref);
    check.plane = planes.then(|| plane.cloned().unwrap_or_default());
    let interfaces = check.interfaces(named(document.interfaces));
    let mut connections = check.connections(named(document.connections), &pools, &known);
    name_only_group(&mut connections, &radius);
    let retransmit = check.retransmit(document.retransmit);
    // A faulty connection may be the one that names a group.
    if has_connections && check.problems.iter().all(|p| p.severity != Severity::Error) {
        check.check_groups(&members, &connections, &pools);
    }
    let (mut problems, names) = (check.problems, check.names);
    problem::in_order(&mut problems);
    if problems.iter().any(|p| p.severity == Severity::Error) {
        return Err(problems);
    }
    let places = names.into_iter().map(|(table, at)| (table, map.place(at)));
    Ok(Config {
        file: None,
        private_files: check.private_files,
        member: document.member.map(Spanned::into_inner),
        cluster,
        admin,
        dataplane: document
            .dataplane
            .map(Spanned::into_inner)
            .unwrap_or_default(),
        limits: document.limits.map(Spanned::into_inner).unwrap_or_default(),
        telemetry: document
            .telemetry
            .map(Spanned::into_inner)
            .unwrap_or_default(),
        policy: Policy {
            connections,
            secrets,
            radius,
            ppks,
            private_keys,
            former_authorities: Vec::new(),
            authorities,
            pools,
            interfaces,
            retransmit,
            gateways,
            users,
        },
        present_tables,
        warnings: problems,
        locations: TableLocations(places.collect()),
    })
}

/// The entries of a table that may be absent.
fn named<T>(table: Option<Named<T>>) -> Vec<(Spanned<String>, T)> {
    table.map_or_else(Vec::new, |table| table.0)
}

pub(super) struct Validator<'a> {
    pub(super) map: &'a SourceMap<'a>,
    pub(super) files: FileSource<'a>,
    /// The certificates of the PKCS #12 files that `[secrets]` opened.
    pub(super) bundles: BTreeMap<PathBuf, Vec<Vec<u8>>>,
    /// The files that may hold secrets.
    pub(super) private_files: Vec<PathBuf>,
    /// Whether a private key was refused. Its certificate is then not blamed for lacking it.
    pub(super) has_unusable_key: bool,
    /// The data plane of the member whose file it is.
    pub(super) plane: Option<DataplaneTable>,
    /// Whether there are other members, which may use other data planes.
    pub(super) clustered: bool,
    /// Whether it is a member's own file, which must be complete.
    pub(super) is_of_member: bool,
    /// Whether it has `[pools]`. Otherwise the pools in force stay.
    pub(super) has_pools: bool,
    problems: Vec<Problem>,
    /// Table names and their byte offsets.
    names: Vec<(TableRef, usize)>,
}

impl Validator<'_> {
    pub(super) fn error(&mut self, span: Range<usize>, message: impl Into<String>) {
        self.problem(span, Severity::Error, message);
    }

    pub(super) fn problem(
        &mut self,
        span: Range<usize>,
        severity: Severity,
        message: impl Into<String>,
    ) {
        let problem = self.map.place(span.start).problem(severity, message);
        self.problems.push(problem);
    }

    /// The line on which something begins.
    pub(super) fn line_of(&self, span: Range<usize>) -> usize {
        self.map.place(span.start).line
    }

    /// Validates retransmission settings. Every timeout must be under a day.
    fn retransmit(
        &mut self,
        given: Option<Spanned<document::RetransmitTable>>,
    ) -> RetransmitPolicy {
        const LONGEST: f64 = 86_400.0;
        let default = RetransmitPolicy::default();
        let Some(given) = given else {
            return default;
        };
        let span = given.span();
        let given = given.into_inner();
        let timeout = given.timeout.map_or(default.timeout, |t| t.0);
        let base = given
            .base
            .unwrap_or(f64::from(default.growth_percent) / 100.0);
        let tries = given.tries.unwrap_or(default.tries);
        let longest = timeout.as_secs_f64() * base.powf(f64::from(tries));
        if timeout.is_zero() || !(1.0..=10.0).contains(&base) || tries > 100 || longest >= LONGEST {
            let what = "invalid timing, expected a timeout above zero, a base from 1 to 10, up to \
                        100 tries, and no wait of a day or more";
            self.error(span, what);
            return default;
        }
        #[expect(
            clippy::cast_possible_truncation,
            clippy::cast_sign_loss,
            reason = "between 100 and 1000"
        )]
        let growth_percent = (base * 100.0).round() as u32;
        RetransmitPolicy {
            timeout,
            growth_percent,
            tries,
        }
    }

    pub(super) fn name(&mut self, name: &Spanned<String>, what: &'static str) {
        let n = name.get_ref();
        self.names.push(((what, n.clone()), name.span().start));
        if n.is_empty() || n.chars().count() > MAX_NAME || n.chars().any(char::is_control) {
            let message = format!(
                "{n:?} is not a valid name for a {what}, expected 1 to {MAX_NAME} printable characters"
            );
            self.error(name.span(), message);
        }
    }

    /// Whether a table of this kind was refused, given the names of those that were not. What
    /// follows from its absence is then not reported.
    pub(super) fn has_refused<'n>(
        &self,
        what: &str,
        good: impl Iterator<Item = &'n String>,
    ) -> bool {
        let good: Vec<&String> = good.collect();
        let mut tables = self.names.iter();
        tables.any(|((w, name), _)| *w == what && !good.contains(&name))
    }

    /// Whether a table of this kind and name has been read.
    pub(super) fn has_table(&self, what: &str, name: &str) -> bool {
        self.names.iter().any(|((w, n), _)| *w == what && n == name)
    }

    /// A number that must be in a range.
    pub(super) fn within<T: Copy + PartialOrd + std::fmt::Display>(
        &mut self,
        given: Option<Spanned<T>>,
        name: &str,
        range: RangeInclusive<T>,
        default: T,
    ) -> T {
        let Some(given) = given else {
            return default;
        };
        if !range.contains(given.get_ref()) {
            let (low, high) = (range.start(), range.end());
            let what = format!("{name} is out of range, expected {low} to {high}");
            self.error(given.span(), what);
        }
        given.into_inner()
    }

    /// Proposals, each text of which may stand for several.
    pub(super) fn proposals<P>(
        &mut self,
        given: Option<Spanned<Vec<Text<Proposals<P>>>>>,
        default: impl FnOnce() -> Vec<P>,
    ) -> Vec<P> {
        let lists = self.list(given, || vec![Proposals(default())], "proposal");
        lists.into_iter().flat_map(|list| list.0).collect()
    }

    /// A list that has a default, but must not be empty.
    pub(super) fn list<T>(
        &mut self,
        given: Option<Spanned<Vec<Text<T>>>>,
        default: impl FnOnce() -> Vec<T>,
        what: &str,
    ) -> Vec<T> {
        let Some(list) = given else {
            return default();
        };
        if list.get_ref().is_empty() {
            self.error(
                list.span(),
                format!("the list is empty, expected at least one {what}"),
            );
        }
        list.into_inner().into_iter().map(|t| t.0).collect()
    }
}
