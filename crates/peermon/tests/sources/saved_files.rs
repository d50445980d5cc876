//! Files as editors and shells on Windows save them.

use super::{PROGRAM, expect_error};
use anyhow::Result;
use peermon_testbed::{LoopbackCluster, contains};

fn with_mark(text: &str) -> Vec<u8> {
    format!("\u{feff}{}", text.replace('\n', "\r\n")).into()
}

fn utf16(text: &str) -> Vec<u8> {
    let marked = format!("\u{feff}{}", text.replace('\n', "\r\n"));
    marked.encode_utf16().flat_map(u16::to_le_bytes).collect()
}

#[test]
fn byte_order_mark_and_utf16_do_not_change_a_file() -> Result<()> {
    for encode in [with_mark, utf16] {
        let mut lab = LoopbackCluster::new(PROGRAM)?;
        lab.start("")?;
        let save = |name, text: &str| std::fs::write(lab.path(name), encode(text));

        save("password", "battery-staple\n")?;
        save(
            "rules.yml",
            "groups: [{name: a, rules: [{alert: Gone, expr: up == 7}]}]\n",
        )?;
        save(
            "prometheus.yml",
            "rule_files: [rules.yml]\n\
             scrape_configs:\n\
             - {job_name: web, basic_auth: {username: u, password_file: password}, static_configs: []}\n",
        )?;
        contains(
            &lab.shell(0, "import prometheus.yml")?,
            "1 scrape job, 1 rule",
        )?;

        let settings = lab.shell(0, "config export")?;
        contains(&settings, "\"stored:battery-staple\"")?;
        save("settings.json", &settings)?;
        lab.shell(0, "config import settings.json --dry-run")?;

        save(
            "token",
            &format!("\n{}", lab.shell(0, "access token add reader")?),
        )?;
        contains(&lab.shell(0, "access --token-file token")?, "reader")?;

        save("web.json", r#"{"title": "Zürich", "rows": []}"#)?;
        contains(
            &lab.shell(0, "dashboard import web.json --dry-run")?,
            "Zürich",
        )?;

        save("values", "42\n")?;
        lab.shell(0, "push app.answer < values")?;
    }
    Ok(())
}

#[test]
fn bad_byte_is_reported_with_its_line() -> Result<()> {
    let mut lab = LoopbackCluster::new(PROGRAM)?;
    lab.start("")?;
    std::fs::write(lab.path("latin"), b"\n\n# Z\xfcrich\n")?;
    for command in [
        "import",
        "config import",
        "dashboard import",
        "access --token-file",
        "daemon --print-config --config",
    ] {
        expect_error(
            &lab,
            &format!("{command} latin"),
            "line 3 is not valid text",
        )?;
    }
    Ok(())
}
