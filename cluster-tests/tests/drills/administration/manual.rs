//! Shell completions and manual pages.

use evergate_cluster_tests::Result;
use evergate_cluster_tests::member::binary;
use evergate_cluster_tests::process::run;

#[drill]
fn bash_completes_a_nested_command() -> Result<()> {
    let script = r#"source <("$0" completions bash)
        COMP_WORDS=(evergate ctl member prom) COMP_CWORD=3
        _evergate evergate prom member
        echo "${COMPREPLY[@]}""#;
    assert_eq!(run(&["bash", "-c", script, &binary()?])?.trim(), "promote");
    Ok(())
}

#[drill]
fn a_nested_command_has_a_page_with_its_options() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let pages = directory.path().join("man1");
    run(&[&binary()?, "man", &pages.to_string_lossy()])?;
    let page = std::fs::read_to_string(pages.join("evergate-ctl-member-add.1"))?;
    assert!(
        page.contains("learner") && page.contains("socket"),
        "{page}"
    );
    Ok(())
}

#[drill]
fn without_its_daemon_the_program_says_so() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let script = r#"cd "$1" && cp "$0" evergate || exit
        for damage in true 'install /dev/null evergated' 'ln -sf evergate evergated'; do
            $damage && timeout 30 ./evergate check 2>&1 | grep 'not the daemon' || exit
        done
        rm evergated && echo text >evergated && ./evergate check 2>&1 | grep 'not executable'"#;
    let program = std::fs::canonicalize(binary()?)?;
    run(&[
        "sh",
        "-c",
        script,
        &program.to_string_lossy(),
        &directory.path().to_string_lossy(),
    ])
    .map(drop)
}
