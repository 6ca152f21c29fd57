//! `evergate ctl oidc test`.

use super::{Client, CtlArgs, error::CtlError, error_message, timed};
use evergate_proto::admin::{
    BeginProviderSignInRequest, FinishProviderSignInRequest, ProviderAnswer, ProviderTest,
};
use serde_json::Value;
use std::io::{Write, stderr, stdin};

#[derive(Debug, clap::Subcommand)]
pub(super) enum OidcCommand {
    /// Sign in once and refresh once; show the claims, and what follows from them. Nobody gets
    /// access. The status is 3 if the claims would not do, and 1 if there is no valid ID token
    Test {
        /// The provider's name
        provider: String,
        /// A redirect URI that the provider knows; by default the portal's
        #[arg(long, value_name = "URL")]
        redirect_uri: Option<String>,
    },
}

pub(super) async fn run(
    client: &mut Client,
    arguments: &CtlArgs,
    OidcCommand::Test {
        provider,
        redirect_uri,
    }: &OidcCommand,
) -> Result<String, CtlError> {
    let failed = |status| error_message(arguments, &status);
    let request = BeginProviderSignInRequest {
        provider: provider.clone(),
        redirect_uri: redirect_uri.clone().unwrap_or_default(),
    };
    let begun = client.begin_provider_test(timed(arguments, request)).await;
    let begun = begun.map_err(failed)?.into_inner();
    let _ = writeln!(
        stderr(),
        "Open this address in a browser, and sign in:\n\n{}\n\n\
         The last page says that you are not signed in. Paste the address of that page here:",
        begun.url
    );
    let line = stdin()
        .lines()
        .next()
        .and_then(Result::ok)
        .unwrap_or_default();
    let query = line
        .trim()
        .split('#')
        .next()
        .and_then(|url| url.split_once('?'));
    let (_, query) = query.ok_or(CtlError::Usage(
        "expected the whole address, with the part after its question mark",
    ))?;
    let request = FinishProviderSignInRequest {
        transaction: begun.transaction,
        query: query.to_owned(),
    };
    // The first connection may have timed out while the person signed in.
    let mut client = super::connect(arguments).await?;
    let tested = client.finish_provider_test(timed(arguments, request)).await;
    let tested = tested.map_err(failed)?.into_inner();
    let report = arguments.show(&tested, text(&tested));
    match tested.conclusions.iter().any(|found| found.is_failure) {
        true => Err(CtlError::Unhealthy(report)),
        false => Ok(report),
    }
}

fn claims(answer: &ProviderAnswer) -> Value {
    serde_json::from_str(&answer.claims).unwrap_or_default()
}

fn text(tested: &ProviderTest) -> String {
    let answers = tested.answers.iter().map(|answer| match claims(answer) {
        Value::Null => format!("{}: {}\n\n", answer.source, answer.remark),
        claims => format!("{}: {claims:#}\n\n", answer.source),
    });
    let conclusions = tested.conclusions.iter().map(|found| {
        let mark = if found.is_failure { "FAILS" } else { "ok" };
        format!("{mark:<7}{:<9}{}\n", found.subject, found.text)
    });
    answers.chain(conclusions).collect()
}
