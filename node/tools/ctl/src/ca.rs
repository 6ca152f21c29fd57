//! `evergate ctl ca`: the users' CA that the cluster keeps. The keys of users are made here, and
//! never reach the cluster.

use super::{
    Client, CtlArgs, CtlError, error_message,
    listed::moment,
    tables::{either, table},
    timed, warned, with_remarks,
};
use crate::password;
use evergate_ike::certificate::Certificate;
use evergate_proto::admin::{
    CertificateRecord, ChangeUsersCaRequest, ChangeUsersCaResponse, GetUsersCaRequest, ImportedCa,
    IssueCertificateRequest, IssueCertificateResponse, Issuer, change_users_ca_request::Change,
};
use evergate_provision::{
    AuthorityError,
    authority::{Authority, HolderKey, random_password},
    files::{self, Readers},
};
use evergate_text::show::now;
use serde_json::json;
use std::path::{Path, PathBuf};

#[derive(Debug, clap::Subcommand)]
pub(super) enum CaCommand {
    /// Show the CA, and the certificates that it has issued to users
    List,
    /// Issue a certificate for a user: NAME.pem, and NAME.p12 with its key
    Issue(IssueArgs),
    /// Revoke certificates, and end their tunnels
    Revoke {
        /// A user, for all that user's certificates, or the serial number of one
        name: String,
    },
    /// Move the CA of a directory into the cluster, which then renews the gateway's certificate
    Import {
        /// The directory, from `evergate pki user init`
        directory: PathBuf,
    },
    /// Create the CA's successor. The profiles and certificates of both work until `retire`
    Replace {
        /// The domain to which the new CA is limited; by default that of the present CA
        #[arg(long, value_name = "DOMAIN")]
        permit: Option<String>,
    },
    /// Delete the CA that was replaced, and give the gateway a new key
    Retire {
        /// Confirm that the profiles and certificates from before `replace` stop working
        #[arg(long, required = true)]
        yes: bool,
    },
}

#[derive(Debug, clap::Args)]
pub(super) struct IssueArgs {
    /// The user's e-mail address
    name: String,
    /// Days for which the certificate is valid
    #[arg(long, default_value_t = 730)]
    days: u32,
    /// Issue a certificate although the user has a valid one, which stays valid
    #[arg(long)]
    renew: bool,
    /// File with the password for the PKCS #12 file, or -; by default one is made and printed
    #[arg(long, value_name = "FILE")]
    password_file: Option<PathBuf>,
    /// The directory to write the files to
    #[arg(long, value_name = "DIRECTORY", default_value = ".")]
    out: PathBuf,
}

pub(super) async fn run(
    client: &mut Client,
    arguments: &CtlArgs,
    command: &CaCommand,
) -> Result<String, CtlError> {
    let (wanted, result) = match command {
        CaCommand::List => return list(client, arguments).await,
        CaCommand::Issue(wanted) => return issue(client, arguments, wanted).await,
        CaCommand::Revoke { name } => (Change::Revoke(name.clone()), "The revocation is in force."),
        CaCommand::Import { directory } => (
            Change::Import(read_directory(directory)?),
            "The cluster keeps the CA now. Make a backup, and then delete the directory.",
        ),
        CaCommand::Replace { permit } => (
            Change::Replace(permit.clone().unwrap_or_default()),
            "New profiles and certificates are from the new CA. When all devices have one, run `evergate ctl ca retire --yes`.",
        ),
        CaCommand::Retire { yes } => (
            Change::Retire(*yes),
            "The CA is deleted. Make a new backup, since earlier ones have it.",
        ),
    };
    let done = change(client, arguments, wanted).await?;
    let text = with_remarks(arguments, format!("{result}\n"), &warned(&done.warnings));
    Ok(arguments.show(&done, text))
}

/// Makes a change.
async fn change(
    client: &mut Client,
    arguments: &CtlArgs,
    wanted: Change,
) -> Result<ChangeUsersCaResponse, CtlError> {
    let request = ChangeUsersCaRequest {
        change: Some(wanted),
    };
    let done = client.change_users_ca(timed(arguments, request)).await;
    Ok(done
        .map_err(|status| error_message(arguments, &status))?
        .into_inner())
}

/// Generates a key, and has it certified on these terms.
async fn certified_key(
    client: &mut Client,
    arguments: &CtlArgs,
    terms: IssueCertificateRequest,
) -> Result<(HolderKey, IssueCertificateResponse), CtlError> {
    let key = HolderKey::generate()?;
    let request = IssueCertificateRequest {
        public_key: key.spki(),
        ..terms
    };
    let issued = client.issue_certificate(timed(arguments, request)).await;
    Ok((
        key,
        issued
            .map_err(|status| error_message(arguments, &status))?
            .into_inner(),
    ))
}

fn read_directory(directory: &Path) -> Result<ImportedCa, AuthorityError> {
    let authority = Authority::open(directory)?;
    let issued = authority
        .list()?
        .into_iter()
        .map(|issued| CertificateRecord {
            name: issued.names.into_iter().next().unwrap_or_default(),
            serial: issued.serial,
            not_after_ms: issued.expires.unix_timestamp().cast_unsigned() * 1000,
            revoked: issued.revoked.is_some(),
        });
    Ok(ImportedCa {
        certificate: authority.signer().certificate.der.clone(),
        key: authority.signer().key.to_vec(),
        crl: files::read(&directory.join("crl.pem"))?,
        issued: issued.collect(),
    })
}

async fn issue(
    client: &mut Client,
    arguments: &CtlArgs,
    wanted: &IssueArgs,
) -> Result<String, CtlError> {
    let password = match wanted.password_file.as_deref() {
        None => random_password()?,
        file => password::obtain(file).map_err(|e| CtlError::file("read", "the password", e))?,
    };
    // A certificate whose key cannot be written would stay on record.
    let writable =
        std::fs::create_dir_all(&wanted.out).and_then(|()| tempfile::tempfile_in(&wanted.out));
    writable.map_err(|e| CtlError::file("write to", wanted.out.display(), e))?;
    let name = wanted.name.to_ascii_lowercase();
    let terms = IssueCertificateRequest {
        name: name.clone(),
        days: wanted.days,
        renew: wanted.renew,
        ..IssueCertificateRequest::default()
    };
    let (key, issued) = certified_key(client, arguments, terms).await?;
    let certificate = Certificate::parse(&issued.certificate).map_err(AuthorityError::from)?;
    let paths = ["pem", "p12"].map(|kind| wanted.out.join(format!("{name}.{kind}")));
    files::write_private(&paths[1], &key.pkcs12(&name, &certificate.der, &password)?)?;
    files::write(
        &paths[0],
        files::pem(&certificate).as_bytes(),
        Readers::Everybody,
    )?;

    let paths = paths.map(|path| path.display().to_string());
    let made = wanted.password_file.is_none().then_some(password.as_str());
    let mut text = paths.join("\n") + "\n";
    text.extend(made.map(|password| format!("password, shown only now: {password}\n")));
    Ok(either(
        arguments.json,
        &json!({ "files": paths, "password": made }),
        text,
    ))
}

async fn list(client: &mut Client, arguments: &CtlArgs) -> Result<String, CtlError> {
    let found = client
        .get_users_ca(timed(arguments, GetUsersCaRequest {}))
        .await;
    let issuers = found
        .map_err(|status| error_message(arguments, &status))?
        .into_inner()
        .issuers;
    let text = match &issuers[..] {
        [] => "the cluster keeps no users' CA\n".to_owned(),
        all => Vec::from_iter(all.iter().map(describe)).join("\nits successor: "),
    };
    Ok(arguments.show_all(&issuers, text))
}

fn status(record: &CertificateRecord) -> &'static str {
    match record.revoked {
        true => "revoked",
        false if record.not_after_ms < now() => "expired",
        false => "valid",
    }
}

fn describe(issuer: &Issuer) -> String {
    let hosts = match issuer.permitted.is_empty() {
        true => "any host".to_owned(),
        false => issuer.permitted.join(", "),
    };
    let rows = issuer.issued.iter().map(|record| {
        [
            record.name.clone(),
            record.serial.clone(),
            moment(record.not_after_ms),
            status(record).to_owned(),
        ]
    });
    format!(
        "{:?}, for users and {hosts}, until {}\n{}",
        issuer.name,
        moment(issuer.not_after_ms),
        table(["NAME", "SERIAL", "EXPIRES", "STATUS"], rows.collect())
    )
}
