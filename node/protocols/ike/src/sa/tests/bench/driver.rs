//! The driver of one end: steps its SAs and carries out their effects.

use super::*;

impl End {
    pub(super) fn with_env<R>(&mut self, now: UnixMillis, f: impl FnOnce(&mut Env<'_>) -> R) -> R {
        let mut env = Env {
            now,
            ivs: &self.ivs,
            qcd_secret: self.qcd_secret.as_ref(),
            policy: &self.policy,
            rng: &mut self.rng,
            spis: &mut Spis,
            nat_port: 4500,
            addresses: &self.addresses,
            taken: &|address| self.taken.contains(&address),
            tickets: &self.tickets,
        };
        f(&mut env)
    }

    pub(super) fn answer_init(
        &mut self,
        bytes: &[u8],
        ends: Endpoints,
        now: UnixMillis,
    ) -> Vec<Vec<u8>> {
        let under_load = self.under_load;
        let cookies = CookieSecrets {
            current: Secret::new(vec![1; 32]),
            previous: Secret::new(vec![2; 32]),
        };
        match self.with_env(now, |env| {
            answer_init(
                bytes,
                ends,
                GatewayId(0),
                under_load,
                Duration::from_secs(30),
                &cookies,
                env,
            )
        }) {
            InitAnswer::Stateless { datagram, failure } => {
                self.refusals.extend(failure);
                vec![datagram]
            }
            InitAnswer::HalfOpen(record) => {
                let response = record.inbound.response(0).cloned().unwrap();
                self.committed.insert(record.id, (*record).clone());
                self.sas.insert(record.id, IkeSa::created(*record, now));
                response
            }
            InitAnswer::Silent(_) => vec![],
        }
    }

    /// The minimum that the peer must grant, if the packet is a CREATE_CHILD_SA request.
    pub(super) fn asks_for(&self, packet: &Packet) -> Option<Grants> {
        let pending = |sa: &IkeSa| {
            let pending = sa.record().outbound.pending.iter();
            let mut sent = pending.filter(|p| p.datagrams.contains(&packet.bytes));
            sent.find_map(|p| match &p.task {
                RequestKind::CreateChild(offer) if offer.key.is_some() => Some(Grants::All),
                RequestKind::CreateChild(_) => Some(Grants::Children),
                RequestKind::RekeyIke(_) => Some(Grants::Plain),
                _ => None,
            })
        };
        self.sas.values().find_map(pending)
    }

    /// The peer's existing IKE SA, if it must be kept instead of the one being established.
    pub(super) fn kept_instead(&self, new: &Record) -> Option<SaId> {
        let before = self.committed.get(&new.id).map(|r| &r.phase);
        let is_new = matches!(before, Some(Phase::HalfOpen(_))) && new.identities().is_some();
        let mut others = self.committed.values().filter(|_| self.keeps && is_new);
        let kept = others.find(|r| r.identities() == new.identities());
        kept.map(|r| r.id)
    }

    /// Runs a step with a policy that matches no offered proposal.
    pub(super) fn step_refusing(
        &mut self,
        id: SaId,
        input: Input<'_>,
        now: UnixMillis,
    ) -> Vec<Vec<u8>> {
        let policy = self.policy.clone();
        let connection = &mut self.policy.connections[0];
        connection.proposals = vec!["aes192ccm8-prfsha512-x448".parse().unwrap()].into();
        for child in &mut connection.children {
            child.esp_proposals = vec!["aes192ccm8".parse().unwrap()].into();
        }
        let out = self.step(id, input, now);
        self.policy = policy;
        out
    }

    /// One step, committed at once. Returns what is to be sent.
    pub(in crate::sa::tests) fn step(
        &mut self,
        id: SaId,
        input: Input<'_>,
        now: UnixMillis,
    ) -> Vec<Vec<u8>> {
        let Some(mut sa) = self.sas.remove(&id) else {
            return vec![];
        };
        let step = self.with_env(now, |env| sa.step(input, env));
        match step.change {
            RecordChange::None => {}
            RecordChange::Lazy(record) => {
                sa.adopt(*record);
                if self.lazy {
                    let record = sa.record();
                    let committed = self.committed.get_mut(&id).unwrap();
                    committed.inbound.skip_to(record.inbound.next);
                    committed.outbound.skip_to(record.outbound.accounted());
                    sa.outbound_committed(committed.outbound.accounted());
                    sa.share(&Arc::new(committed.clone()));
                }
            }
            RecordChange::Barrier(records) => {
                if let Some(kept) = self.kept_instead(&records[0]) {
                    self.sas.insert(id, sa);
                    return self.step(id, Input::NotUnique(kept), now);
                }
                let mut records = records.into_iter();
                let own = records.next().unwrap();
                assert_eq!(own.revision, sa.record().revision + 1);
                self.committed.insert(id, own.clone());
                sa.adopt(own);
                for record in records {
                    self.committed.insert(record.id, record.clone());
                    self.sas.insert(record.id, IkeSa::created(record, now));
                }
            }
        }
        self.sas.insert(id, sa);
        self.carry_out(id, step.effects, now)
    }

    /// Answers a question about a certificate, for a signature, or for a key exchange.
    pub(in crate::sa::tests) fn answer(
        &mut self,
        id: SaId,
        question: &Question,
        now: UnixMillis,
    ) -> Vec<Vec<u8>> {
        let input = match question {
            Question::Verify(question) => {
                let answer = question.run(&self.policy, now, None);
                Input::Verified(answer.map(Box::new))
            }
            Question::Revalidate(question) => {
                let crls: Vec<&Crl> = self.crl.iter().collect();
                let known = RevocationData {
                    crls: &crls,
                    ..RevocationData::default()
                };
                Input::Revalidated(
                    question
                        .prepare(&self.policy)
                        .and_then(|check| check.run(known, now)),
                )
            }
            Question::Sign { key, octets, .. } => {
                let signed = self.keys.get(key).map(|k| k.sign(octets).unwrap());
                Input::Signed(signed)
            }
            Question::Exists(other) => {
                let found = self.committed.get(other);
                let exists = found.is_some_and(|r| !matches!(r.phase, Phase::Closed(_)));
                Input::Exists(*other, exists)
            }
            Question::Replacement(by) => {
                Input::Replacement(self.committed.get(by).map(|r| Record::clone(r).into()))
            }
            Question::KeyExchange { group, theirs } => {
                Input::Exchanged(Some(group.answer(theirs, &mut self.rng)))
            }
            Question::Eap(question) => {
                let users = &self.tickets.users;
                let devices = &self.tickets.devices;
                let of_device = match &**question {
                    crate::eap::EapQuestion::Password(check) => devices
                        .get(&check.user)
                        .map(|(owner, hash)| check.run_for_device(hash, owner, users.get(owner))),
                    _ => None,
                };
                let answer =
                    of_device.unwrap_or_else(|| question.answer_among(|name| users.get(name)));
                Input::Eap(Box::new(answer))
            }
            Question::Place(_) => Input::Placed(self.places_at.clone()),
            Question::Locate { .. } => Input::Located(self.finds.clone()),
            Question::Recognize { .. } => Input::Recognized(None),
            Question::Addresses { .. } => return vec![],
        };
        self.step(id, input, now)
    }

    pub(super) fn carry_out(
        &mut self,
        id: SaId,
        effects: Vec<Effect>,
        now: UnixMillis,
    ) -> Vec<Vec<u8>> {
        let mut out = Vec::new();
        for effect in effects {
            match effect {
                Effect::Send { datagram, ends } => {
                    let before = self.paths.insert(datagram.clone(), ends);
                    if let Some(first) =
                        before.filter(|first| *first != ends && out.contains(&datagram))
                    {
                        self.first_copies.insert(datagram.clone(), first.remote);
                    }
                    out.push(datagram);
                }
                Effect::InstallChild { child, path, .. } => {
                    self.plane_paths.insert(child.spi_in, path);
                    self.plane.insert(child.spi_in, *child);
                }
                Effect::MoveChildren { spis_in, path } => {
                    for spi in spis_in {
                        self.plane_paths.insert(spi, path);
                    }
                }
                Effect::SendCommand { sa, command } => {
                    out.extend(self.step(sa, Input::Command(command), now));
                }
                Effect::SkipSequenceNumbers { delta } => self.skipped.push(delta),
                Effect::RaiseReplayEdge(edge) => self.raised.push(edge),
                Effect::FindPaths => self.ways_wanted += 1,
                Effect::RemoveChild { spi_in, grace } => {
                    self.plane.remove(&spi_in);
                    self.graces.insert(spi_in, grace);
                }
                Effect::Report(event) => self.events.push(event),
                Effect::Forget => {
                    self.sas.remove(&id);
                    self.committed.remove(&id);
                }
                Effect::Ask(question) if self.answers => {
                    out.extend(self.answer(id, &question, now))
                }
                Effect::Ask(question) => self.questions.push((id, question)),
                _ => {}
            }
        }
        out
    }

    pub(in crate::sa::tests) fn next_timeout(&self) -> Option<(UnixMillis, SaId)> {
        if self.dead {
            return None;
        }
        self.sas
            .iter()
            .filter_map(|(id, sa)| sa.next_timeout(&self.policy).map(|(at, _)| (at, *id)))
            .min()
    }
}
