//! Lookups of records that are validated by DNSSEC. Validation happens here, so the name servers
//! need not be trusted.

use crate::names::{self, Marked};
use evergate_tasks::Task;
use futures::future::BoxFuture;
use hickory_resolver::{
    Resolver,
    config::{NameServerConfig, ResolveHosts, ResolverConfig, ResolverOpts},
    net::{DnsError, NetError},
    proto::{
        dnssec::{Algorithm, Proof, PublicKeyBuf, TrustAnchors},
        rr::{Name, RData, Record, RecordType},
    },
};
use std::{net::IpAddr, sync::Arc, time::Duration};

/// Timeout for a name server's response. The server may have to ask several others first.
const ANSWER: Duration = Duration::from_secs(2);

/// The reason why there are no proven records.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DnssecError {
    /// The name has no such records.
    #[error("no such DNS record")]
    NoRecords,
    /// The records, or an alias that leads to them, are in a zone without DNSSEC.
    #[error("the DNS records are not signed")]
    Insecure,
    /// Validation failed. That includes keys of a zone that cannot be fetched.
    #[error("DNSSEC validation failed")]
    Bogus,
    /// No name server gave an answer.
    #[error("{0}")]
    Unavailable(String),
}

impl From<NetError> for DnssecError {
    fn from(error: NetError) -> Self {
        match error {
            NetError::Dns(DnsError::NoRecordsFound(_)) => Self::NoRecords,
            NetError::Dns(DnsError::DnssecBogus | DnsError::Nsec { .. }) => Self::Bogus,
            other => Self::Unavailable(other.to_string()),
        }
    }
}

/// The records of one name and type.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProvenRecords {
    /// The RDATA of each record; never empty.
    pub rdata: Vec<Vec<u8>>,
    /// The time for which the records may be used. This time ends no later than their signatures
    /// expire.
    pub ttl: Duration,
}

/// A request for records of a type that is not parsed here.
#[derive(Debug)]
pub struct SecureQuery<'a> {
    /// The name of the records, with the final dot.
    pub owner: &'a str,
    /// The record type.
    pub kind: u16,
    /// Zone, algorithm and key of each trust anchor; empty for the keys of the Internet's root.
    pub anchors: Vec<(&'a str, u8, &'a [u8])>,
    /// The recursive name servers; empty for those of the host.
    pub servers: &'a [IpAddr],
}

impl SecureQuery<'_> {
    /// Looks the records up and validates them. Queries carry this mark, unless it is zero.
    ///
    /// # Errors
    /// Unless every record, and every alias on the way to it, is proven from a trust anchor.
    pub fn run(&self, mark: u32) -> BoxFuture<'_, Result<ProvenRecords, DnssecError>> {
        Box::pin(self.look_up(mark))
    }

    async fn look_up(&self, mark: u32) -> Result<ProvenRecords, DnssecError> {
        let owner = Name::from_ascii(self.owner).map_err(unavailable)?;
        let kind = RecordType::from(self.kind);
        let mut options = ResolverOpts::default();
        options.timeout = ANSWER;
        options.use_hosts_file = ResolveHosts::Never;
        options.preserve_intermediates = true;
        // A resolver remembers up to a million validations, so each resolver is used for one lookup
        // only.
        let resolver = Resolver::builder_with_config(self.config().await?, Marked::new(mark))
            .with_options(options)
            .with_trust_anchor(Arc::new(self.trust_anchors()?))
            .build()?;
        let found = resolver.lookup(owner.clone(), kind).await?;
        proven(&owner, kind, found.answers())
    }

    async fn config(&self) -> Result<ResolverConfig, DnssecError> {
        if self.servers.is_empty() {
            let of_host = Task::contained("resolver-files")
                .spawn_blocking(names::configuration)
                .await;
            return Ok(of_host.map_err(unavailable)??.0);
        }
        let servers = self.servers.iter().copied();
        let servers = servers.map(NameServerConfig::udp_and_tcp).collect();
        Ok(ResolverConfig::from_name_servers(servers))
    }

    fn trust_anchors(&self) -> Result<TrustAnchors, DnssecError> {
        if self.anchors.is_empty() {
            return Ok(TrustAnchors::default());
        }
        let mut all = TrustAnchors::empty();
        for (zone, algorithm, key) in &self.anchors {
            let key = PublicKeyBuf::new(key.to_vec(), Algorithm::from_u8(*algorithm));
            all.insert_with_name(&key, Name::from_ascii(zone).map_err(unavailable)?.into());
        }
        Ok(all)
    }
}

/// Follows aliases from `owner` to its records. The resolver refuses only forgeries: it also
/// returns unsigned records, and whatever else the answer has about other names.
fn proven(
    owner: &Name,
    kind: RecordType,
    answers: &[Record],
) -> Result<ProvenRecords, DnssecError> {
    let mut name = owner;
    let mut used = Vec::new();
    // No chain without a loop is longer than the answer.
    for _ in answers {
        let alias = answers.iter().find_map(|record| match &record.data {
            RData::CNAME(target) if record.name == *name => Some((record, &target.0)),
            _ => None,
        });
        let Some((record, target)) = alias else {
            break;
        };
        used.push(record);
        name = target;
    }
    let mut rdata = Vec::new();
    for record in answers.iter().filter(|record| record.name == *name) {
        if let RData::Unknown { code, rdata: data } = &record.data
            && *code == kind
        {
            rdata.push(data.anything.clone());
            used.push(record);
        }
    }
    // Only the resolver validates a denial. Anybody on the path can send other names' records.
    if rdata.is_empty() {
        return Err(unavailable("the answer is about other names"));
    }
    match used.iter().map(|r| r.proof).find(|p| *p != Proof::Secure) {
        Some(Proof::Insecure) => Err(DnssecError::Insecure),
        Some(_) => Err(DnssecError::Bogus),
        None => {
            let ttl = used.iter().map(|record| record.ttl).min().unwrap_or(0);
            let ttl = Duration::from_secs(ttl.into());
            Ok(ProvenRecords { rdata, ttl })
        }
    }
}

fn unavailable(error: impl std::fmt::Display) -> DnssecError {
    DnssecError::Unavailable(error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;
    use hickory_resolver::proto::rr::rdata::{CNAME, NULL};

    const KIND: RecordType = RecordType::Unknown(45);

    fn name(text: &str) -> Name {
        Name::from_ascii(text).unwrap()
    }

    fn record(owner: &str, ttl: u32, data: RData, proof: Proof) -> Record {
        let mut record = Record::from_rdata(name(owner), ttl, data);
        record.proof = proof;
        record
    }

    fn key(owner: &str, byte: u8, proof: Proof) -> Record {
        let rdata = NULL::with(vec![byte]);
        record(owner, 60, RData::Unknown { code: KIND, rdata }, proof)
    }

    fn alias(owner: &str, target: &str, proof: Proof) -> Record {
        record(owner, 30, RData::CNAME(CNAME(name(target))), proof)
    }

    #[test]
    fn only_secure_records_of_the_name_or_its_secure_aliases_count() {
        use Proof::{Indeterminate, Insecure, Secure};
        let ask = |answers: &[Record]| {
            let found = proven(&name("a.test."), KIND, answers);
            found.map(|found| (found.rdata.concat(), found.ttl.as_secs()))
        };
        let unproven = || Err(unavailable("the answer is about other names"));
        let own = key("A.test.", 1, Secure);
        let other = key("b.test.", 2, Secure);
        assert_eq!(ask(&[other.clone(), own.clone()]), Ok((vec![1], 60)));
        assert_eq!(ask(std::slice::from_ref(&other)), unproven());
        let to_other = |proof| [other.clone(), alias("a.test.", "b.test.", proof)];
        assert_eq!(ask(&to_other(Secure)), Ok((vec![2], 30)));
        assert_eq!(ask(&to_other(Insecure)), Err(DnssecError::Insecure));
        let unchecked = key("a.test.", 3, Indeterminate);
        assert_eq!(ask(&[own, unchecked]), Err(DnssecError::Bogus));
        assert_eq!(ask(&[alias("a.test.", "a.test.", Secure)]), unproven());
    }
}
