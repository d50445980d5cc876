//! An import loses nothing without being asked to.

use super::{PROGRAM, expect_error};
use anyhow::Result;
use peermon_testbed::{LoopbackCluster, contains};

fn started() -> Result<LoopbackCluster> {
    let mut lab = LoopbackCluster::new(PROGRAM)?;
    lab.start("")?;
    Ok(lab)
}

#[test]
fn other_file_replaces_jobs_only_if_asked() -> Result<()> {
    let lab = started()?;
    let write = |file, job: &str, port: u16| {
        let job =
            format!("{{job_name: {job}, static_configs: [{{targets: ['127.0.0.1:{port}']}}]}}");
        lab.write(file, &format!("scrape_configs: [{job}]"))
    };
    write("first.yml", "web", 1)?;
    lab.shell(0, "import first.yml")?;

    write("second.yml", "db", 1)?;
    expect_error(
        &lab,
        "import second.yml --partial",
        "would remove its scrape job web",
    )?;
    write("second.yml", "web", 2)?;
    expect_error(&lab, "import second.yml", "would change its scrape job web")?;

    // An edit of the same file needs no option, and neither does a move.
    write("first.yml", "mail", 1)?;
    contains(
        &lab.shell(0, "import ./first.yml")?,
        "Removed scrape job web",
    )?;
    write("moved.yml", "mail", 1)?;
    contains(&lab.shell(0, "import moved.yml")?, "0 changes")?;

    contains(
        &lab.shell(0, "import second.yml --replace")?,
        "Removed scrape job mail",
    )
}

#[test]
fn query_offset_is_dropped_only_with_partial() -> Result<()> {
    let lab = started()?;
    lab.write(
        "rules.yml",
        "groups: [{name: a, query_offset: 1m, rules: [{alert: A, expr: up == 7}]}]",
    )?;
    expect_error(&lab, "import rules.yml", "lacks `query_offset`")?;
    contains(&lab.shell(0, "import rules.yml --partial")?, "Added rule A")
}

#[test]
fn other_dashboard_with_the_same_name_is_replaced_only_if_asked() -> Result<()> {
    let lab = started()?;
    lab.write("main.json", r#"{"title": "Web", "rows": []}"#)?;
    lab.shell(0, "dashboard import main.json")?;
    contains(&lab.shell(0, "dashboard import main.json")?, "Replaced")?;

    lab.write("main.json", r#"{"title": "Mail", "rows": []}"#)?;
    expect_error(&lab, "dashboard import main.json", "add --replace")?;
    contains(
        &lab.shell(0, "dashboard import main.json --replace")?,
        "Replaced",
    )
}
