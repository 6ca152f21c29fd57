//! A responder as pass-through authenticator (RFC 3748 §2.3): a RADIUS server runs the method.

use super::{
    question,
    responder::{LoginExchange, Next, Wait},
};
use crate::{
    eap::{EapAnswer, EapQuestion, LoginFailure, RelayAnswer, RelayRequest},
    identity::Identity,
    policy::{EapServer, is_login_name, user_identity},
    record::{Login, LoginStage, Relayed},
    sa::{auth::AuthInput, context::StepContext},
};
use evergate_eap::{EapError, EapType, MSK_LEN, Packet, Server, mschapv2};
use evergate_model::Secret;

/// The MSK of the keys in an Access-Accept. Those of MSCHAPv2 make half of one, and peers fill it
/// up with zeros.
fn padded(keys: &Secret) -> Secret {
    let mut msk = vec![0; keys.len().max(MSK_LEN)];
    msk[..keys.len()].copy_from_slice(keys.expose());
    Secret::new(msk)
}

/// The user whom the response to a request names, if any. It must have the request's type or be a
/// Nak (RFC 3748 §4.1), or else the server might read it as another method than we do.
fn name_in(response: Packet<'_>, request: (u8, EapType)) -> Result<Option<&[u8]>, EapError> {
    match response {
        Packet::Response(id, EapType::NAK, _) if id == request.0 => Ok(None),
        Packet::Response(id, kind, data) if (id, kind) == request => {
            Ok(mschapv2::name_in(response).or((kind == EapType::IDENTITY).then_some(data)))
        }
        _ => Err(EapError::OutOfOrder("it does not answer our request")),
    }
}

impl StepContext<'_, '_> {
    /// Tells the server group whom the peer claims to be.
    pub(super) fn begin_relay(
        &self,
        exchange: &mut LoginExchange,
        server: &Server,
        group: &str,
        name: String,
    ) -> Next {
        let identity = Packet::Response(server.id(), EapType::IDENTITY, name.as_bytes()).to_bytes();
        let relayed = Relayed {
            group: group.to_owned(),
            name,
            state: Vec::new(),
            request: (server.id(), EapType::IDENTITY),
        };
        let next = self.ask_server(&relayed, identity);
        exchange.progress.stage = LoginStage::Relayed(relayed);
        next
    }

    /// Passes a response on. The server may accept without saying whom, so no packet may name
    /// another user than the first.
    pub(super) fn relay_response(
        &self,
        relayed: &Relayed,
        packet: &[u8],
    ) -> Result<Next, LoginFailure> {
        let response = Packet::parse(packet)?;
        let name = name_in(response, relayed.request)?;
        if name.is_some_and(|name| !name.eq_ignore_ascii_case(relayed.name.as_bytes())) {
            return Err(LoginFailure::OtherName);
        }
        Ok(self.ask_server(relayed, response.to_bytes()))
    }

    fn ask_server(&self, relayed: &Relayed, packet: Vec<u8>) -> Next {
        let request = RelayRequest {
            group: relayed.group.clone(),
            connection: self.record.connection.clone(),
            user: relayed.name.clone(),
            gateway: self.record.gateway,
            local: self.record.path.local,
            remote: self.record.path.remote,
            session: self.record.id.0,
            state: relayed.state.clone(),
            packet: packet.into(),
        };
        Next::ask(question(EapQuestion::Relay(request)), Wait::Relay)
    }

    /// Goes on with the server's answer.
    pub(super) fn relay_answered(
        &self,
        exchange: &mut LoginExchange,
        answer: AuthInput,
    ) -> Result<Next, LoginFailure> {
        let (LoginStage::Relayed(relayed), AuthInput::Eap(EapAnswer::Relayed(answer))) =
            (&mut exchange.progress.stage, answer)
        else {
            return Err(LoginFailure::Interrupted);
        };
        let (msk, user, grant) = match answer {
            RelayAnswer::Challenge { packet, state } => {
                let Ok(Packet::Request(id, kind, _)) = Packet::parse(packet.expose()) else {
                    return Err(LoginFailure::NoServer);
                };
                (relayed.request, relayed.state) = ((id, kind), state);
                return Ok(Next::Send(packet.expose().to_vec()));
            }
            RelayAnswer::Accept { msk, user, grant } => (msk, user, grant),
            RelayAnswer::Reject => return Err(LoginFailure::Rejected),
            RelayAnswer::Restart => return Err(LoginFailure::Interrupted),
            RelayAnswer::Silence => return Err(LoginFailure::NoServer),
        };
        let connection = self.env.policy.connection(&self.record.connection);
        let is_alone = connection.is_none_or(|c| c.auth.local.eap().is_some());
        if msk.is_empty() || (is_alone && !relayed.request.1.is_safe_alone()) {
            return Err(LoginFailure::WeakMethod);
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
        Ok(exchange.succeed(padded(&msk), proven))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_response_of_the_requested_type_or_a_nak_is_relayed() {
        let request = (7, EapType::MSCHAPV2);
        let passes = |id, kind| name_in(Packet::Response(id, kind, &[13]), request).is_ok();
        assert!(passes(7, EapType::MSCHAPV2) && passes(7, EapType::NAK));
        assert!(!passes(8, EapType::MSCHAPV2) && !passes(8, EapType::NAK));
        assert!(!passes(7, EapType::TLS) && !passes(7, EapType::IDENTITY));
    }
}
