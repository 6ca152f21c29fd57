//! Files that the real OpenSSL made, and `evergate check` beside them.

use evergate_cluster_tests::{
    Result,
    lab::Lab,
    member::{Member, binary},
    process::run,
};
use std::{fs, path::PathBuf, process::Command};

/// A directory of such files.
pub(crate) struct Files(tempfile::TempDir);

impl Files {
    /// Runs a script with the functions of `openssl.sh` in a new directory.
    pub(crate) fn made_by(script: &str) -> Result<Self> {
        let files = Self(tempfile::tempdir()?);
        files.run(script)?;
        Ok(files)
    }

    /// Runs a further script, and returns its output.
    pub(crate) fn run(&self, script: &str) -> Result<String> {
        let functions = include_str!("openssl.sh");
        let dir = self.0.path().display();
        run(&["bash", "-c", &format!("{functions}\ncd '{dir}'\n{script}")])
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    /// Whether `evergate check` accepts a document in this directory, and what it says.
    pub(crate) fn check(&self, toml: &str) -> Result<(bool, String)> {
        fs::write(self.path("checked.toml"), toml)?;
        let output = Command::new(fs::canonicalize(binary()?)?)
            .args(["check", "checked.toml"])
            .current_dir(self.0.path())
            .output()?;
        Ok((output.status.success(), String::from_utf8(output.stdout)?))
    }

    /// Starts a member that includes this policy, as the file `HOST.toml` in this directory.
    pub(crate) fn member(&self, lab: &Lab, host: &str, policy: &str) -> Result<Member> {
        let file = self.path(&format!("{host}.toml"));
        fs::write(&file, policy)?;
        let config = format!(
            "include = [{file:?}]\n[member]\nname = '{host}'\nstate_dir = '{{dir}}/state'\n\
             key_file = '{{dir}}/key'\nadmin_socket = '{{dir}}/admin.sock'\n"
        );
        let mut member = Member::with_config(lab, host, &config)?;
        let key = member.dir().join("key").display().to_string();
        run(&[&binary()?, "keygen", "--out", &key])?;
        member.start_again(&[])?;
        Ok(member)
    }
}
