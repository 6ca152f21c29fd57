//! `ctl oidc test` leads from the defaults of LemonLDAP::NG to settings that work.

use super::{CLUSTER, PHONE, install};
use anyhow::ensure;
use evergate_cluster_tests::Result;
use evergate_cluster_tests::hosts::Hosts;

#[drill(everything, long)]
fn each_failed_test_names_its_cure() -> Result<()> {
    let mut hosts = Hosts::boot()?;
    install(&mut hosts, "m1")?;
    hosts.add_packages(
        "m1",
        "liblemonldap-ng-portal-perl liblemonldap-ng-manager-perl libio-socket-ssl-perl \
         libemail-sender-perl libgd-securityimage-perl libimage-magick-perl libio-string-perl \
         libmime-tools-perl libcrypt-openssl-bignum-perl libstring-random-perl",
    )?;
    std::fs::write(
        hosts.home("m1")?.join("provider.sh"),
        include_str!("lemonldap.sh"),
    )?;
    hosts.run("m1", ". provider.sh; set_up")?;
    hosts.follow("", CLUSTER, "Start the first member")?;
    hosts.follow("m1", PHONE, "Enable remote access")?;
    hosts.run(
        "m1",
        "umask 077; echo a-secret >secret
        evergate ctl portal enable --url https://portal.example.org --provider company \
        --issuer https://id.example.com:4443/ --issuer-ca tls.pem --client-id evergate \
        --client-secret-file secret --allow-group timelords",
    )?;
    let test = ". provider.sh; test_sign_in";
    for (failure, cure) in [
        ("must choose RS256", "option IDTokenSignAlg RS256"),
        ("has issued no refresh token", "option RefreshToken 1"),
    ] {
        hosts.refuses("m1", test, failure)?;
        hosts.run("m1", &format!(". provider.sh; {cure}"))?;
    }
    let said = hosts.run("m1", test)?;
    ensure!(said.contains("with the same groups"), "{said}");
    let users = hosts.run("m1", "evergate ctl user list")?;
    ensure!(!users.contains("dwho"), "the test has added a user");
    hosts.finish();
    Ok(())
}
