//! Command execution. Each command is fully validated before it changes anything.

use crate::{
    command::{Command, Counters, Entry, Outcome, Refusal},
    endings::SaKey,
    format_version::FormatVersion,
    lease::{AddressClaim, DeviceId, LeaseRequest},
    limits::{MAX_CHILDREN, MAX_SAS, MAX_VIPS},
    reservation::Reservation,
    sessions::EndCause,
    state::State,
};
use evergate_ike::{
    record::{AnyPhase, FollowUp, HalfOpenStep, Phase, Record},
    sa::Displaced,
};
use evergate_model::{GatewayId, SaId};
use std::{borrow::Cow, collections::BTreeMap, sync::Arc};

/// The records of one [`Command::PutSas`]: the last one of each SA.
pub(crate) type RecordBatch<'a> = BTreeMap<SaId, &'a Arc<Record>>;

/// One of our SPIs in a record.
#[derive(Clone, Copy)]
pub(crate) struct SpiUse {
    pub(crate) spi: u32,
    /// For a Child SA: whether it has extended sequence numbers. `None` for an offer.
    pub(crate) esn: Option<bool>,
}

/// Our SPIs in a record: those of its Child SAs and of pending offers.
pub(crate) fn spis_of(record: &Record) -> impl Iterator<Item = SpiUse> {
    let children = record.children().iter().map(|c| SpiUse {
        spi: c.spi_in,
        esn: Some(c.suite.esn),
    });
    let asked_for = match &record.phase {
        Phase::Established(e) => &e.follow_ups[..],
        _ => &[],
    };
    let asked_for = asked_for.iter().filter_map(FollowUp::child_spi);
    let offered = record.offered_children().chain(asked_for);
    children.chain(offered.map(|spi| SpiUse { spi, esn: None }))
}

impl State {
    /// Applies an entry without a term. Returns one outcome per command, in order.
    pub fn apply(&mut self, entry: &Entry) -> Vec<Outcome> {
        self.apply_in_term(entry, None)
    }

    /// Applies an entry that was logged in the given Raft term.
    pub fn apply_in_term(&mut self, entry: &Entry, term: Option<u64>) -> Vec<Outcome> {
        self.body.tickets.expire(self.body.clock, entry.at);
        self.body.logins.expire(self.body.clock, entry.at);
        self.body.clock = self.body.clock.max(entry.at);
        self.body.leases.expire(self.body.clock);
        self.body.revisions.expire(self.body.clock);
        self.watching_access(None, Self::expire_users);
        entry
            .commands
            .iter()
            .map(|command| {
                self.topics.note(command);
                let before = cfg!(debug_assertions).then(|| self.table_sizes());
                let user = match command {
                    Command::SetUser { name, .. }
                    | Command::SuspendUser(name)
                    | Command::LiftBar(name)
                    | Command::ChangePeople(name, _) => Some(name),
                    _ => None,
                };
                let result = self.watching_access(user, |s| s.execute_in_term(command, term));
                debug_assert!(
                    result.is_ok() || before == Some(self.table_sizes()),
                    "a refused command has changed the state"
                );
                self.assert_tables_agree();
                result.unwrap_or_else(Outcome::Refused)
            })
            .collect()
    }

    fn execute_in_term(
        &mut self,
        command: &Command,
        term: Option<u64>,
    ) -> Result<Outcome, Refusal> {
        let Command::AssignInTerm {
            term: given,
            gateway,
            member,
            incarnation,
            expected_epoch,
        } = command
        else {
            return self.execute(command);
        };
        if term != Some(*given) {
            return Err(Refusal::StaleTerm { given: *given });
        }
        self.assign(*gateway, member, *incarnation, *expected_epoch, true)
    }

    fn execute(&mut self, command: &Command) -> Result<Outcome, Refusal> {
        match command {
            Command::AssignGateway {
                gateway,
                member,
                incarnation,
                expected_epoch,
            } => self.assign(*gateway, member, *incarnation, *expected_epoch, false),
            // Valid only in its own term.
            Command::AssignInTerm { term, .. } => Err(Refusal::StaleTerm { given: *term }),
            Command::ReleaseGateway { gateway, epoch } => self.release(*gateway, *epoch),
            Command::NoteFormerOwner(tenure, time) => Ok(self.note_former_owner(tenure, *time)),
            Command::Evacuate { gateways, to } => Ok(self.evacuate(gateways, to)),
            Command::PutSas { epoch, records } => self.put_sas(*epoch, records),
            Command::MoveSas(movement) => self.move_sas(movement),
            Command::Counters { .. }
            | Command::ReportReplayEdges { .. }
            | Command::ReportUsage { .. }
            | Command::ReportIkeUsage { .. }
            | Command::ExtendReservations { .. } => self.record_traffic(command),
            Command::RemoveSas {
                gateway,
                epoch,
                sas,
            } => self.remove_sas(*gateway, *epoch, sas),
            Command::LeaseAddresses { .. } => self.lease(command),
            Command::SetPolicy { .. } | Command::TryPolicy { .. } | Command::ChangePolicy(_) => {
                self.new_policy(command)
            }
            Command::ConfirmPolicy(version) => self.confirm_policy(*version),
            Command::RevertPolicy(version) => self.revert_policy(*version),
            Command::UpdateSessions { .. }
            | Command::AuthorizeSessions(_)
            | Command::AcceptLogin(_)
            | Command::UpdateDhcpLease { .. }
            | Command::AnnounceNas { .. } => self.change_sessions(command),
            Command::Terminate(sas) => Ok(self.terminate(sas)),
            Command::ReportEvents(events) => Ok(self.record_events(events)),
            Command::SetAlerts(alerts) => self.set_alerts(alerts),
            Command::Audit(entry) => Ok(self.body.audit.write(entry)),
            Command::AddApiToken { name, token } => self.add_api_token(name, token),
            Command::RevokeApiToken(name) => self.revoke_api_token(name),
            Command::NoteMaker(token, maker) => self.note_maker(token, maker),
            Command::ChangeConsole(change) => self.change_console(change),
            Command::RevokeApiCertificates(tags) => Ok(self.revoke_api_certificates(tags)),
            Command::NoteStatuses(statuses) => Ok(self.note_statuses(statuses)),
            Command::NoteSites(all) => Ok(self.note_sites(all)),
            Command::NoteCrl(record) => Ok(self.note_crl(record)),
            Command::SetUser { .. }
            | Command::SuspendUser(_)
            | Command::LiftBar(_)
            | Command::ChangePeople(..)
            | Command::ChangeRecords(_)
            | Command::ResetAccounts
            | Command::SetSignInEndpoints(_) => self.change_users(command),
            Command::AttemptLogin { attempt, failed } => self.attempt_login(attempt, *failed),
            Command::RefundLogin { attempt, count } => Ok(self.refund_login(attempt, *count)),
            Command::AdvanceHalfOpen { epoch, step } => self.advance_half_open(*epoch, step),
            Command::ForgetLoginFailures(of) => Ok(self.forget_login_failures(of)),
            Command::AdvanceOrder(attempt, step) => self.advance_order(attempt, step),
            Command::ChangePki(revision, change) => self.change_pki(*revision, change),
            Command::NoteBackup(calendar) => Ok(self.note_backup(*calendar)),
            Command::RecordBackup(backup) => Ok(self.record_backup(backup)),
            Command::BeginKeyRotation => self.begin_key_rotation(),
            Command::DeclareCompromise(compromise) => Ok(self.declare_compromise(compromise)),
            Command::RotateSecret {
                purpose,
                expected,
                secret,
            } => Ok(self.rotate_secret(*purpose, *expected, secret)),
            Command::RenewCertificate(name) => self.renew_certificate(name),
            Command::RegisterMember { .. }
            | Command::RemoveMember { .. }
            | Command::DescribePlane { .. }
            | Command::AnnounceFormatVersion { .. }
            | Command::RaiseFormatVersion(_)
            | Command::AnnounceKeys { .. }
            | Command::ReportLoad { .. }
            | Command::ReportSilentServers { .. }
            | Command::ReportAddresses { .. }
            | Command::DeclareLeaseTerms { .. }
            | Command::SetDraining { .. }
            | Command::Invite { .. }
            | Command::ClaimToken { .. }
            | Command::ClaimTokenWithKey(_)
            | Command::DistrustAuthority(_)
            | Command::Admit { .. }
            | Command::Enrol { .. }
            | Command::EndEnrolment { .. }
            | Command::Dismiss { .. }
            | Command::PlaceMember { .. } => self.change_members(command),
        }
    }

    /// Applies the commands on what RADIUS and DHCP servers keep for peers.
    fn change_sessions(&mut self, command: &Command) -> Result<Outcome, Refusal> {
        match command {
            Command::UpdateSessions {
                gateway,
                epoch,
                updates,
            } => self.update_sessions(*gateway, *epoch, updates),
            Command::AuthorizeSessions(change) => self.authorize_sessions(change),
            Command::AcceptLogin(login) => Ok(self.accept_login(login)),
            Command::UpdateDhcpLease { identity, lease } => {
                Ok(self.update_dhcp_lease(identity, lease))
            }
            Command::AnnounceNas { group, nas } => Ok(self.announce_nas(group, *nas)),
            _ => Ok(Outcome::Applied),
        }
    }

    /// Applies the commands on users and their accounts.
    fn change_users(&mut self, command: &Command) -> Result<Outcome, Refusal> {
        match command {
            Command::SetUser {
                name,
                expected,
                user,
            } => self.set_user(name, expected.as_deref(), user.as_deref()),
            Command::SuspendUser(name) => self.suspend_user(name),
            Command::LiftBar(name) => Ok(self.lift_bar(name)),
            Command::ChangePeople(user, change) => self.change_people(user, change),
            Command::ResetAccounts => Ok(self.reset_accounts()),
            Command::ChangeRecords(change) => self.change_records(change),
            Command::SetSignInEndpoints(all) => Ok(self.set_sign_in_endpoints(all)),
            // The remaining commands do not concern users.
            _ => Ok(Outcome::Applied),
        }
    }

    /// Applies the commands that traffic causes.
    fn record_traffic(&mut self, command: &Command) -> Result<Outcome, Refusal> {
        match command {
            Command::Counters {
                gateway,
                epoch,
                counters,
            } => self.count(*gateway, *epoch, counters),
            Command::ReportReplayEdges {
                gateway,
                epoch,
                edges,
            } => self.record_replay_edges(*gateway, *epoch, edges),
            Command::ReportUsage {
                gateway,
                epoch,
                usage,
            } => self.record_usage(*gateway, *epoch, usage),
            Command::ReportIkeUsage {
                gateway,
                epoch,
                usage,
            } => self.record_ike_usage(*gateway, *epoch, usage),
            Command::ExtendReservations {
                gateway,
                epoch,
                children,
            } => self.extend(*gateway, *epoch, children),
            // The remaining commands do not concern traffic.
            _ => Ok(Outcome::Applied),
        }
    }

    /// Applies membership commands.
    fn change_members(&mut self, command: &Command) -> Result<Outcome, Refusal> {
        match command {
            Command::RegisterMember {
                member,
                incarnation,
            } => self.register(member, *incarnation),
            Command::RemoveMember {
                member,
                incarnation,
            } => self.remove_member(member, *incarnation),
            Command::DescribePlane {
                member,
                incarnation,
                capabilities,
            } => self.describe(member, *incarnation, *capabilities),
            Command::AnnounceFormatVersion {
                member,
                incarnation,
                version,
            } => self.announce_format_version(member, *incarnation, *version),
            Command::RaiseFormatVersion(version) => self.raise_format_version(*version),
            Command::AnnounceKeys {
                member,
                incarnation,
                keys,
            } => self.announce_keys(member, *incarnation, keys),
            Command::ReportLoad {
                member,
                incarnation,
                load,
            } => self.record_load(member, *incarnation, *load),
            Command::ReportSilentServers {
                member,
                incarnation,
                servers,
            } => self.record_silent_servers(member, *incarnation, servers),
            Command::ReportAddresses {
                member,
                incarnation,
                addresses,
                ports,
            } => self.record_addresses(member, *incarnation, addresses, ports),
            Command::DeclareLeaseTerms {
                member,
                incarnation,
                terms,
            } => self.declare_lease_terms(member, *incarnation, *terms),
            Command::SetDraining { member, draining } => self.set_draining(member, *draining),
            Command::Invite { member, enrolment } => self.invite(member, enrolment),
            // Its proposer had not applied the format in which tokens are bound.
            Command::ClaimToken { member, .. } if self.bound_key(member).is_some() => {
                Err(Refusal::TokenOfOtherKey)
            }
            Command::ClaimToken {
                member,
                address,
                digest,
            } => self.claim_token(member, address, digest),
            Command::ClaimTokenWithKey(claim) => self.claim_token_with_key(claim),
            Command::DistrustAuthority(key) => Ok(self.distrust_authority(*key)),
            Command::Admit {
                member,
                digest,
                node,
            } => self.admit(member, digest, *node),
            Command::Enrol { member, enrolment } => self.enrol(member, enrolment),
            Command::EndEnrolment { member, node } => self.end_enrolment(member, *node),
            Command::Dismiss { member, node } => Ok(self.dismiss(member, *node)),
            Command::PlaceMember {
                member,
                incarnation,
                placement,
            } => self.set_placement(member, *incarnation, placement),
            // The remaining commands do not concern membership.
            _ => Ok(Outcome::Applied),
        }
    }

    /// Applies [`Command::LeaseAddresses`].
    fn lease(&mut self, command: &Command) -> Result<Outcome, Refusal> {
        let Command::LeaseAddresses {
            epoch,
            sa,
            gateway,
            identity,
            pools,
            v4,
            v6,
            takes_over,
            terms,
        } = command
        else {
            return self.execute(command);
        };
        self.check_epoch(*gateway, *epoch)?;
        self.check_gateway(*gateway, *sa)?;
        let policy = Arc::clone(self.policy());
        let record = self.sa(*sa).cloned();
        let named = terms.granted.iter().chain(&terms.fixed);
        let named: Vec<_> = named.chain(v4).chain(v6).copied().collect();
        let same_device = self.tunnels_of_device(record.as_deref(), identity, terms, &named);
        let or_former = |wanted| self.address_before_redirect(*sa, &same_device, wanted);
        let request = LeaseRequest {
            sa: *sa,
            identity,
            pools: pools.iter().filter_map(|name| policy.pool(name)).collect(),
            names: pools,
            v4: v4.map(or_former),
            v6: v6.map(or_former),
            takes_over: *takes_over,
            terms,
            resumes: record.as_deref().and_then(Record::resumes),
            same_device,
            beyond_reach: self.tunnels_beyond_reach(
                (*gateway, record.as_deref()),
                identity,
                &named,
            ),
        };
        let suspects = self.suspects(&request);
        let rivals = self
            .body
            .leases
            .contest(&request, suspects, self.body.clock);
        if !rivals.is_empty() {
            return Ok(Outcome::Contested(rivals));
        }
        let needs = self.body.leases.needs_dhcp(&request);
        if let Some(outcome) = needs.filter(|_| !terms.has_tried_dhcp) {
            return Ok(outcome);
        }
        let leased = self.body.leases.lease(&request, self.body.clock);
        leased.map(Outcome::Leased)
    }

    fn put_sas(&mut self, epoch: u32, records: &[Arc<Record>]) -> Result<Outcome, Refusal> {
        let Some(first) = records.first() else {
            return Ok(Outcome::Applied);
        };
        let gateway = first.gateway;
        self.check_epoch(gateway, epoch)?;
        let records = self.as_stored(records);
        let batch = self.check_records(gateway, &records)?;
        let spis = self.check_spis(&batch)?;
        let claims: Vec<AddressClaim<'_>> = batch.values().flat_map(|r| claims_of(r)).collect();
        self.body
            .leases
            .check(&claims, &batch.keys().copied().collect())?;
        let resumed = self.check_tickets(&batch)?;
        let mut displaced = self.check_unique(&batch)?;
        displaced.extend(resumed.into_iter().map(|sa| (sa, Displaced::Forgotten)));
        let inherited = self.inherited_endings(&batch);

        self.move_spis(gateway, epoch, &batch, &spis);
        // Claim before releasing, so that an address moving between records is never free.
        for claim in &claims {
            self.body.leases.hold(claim);
        }
        let mut addresses = Vec::new();
        for (&id, &record) in &batch {
            addresses.extend(self.addresses_changed_by(record));
            self.note_login(record);
            self.track_tickets(record);
            self.track_login(record);
            self.track_session(record, &batch);
            let before = self.body.sas.insert(id, Arc::clone(record));
            self.changes.note(id);
            self.index.replace(before.as_deref(), record);
            let dropped = before
                .iter()
                .flat_map(|b| b.peer_vips())
                .filter(|a| !record.peer_vips().contains(a));
            for address in dropped {
                self.body.leases.release(id, *address);
            }
            if matches!(record.phase, Phase::Closed(_)) {
                self.body.endings.remove(&SaKey::Ike(id));
                self.body.leases.release_all(id);
            }
        }
        for record in batch.values() {
            self.assert_stored(record, epoch);
            self.transfer_usage(record);
        }
        self.note_holders(&addresses);
        for (sa, deadline) in inherited {
            self.end(sa, deadline);
        }
        Ok(self.displace(displaced))
    }

    /// The records without what the format lacks. The proposer applies its own copy of a command,
    /// and must end up with the state that the others decode.
    fn as_stored<'a>(&self, records: &'a [Arc<Record>]) -> Cow<'a, [Arc<Record>]> {
        if self.format_version() >= FormatVersion::THIRD {
            return Cow::Borrowed(records);
        }
        let stored = |record: &Arc<Record>| {
            let reduced = record.in_second_format();
            reduced.map_or_else(|| Arc::clone(record), Arc::new)
        };
        records.iter().map(stored).collect()
    }

    fn advance_half_open(&mut self, epoch: u32, step: &HalfOpenStep) -> Result<Outcome, Refusal> {
        self.check_epoch(step.gateway, epoch)?;
        self.check_gateway(step.gateway, step.sa)?;
        let before = self.sa(step.sa);
        let after = before.and_then(|before| step.apply(before));
        let after = after.ok_or(Refusal::StaleRevision {
            sa: step.sa,
            given: step.revision,
            current: before.map_or(0, |before| before.revision),
        })?;
        self.put_sas(epoch, &[Arc::new(after)])
    }

    /// Checks gateways, revisions and limits. Returns the last record of each SA.
    fn check_records<'a>(
        &self,
        gateway: GatewayId,
        records: &'a [Arc<Record>],
    ) -> Result<RecordBatch<'a>, Refusal> {
        let mut batch = RecordBatch::new();
        for record in records {
            let sa = record.id;
            if record.gateway != gateway {
                return Err(Refusal::WrongGateway { sa, given: gateway });
            }
            self.check_gateway(gateway, sa)?;
            let current = batch
                .get(&sa)
                .copied()
                .or_else(|| self.sa(sa))
                .map_or(0, |r| r.revision);
            if current.checked_add(1) != Some(record.revision) {
                return Err(Refusal::StaleRevision {
                    sa,
                    given: record.revision,
                    current,
                });
            }
            if record.children().len() > MAX_CHILDREN {
                return Err(Refusal::Limit("Child SAs of an IKE SA"));
            }
            if record.peer_vips().len() > MAX_VIPS {
                return Err(Refusal::Limit("virtual addresses of a peer"));
            }
            batch.insert(sa, record);
        }
        let new = batch.keys().filter(|id| self.sa(**id).is_none()).count();
        if new > 0 && self.body.sas.len() + new > MAX_SAS {
            return Err(Refusal::Limit("IKE SAs"));
        }
        Ok(batch)
    }

    /// Refuses an SA that belongs to another gateway.
    fn check_gateway(&self, given: GatewayId, sa: SaId) -> Result<(), Refusal> {
        match self.sa(sa) {
            Some(record) if record.gateway != given => Err(Refusal::WrongGateway { sa, given }),
            _ => Ok(()),
        }
    }

    /// The SPIs that the records of a batch will have: each in one record only, and in none outside
    /// the batch.
    fn check_spis(
        &self,
        batch: &RecordBatch<'_>,
    ) -> Result<BTreeMap<u32, (SaId, SpiUse)>, Refusal> {
        let mut claimed: BTreeMap<u32, (SaId, SpiUse)> = BTreeMap::new();
        for (&id, record) in batch {
            for used in spis_of(record) {
                let elsewhere = self
                    .spi_owner(used.spi)
                    .is_some_and(|owner| !batch.contains_key(&owner));
                // A Child SA's reservation carries over, so its ESN setting must not change.
                let unlike = self
                    .body
                    .reservations
                    .get(&used.spi)
                    .is_some_and(|r| used.esn.is_some_and(|e| e != r.esn()));
                let twice = match claimed.get(&used.spi) {
                    Some((other, before)) => {
                        *other != id || (before.esn.is_some() && used.esn.is_some())
                    }
                    None => false,
                };
                if elsewhere || unlike || twice {
                    return Err(Refusal::SpiInUse(used.spi));
                }
                let entry = claimed.entry(used.spi).or_insert((id, used));
                entry.1.esn = entry.1.esn.or(used.esn);
            }
        }
        Ok(claimed)
    }

    /// Updates SPIs and reservations for a batch as a whole, because an IKE rekey moves Child SAs
    /// between records and their reservations must survive.
    fn move_spis(
        &mut self,
        gateway: GatewayId,
        epoch: u32,
        batch: &RecordBatch<'_>,
        spis: &BTreeMap<u32, (SaId, SpiUse)>,
    ) {
        let before: Vec<u32> = batch
            .keys()
            .filter_map(|id| self.body.sas.get(id))
            .flat_map(|r| spis_of(r))
            .map(|u| u.spi)
            .collect();
        for spi in before {
            self.spis.remove(&spi);
            if spis.get(&spi).is_none_or(|(_, used)| used.esn.is_none()) {
                self.body.reservations.remove(&spi);
                self.body.replay_edges.remove(&spi);
                self.body.usage.remove(&spi);
                self.body.endings.remove(&SaKey::Child(spi));
            }
        }
        for (&spi, &(id, used)) in spis {
            self.spis.insert(spi, id);
            if let Some(esn) = used.esn {
                self.body
                    .reservations
                    .get_or_insert_with(spi, || Reservation::new(gateway, epoch, esn));
            }
        }
    }

    fn count(
        &mut self,
        gateway: GatewayId,
        epoch: u32,
        counters: &[Counters],
    ) -> Result<Outcome, Refusal> {
        self.check_epoch(gateway, epoch)?;
        for counted in counters {
            if let Some(record) = self
                .body
                .sas
                .get_mut(&counted.sa)
                .filter(|r| r.gateway == gateway)
            {
                raise(record, counted);
            }
        }
        Ok(Outcome::Applied)
    }

    fn remove_sas(
        &mut self,
        gateway: GatewayId,
        epoch: u32,
        sas: &[SaId],
    ) -> Result<Outcome, Refusal> {
        self.check_epoch(gateway, epoch)?;
        for &sa in sas {
            self.check_gateway(gateway, sa)?;
        }
        for &sa in sas {
            self.body.leases.release_all(sa);
            let Some(record) = self.body.sas.remove(&sa) else {
                continue;
            };
            self.changes.note(sa);
            self.index.remove(&record);
            self.note_holders(record.peer_vips());
            let now = self.clock();
            self.body.sessions.end(&record, EndCause::NasRequest, now);
            self.body.endings.remove(&SaKey::Ike(sa));
            self.body.ike_usage.remove(&sa);
            self.body.moves.latest.remove(&sa);
            for used in spis_of(&record) {
                self.spis.remove(&used.spi);
                self.body.reservations.remove(&used.spi);
                self.body.replay_edges.remove(&used.spi);
                self.body.usage.remove(&used.spi);
                self.body.endings.remove(&SaKey::Child(used.spi));
            }
        }
        Ok(Outcome::Applied)
    }

    fn extend(
        &mut self,
        gateway: GatewayId,
        epoch: u32,
        children: &[(u32, u64)],
    ) -> Result<Outcome, Refusal> {
        self.check_epoch(gateway, epoch)?;
        let mut added = Vec::new();
        for &(spi, count) in children {
            if let Some(r) = self
                .body
                .reservations
                .get_mut(&spi)
                .filter(|r| r.gateway() == gateway)
            {
                debug_assert_eq!(r.epoch(), epoch, "the reservation is of another epoch");
                added.push((spi, r.grow(count)));
            }
        }
        Ok(Outcome::Reserved(added))
    }

    pub(crate) fn record_replay_edges(
        &mut self,
        gateway: GatewayId,
        epoch: u32,
        edges: &[(u32, u64)],
    ) -> Result<Outcome, Refusal> {
        self.check_epoch(gateway, epoch)?;
        for &(spi, edge) in edges {
            let reservation = self.body.reservations.get(&spi);
            if reservation.is_some_and(|r| r.gateway() == gateway) {
                let known = self.body.replay_edges.get_or_insert_with(spi, || 0);
                *known = edge.max(*known);
            }
        }
        Ok(Outcome::Applied)
    }
}

/// The addresses held by a record.
fn claims_of(record: &Record) -> impl Iterator<Item = AddressClaim<'_>> {
    let established = record.phase.established().into_iter();
    established.flat_map(move |e| {
        e.peer_vips.iter().map(move |&address| AddressClaim {
            sa: record.id,
            identity: &e.remote_id,
            device: DeviceId::of(e.login.as_ref().map(|login| &login.device)),
            address,
        })
    })
}

/// Advances Message IDs after exchanges that changed no state, as far as the record allows.
fn raise(record: &mut Arc<Record>, counted: &Counters) {
    if matches!(record.phase, Phase::Closed(_)) {
        return;
    }
    if counted.inbound_next > record.inbound.next {
        Arc::make_mut(record).inbound.skip_to(counted.inbound_next);
    }
    // A request that changes state is completed only by a new record.
    if counted.outbound_next > record.outbound.accounted() {
        let outbound = &mut Arc::make_mut(record).outbound;
        outbound.skip_to(counted.outbound_next);
    }
}
