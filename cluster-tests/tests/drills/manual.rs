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
