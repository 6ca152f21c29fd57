//! A responder as pass-through authenticator (RFC 3748 §2.3): a RADIUS server runs the method.
//!
//! Only the methods that the server group lists pass, in either direction. We decline any other
//! method on the peer's behalf, and remove it from the peer's Nak.

use super::{
    latin1, question,
    responder::{LoginExchange, Next, Wait},
};
use crate::{
    eap::{EapAnswer, EapQuestion, GuessCost, LoginFailure, RelayAnswer, RelayRequest},
    identity::Identity,
    policy::{
        EapServer, RadiusGroup, is_login_name, is_same_name, name_from_bytes, user_identity,
        without_domain,
    },
    record::{Evidence, Login, LoginStage, Relayed},
    sa::{auth::AuthInput, context::StepContext},
};
use evergate_eap::{EapError, EapType, MSK_LEN, Packet, Server, mschapv2};
use evergate_model::Secret;

evergate_catalog::limits! {
    /// Responses of a tunnelled EAP method that count as one guess. We cannot see passwords in such
    /// a method, and a server may allow retries. PEAP takes about nine responses.
    const RESPONSES_PER_ATTEMPT: u8 = 12;
}

/// Number of a peer's proposed methods that an error names.
const MAX_NAMED_METHODS: usize = 8;

/// The MSK of the keys in an Access-Accept. The keys of MSCHAPv2 fill only half of an MSK, and
/// peers pad it with zeros.
fn padded(keys: &Secret) -> Secret {
    let mut msk = vec![0; keys.len().max(MSK_LEN)];
    msk[..keys.len()].copy_from_slice(keys.expose());
    Secret::new(msk)
}

impl Relayed {
    /// Converts a peer's response into the packet for the server, and returns its cost. The
    /// response must have the request's type or be a Nak (RFC 3748 §4.1), or else the server might
    /// read it as another method than we do.
    fn pass(
        &mut self,
        response: Packet<'_>,
        group: &RadiusGroup,
    ) -> Result<(Vec<u8>, GuessCost), LoginFailure> {
        let listed = &group.methods;
        let (id, kind, data) = match response {
            Packet::Response(id, kind, data) if (id, kind) == self.request => (id, kind, data),
            Packet::Response(id, EapType::NAK, data)
                if id == self.request.0 && self.method.is_none() =>
            {
                return Ok((listed_nak(id, data, listed)?, GuessCost::default()));
            }
            _ => return Err(EapError::OutOfOrder("the packet does not answer our request").into()),
        };
        let named = match kind {
            EapType::IDENTITY => Some((data, data.to_vec())),
            EapType::MSCHAPV2 => mschapv2::named_response(data)?,
            _ => None,
        };
        if let Some((name, _)) = &named {
            let may_shorten = kind.is_method() && group.returns_inner_name;
            self.check_name(&name_from_bytes(name), may_shorten)?;
        }
        let data = named.as_ref().map_or(data, |(_, data)| data);
        let cost = self.cost(kind, data);
        if kind.is_method() {
            (self.method, self.responses) = (Some(kind), self.responses.saturating_add(1));
        }
        Ok((Packet::Response(id, kind, data).to_bytes(), cost))
    }

    /// An Access-Accept need not name the user, so no packet may name another user. A server that
    /// returns the name that it has verified may be given the name without its domain or realm.
    fn check_name(&mut self, given: &str, may_shorten: bool) -> Result<(), LoginFailure> {
        if is_same_name(given, &self.name) {
            return Ok(());
        }
        let short = without_domain(&self.name);
        let short = short.split_once('@').map_or(short, |(user, _)| user);
        self.is_shortened = may_shorten && is_same_name(given, short);
        self.is_shortened.ok_or(LoginFailure::OtherName)
    }

    /// The claimed name as the peer has encoded it.
    fn encoded_name(&self) -> Vec<u8> {
        match self.is_latin1 {
            true => latin1(&self.name),
            false => self.name.clone().into_bytes(),
        }
    }

    /// The cost of the next response. EAP-TLS has no password to guess.
    fn cost(&self, kind: EapType, data: &[u8]) -> GuessCost {
        match kind {
            EapType::MSCHAPV2 if !mschapv2::is_acknowledgement(data) => GuessCost {
                is_attempt: true,
                refund: 1,
                hides_name: false,
            },
            _ if kind.is_method() && kind.has_inner_name() => GuessCost {
                is_attempt: self.responses.is_multiple_of(RESPONSES_PER_ATTEMPT),
                refund: 1 + self.responses / RESPONSES_PER_ATTEMPT,
                hides_name: true,
            },
            _ => GuessCost::default(),
        }
    }

    /// Whether the peer may see a request of this type.
    fn lets_through(&self, kind: EapType, listed: &[EapType]) -> bool {
        matches!(kind, EapType::IDENTITY | EapType::NOTIFICATION)
            || (listed.contains(&kind) && self.method.is_none_or(|method| method == kind))
    }
}

/// A Nak for those of the wanted methods that are listed.
fn listed_nak(id: u8, wanted: &[u8], listed: &[EapType]) -> Result<Vec<u8>, LoginFailure> {
    let mut kept: Vec<u8> = listed.iter().map(|kind| kind.0).collect();
    kept.retain(|kind| wanted.contains(kind));
    kept.sort_by_key(|kind| wanted.iter().position(|other| other == kind));
    if kept.is_empty() {
        let named = wanted.iter().copied().take(MAX_NAMED_METHODS);
        return Err(LoginFailure::NotRelayed(named.collect()));
    }
    Ok(Packet::Response(id, EapType::NAK, &kept).to_bytes())
}

impl<'e> StepContext<'_, 'e> {
    /// Sends the peer's claimed identity to the server group.
    pub(super) fn begin_relay(
        &self,
        exchange: &mut LoginExchange,
        server: &Server,
        group: &str,
        (name, is_latin1): (String, bool),
    ) -> Next {
        let relayed = Relayed {
            group: group.to_owned(),
            name,
            is_latin1,
            is_shortened: false,
            state: Vec::new(),
            request: (server.id(), EapType::IDENTITY),
            method: None,
            responses: 0,
        };
        let name = relayed.encoded_name();
        let identity = Packet::Response(server.id(), EapType::IDENTITY, &name).to_bytes();
        let next = self.ask_server(&relayed, (identity, GuessCost::default()), Wait::Relay);
        exchange.progress.stage = LoginStage::Relayed(relayed);
        next
    }

    /// Relays the peer's response to the server.
    pub(super) fn relay_response(
        &self,
        relayed: &mut Relayed,
        packet: &[u8],
    ) -> Result<Next, LoginFailure> {
        let passed = relayed.pass(Packet::parse(packet)?, self.group_of(relayed)?)?;
        Ok(self.ask_server(relayed, passed, Wait::Relay))
    }

    fn group_of(&self, relayed: &Relayed) -> Result<&'e RadiusGroup, LoginFailure> {
        let group = self.env.policy.radius_group(&relayed.group);
        group.ok_or(LoginFailure::NoServer)
    }

    fn ask_server(
        &self,
        relayed: &Relayed,
        (packet, cost): (Vec<u8>, GuessCost),
        wait: Wait,
    ) -> Next {
        let request = RelayRequest {
            group: relayed.group.clone(),
            connection: self.record.connection.clone(),
            user: relayed.name.clone(),
            user_name: relayed.encoded_name(),
            gateway: self.record.gateway,
            local: self.record.path.local,
            remote: self.record.path.remote,
            session: self.record.id.0,
            state: relayed.state.clone(),
            packet: packet.into(),
            cost,
        };
        Next::ask(question(EapQuestion::Relay(request)), wait)
    }

    /// Passes the server's request on, or declines its method if that is not listed. FreeRADIUS as
    /// it is shipped begins with MD5.
    fn relay_request(
        &self,
        relayed: &mut Relayed,
        packet: &[u8],
        has_declined: bool,
    ) -> Result<Next, LoginFailure> {
        let Ok(Packet::Request(id, kind, _)) = Packet::parse(packet) else {
            return Err(LoginFailure::NoServer);
        };
        let listed = &self.group_of(relayed)?.methods;
        if relayed.lets_through(kind, listed) {
            relayed.request = (id, kind);
            return Ok(Next::Send(packet.to_vec()));
        }
        if has_declined || relayed.method.is_some() {
            return Err(LoginFailure::NotRelayed(vec![kind.0]));
        }
        let all: Vec<u8> = listed.iter().map(|kind| kind.0).collect();
        let nak = Packet::Response(id, EapType::NAK, &all).to_bytes();
        Ok(self.ask_server(relayed, (nak, GuessCost::default()), Wait::OwnNak))
    }

    /// Continues with the server's answer. If we declined a method, the answer refers to our own
    /// Nak.
    pub(super) fn relay_answered(
        &mut self,
        exchange: &mut LoginExchange,
        answer: AuthInput,
        has_declined: bool,
    ) -> Result<Next, LoginFailure> {
        let (LoginStage::Relayed(relayed), AuthInput::Eap(EapAnswer::Relayed(answer))) =
            (&mut exchange.progress.stage, answer)
        else {
            return Err(LoginFailure::Interrupted);
        };
        let (msk, user, grant) = match answer {
            RelayAnswer::Challenge { packet, state } => {
                relayed.state = state;
                return self.relay_request(relayed, packet.expose(), has_declined);
            }
            RelayAnswer::Accept { msk, user, grant } => (msk, user, grant),
            RelayAnswer::BadAccept(what) => return Err(LoginFailure::BadAccept(what)),
            RelayAnswer::Undecided => return Err(LoginFailure::Undecided),
            RelayAnswer::Reject => return Err(LoginFailure::Rejected),
            RelayAnswer::Restart => return Err(LoginFailure::Interrupted),
            RelayAnswer::Silence => return Err(LoginFailure::NoServer),
        };
        let method = relayed.method.ok_or(LoginFailure::WeakMethod)?;
        if !self.group_of(relayed)?.methods.contains(&method) {
            return Err(LoginFailure::NotRelayed(vec![method.0]));
        }
        let connection = self.env.policy.connection(&self.record.connection);
        let is_alone = connection.is_none_or(|c| c.auth.local.eap().is_some());
        if msk.is_empty() || (is_alone && !method.is_safe_alone()) {
            return Err(LoginFailure::WeakMethod);
        }
        if user.is_none() && (method.has_inner_name() || relayed.is_shortened) {
            return Err(LoginFailure::NoInnerName);
        }
        let user = user.unwrap_or_else(|| relayed.name.clone());
        if !is_login_name(&user) {
            return Err(LoginFailure::NotAdmitted);
        }
        let id = user_identity(&user);
        let login = Login {
            user,
            device: Identity::from_wire(&exchange.progress.id_i),
            radius: Some(relayed.group.clone()),
            account: None,
            session: self.record.id.0,
            grant,
        };
        let server = EapServer::Radius(relayed.group.clone());
        let proven = self.admit((id, login), |other| *other == server)?;
        self.note_eap(Evidence::Radius(method));
        Ok(exchange.succeed(padded(&msk), proven))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PEAP: EapType = EapType(25);
    const LISTED: [EapType; 3] = [EapType::MSCHAPV2, EapType::TLS, PEAP];

    fn group() -> RadiusGroup {
        RadiusGroup {
            methods: LISTED.to_vec(),
            ..RadiusGroup::default()
        }
    }

    fn asked(kind: EapType) -> Relayed {
        Relayed {
            group: String::new(),
            name: "carol".into(),
            is_latin1: false,
            is_shortened: false,
            state: Vec::new(),
            request: (7, kind),
            method: None,
            responses: 0,
        }
    }

    fn password(length: u8, size: u8, name: &str) -> Vec<u8> {
        [&[2, 7, 0, length, size], &[0; 49][..], name.as_bytes()].concat()
    }

    #[test]
    fn only_a_response_of_the_requested_type_or_a_nak_is_relayed() {
        let passes = |id, kind| {
            let response = Packet::Response(id, kind, &[13]);
            asked(EapType::MSCHAPV2).pass(response, &group()).is_ok()
        };
        assert!(passes(7, EapType::MSCHAPV2) && passes(7, EapType::NAK));
        assert!(!passes(8, EapType::MSCHAPV2) && !passes(8, EapType::NAK));
        assert!(!passes(7, EapType::TLS) && !passes(7, EapType::IDENTITY));
        assert!(!passes(7, EapType(254)));
    }

    #[test]
    fn a_nak_names_only_listed_methods_and_never_follows_one() {
        let nak = |relayed: &mut Relayed, wanted: &[u8]| {
            let passed = relayed.pass(Packet::Response(7, EapType::NAK, wanted), &group());
            passed.map(|(packet, _)| packet[5..].to_vec())
        };
        let mut relayed = asked(EapType::TLS);
        assert_eq!(nak(&mut relayed, &[21, 25, 254, 26]), Ok(vec![25, 26]));
        let refused = LoginFailure::NotRelayed(vec![21, 254]);
        assert_eq!(nak(&mut relayed, &[21, 254]), Err(refused));
        let hello = Packet::Response(7, EapType::TLS, &[0]);
        relayed.pass(hello, &group()).unwrap();
        assert!(nak(&mut relayed, &[25]).is_err() && !relayed.lets_through(PEAP, &LISTED));
    }

    #[test]
    fn the_server_reads_no_other_name_in_mschapv2_than_the_identity() {
        let pass = |data: Vec<u8>| {
            let response = Packet::Response(7, EapType::MSCHAPV2, &data);
            let passed = asked(EapType::MSCHAPV2).pass(response, &group());
            passed.map(|(packet, _)| packet[5..].to_vec())
        };
        assert_eq!(pass(password(58, 49, "boss")), Err(LoginFailure::OtherName));
        assert!(pass(password(59, 16, "carol")).is_err());
        let whole = password(59, 49, "carol");
        assert_eq!(pass(password(57, 49, "carol")), Ok(whole));
    }

    #[test]
    fn each_password_is_an_attempt_and_a_tunnel_pays_as_it_goes() {
        let attempts = |kind, data: &[u8]| {
            let mut relayed = asked(kind);
            let pass = |_| relayed.pass(Packet::Response(7, kind, data), &group());
            let costs: Vec<_> = (0..25).map(pass).map(|passed| passed.unwrap().1).collect();
            let charged = costs.iter().filter(|cost| cost.is_attempt).count();
            (charged, costs[24].refund)
        };
        let retry = password(59, 49, "carol");
        assert_eq!(attempts(EapType::MSCHAPV2, &retry), (25, 1));
        assert_eq!(attempts(EapType::MSCHAPV2, &[3]), (0, 0));
        assert_eq!(attempts(EapType::TLS, &[0]), (0, 0));
        assert_eq!(attempts(PEAP, &[0]), (3, 3));
    }

    #[test]
    fn a_name_is_the_same_in_any_case_and_shorter_only_for_servers_that_return_it() {
        let check = |claimed: &str, given, may_shorten| {
            let mut relayed = asked(EapType::MSCHAPV2);
            relayed.name = claimed.to_owned();
            relayed
                .check_name(given, may_shorten)
                .map(|()| relayed.is_shortened)
        };
        assert_eq!(check("MÜLLER", "müller", false), Ok(false));
        for claimed in ["alice@example.org", r"CORP\alice"] {
            assert_eq!(check(claimed, "alice", true), Ok(true));
            assert!(
                check(claimed, "alice", false).is_err() && check(claimed, "bob", true).is_err()
            );
        }
    }
}
