//! `[admin]`: the administration API over TCP.

use super::cluster::ClusterConfig;
use crate::{Severity, schema::table, validator::Validator};
use evergate_ike::identity::IdPattern;
use evergate_state::ApiRole;
use std::{net::SocketAddr, path::PathBuf};
use toml::Spanned;

table! {
    /// `[admin]`: the administration API over TCP.
    pub(crate) struct AdminTable {
        /// Address to listen on for operators and programs.
        listen: SocketAddr,
        /// Certificates of the CAs that certify callers, in PEM.
        #[absent("that of `[cluster]`")]
        ca: Option<Spanned<PathBuf>>,
        /// The certificate that callers are shown, with its chain.
        #[absent("that of `[cluster]`")]
        cert: Option<Spanned<PathBuf>>,
        /// The private key of `cert`, in PEM without a passphrase.
        #[absent("that of `[cluster]`")]
        key: Option<Spanned<PathBuf>>,
        /// CRLs in PEM, or one in DER. Their entries are
        /// [replicated](administration.md#revoking-a-certificate). If this key is
        /// set, a caller whose issuer has no CRL in the file is refused, and the CRLs of
        /// `[cluster]` count too.
        #[absent("that of `[cluster]`")]
        crl: Option<Spanned<PathBuf>>,
        /// Certificates whose subject or alternative name matches one of these
        /// [identities](#identities) have the role of a reader. The highest role counts, including
        /// one that the certificate names.
        readers: Vec<IdPattern>,
        /// The identities of certificates that have the role of an operator.
        operators: Vec<IdPattern>,
        /// The identities of certificates that have the role of an administrator.
        administrators: Vec<IdPattern>,
    }
}

/// Listener and trust settings of the administration API.
#[derive(Clone, Debug)]
pub struct AdminConfig {
    /// The address and port.
    pub listen: SocketAddr,
    /// The certificates of the CAs that certify callers.
    pub ca: PathBuf,
    /// The certificate that callers are shown.
    pub cert: PathBuf,
    /// The private key of `cert`.
    pub key: PathBuf,
    /// The CRLs of those CAs.
    pub crl: Option<PathBuf>,
    /// The CRLs of `[cluster]`, which count too.
    pub cluster_crl: Option<PathBuf>,
    /// Roles of certificates by their subject or an alternative name.
    pub roles: Vec<(ApiRole, IdPattern)>,
}

impl Validator<'_> {
    pub(crate) fn admin(
        &mut self,
        table: Option<Spanned<AdminTable>>,
        cluster: Option<&ClusterConfig>,
    ) -> Option<AdminConfig> {
        let table = table?;
        let span = table.span();
        let table = table.into_inner();
        let listen = table.listen;
        if listen.port() == 0
            || cluster.is_some_and(|c| c.listen.iter().any(|at| at.port() == listen.port()))
        {
            let what = "listen needs a port of its own, expected a port other than 0 and the \
                cluster's port";
            self.error(span.clone(), what);
        }
        if table.cert.is_some() != table.key.is_some() {
            self.error(span, "expected both \"cert\" and \"key\", or neither");
            return None;
        }
        if let Some(key) = &table.key {
            self.private_path(key);
        }
        let cluster_crl = cluster.and_then(|cluster| cluster.crl.clone());
        let has_cluster_ca = table
            .ca
            .as_ref()
            .is_none_or(|ca| cluster.is_some_and(|cluster| cluster.ca == self.map.path(ca)));
        let is_covered = table.crl.is_some() || (has_cluster_ca && cluster_crl.is_some());
        if !is_covered {
            let what = "no certificate of a caller can be revoked, expected \"crl\" in the table that names the CA, [admin] or [cluster]";
            self.problem(span.clone(), Severity::Warning, what);
        }
        let file = |given: Option<Spanned<PathBuf>>, default: fn(&ClusterConfig) -> &PathBuf| {
            let given = given.map(|path| self.map.path(&path));
            given.or_else(|| cluster.map(default).cloned())
        };
        let (Some(ca), Some(cert), Some(key)) = (
            file(table.ca, |c| &c.ca),
            file(table.cert, |c| &c.cert),
            file(table.key, |c| &c.key),
        ) else {
            if !self.clustered {
                let what = "there is no [cluster] to take them from, so \"ca\", \"cert\" and \"key\" are expected";
                self.error(span, what);
            }
            return None;
        };
        let lists = [table.readers, table.operators, table.administrators];
        let roles = ApiRole::ALL.into_iter().zip(lists);
        let roles = roles.flat_map(|(role, ids)| ids.into_iter().map(move |id| (role, id)));
        Some(AdminConfig {
            listen,
            ca,
            cert,
            key,
            crl: table.crl.map(|path| self.map.path(&path)),
            cluster_crl,
            roles: roles.collect(),
        })
    }
}

#[cfg(test)]
mod tests {
    use crate::parse;
    use std::path::Path;

    const CLUSTER: &str = "[member]\nname = 'm'\n[cluster]\nlisten = '10.0.0.1:1'\nca = 'a'\ncert = 'b'\nkey = 'c'\njoin = ['10.0.0.2:1']\n\
                           [gateways.g]\nouter = ['192.0.2.2/24']\n";

    #[test]
    fn the_files_of_the_cluster_are_the_default() {
        let text = format!("{CLUSTER}[admin]\nlisten = '[::]:2'\nca = 'other'");
        let admin = parse(&text, Path::new("/e")).unwrap().admin.unwrap();
        assert_eq!([admin.ca, admin.cert], ["/e/other", "/e/b"].map(Path::new));
    }

    #[test]
    fn the_crl_comes_with_the_ca_and_its_absence_is_pointed_out() {
        let read = |cluster: &str, admin: &str| {
            let own = CLUSTER.replace("[cluster]", &format!("[cluster]\n{cluster}"));
            let text = format!("{own}[admin]\nlisten = '[::]:2'\n{admin}");
            let config = parse(&text, Path::new("/e")).unwrap();
            let warns = config
                .warnings
                .iter()
                .any(|w| w.message.contains("revoked"));
            (config.admin.unwrap().cluster_crl, warns)
        };
        assert_eq!(read("crl = 'l'", ""), (Some("/e/l".into()), false));
        assert_eq!(read("", ""), (None, true));
        assert!(read("crl = 'l'", "ca = 'other'").1);
        assert!(!read("", "crl = 'l'").1);
    }

    #[test]
    fn there_is_no_api_without_tls() {
        for (before, table, error) in [
            ("", "listen = '[::]:2'", "there is no [cluster]"),
            (CLUSTER, "listen = '[::]:2'\ncert = 'x'", "or neither"),
            (CLUSTER, "listen = '[::]:1'", "a port of its own"),
        ] {
            let problems = parse(&format!("{before}[admin]\n{table}"), Path::new("/")).unwrap_err();
            assert!(
                problems.iter().any(|p| p.message.contains(error)),
                "{problems:?}"
            );
        }
    }
}
