//! Tests against Net-SNMP and snmpsim.

use crate::api::SourceTest;
use crate::polling::trial::testing::{lines, poll, source};
use peermon_testbed::{free_address, python_environment, require_program};
use serde_json::{Value, json};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

const TIMEOUT: Duration = Duration::from_mins(1);

/// Kills a process on drop.
struct Server(Child);

impl Drop for Server {
    fn drop(&mut self) {
        self.0.kill().ok();
        self.0.wait().ok();
    }
}

fn definition(kind: &str, address: &str, mut options: Value) -> Value {
    options["kind"] = kind.into();
    options["name"] = "d".into();
    options["target"] = address.into();
    options
}

/// Starts an agent and waits until it answers.
async fn start(command: &mut Command, address: &str) -> Server {
    let server = Server(command.stdout(Stdio::null()).spawn().unwrap());
    let options = json!({"profile": "none", "timeout": "2s"});
    let start = Instant::now();
    let probe = definition("snmp", address, options);
    while let Some(error) = poll(probe.clone()).await.error {
        assert!(start.elapsed() < TIMEOUT, "{error}");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    server
}

#[track_caller]
fn assert_has(test: &SourceTest, starts: &[&str]) {
    assert_eq!(test.error, None);
    let lines = lines(test);
    for start in starts {
        let is_found = lines
            .iter()
            .any(|line| format!("{line};").starts_with(start));
        assert!(is_found, "{start} is not in {lines:#?}");
    }
}

#[tokio::test]
#[ignore = "system: needs Net-SNMP"]
async fn snmpd_answers_every_version() {
    let Some(snmpd) = require_program("snmpd", "snmpd") else {
        return;
    };
    let directory = tempfile::tempdir().unwrap();
    let address = free_address().unwrap().to_string();
    let config = directory.path().join("test.conf");
    let text = "rocommunity public\nsysLocation rack 7\n\
        createUser new SHA-256 first-secret AES second-secret\nrouser new priv\n\
        createUser old MD5 first-secret DES second-secret\nrouser old priv\n";
    std::fs::write(&config, text).unwrap();
    let mut command = Command::new(snmpd);
    command.args(["-f", "-C", "-Ln", "-I", "-smux", "-c"]);
    command.arg(&config).arg(&address).env("MIBS", "");
    command.env("SNMP_PERSISTENT_DIR", directory.path());
    let _server = start(&mut command, &address).await;

    let user = |name, auth, privacy, password| {
        json!({"user": name, "auth_protocol": auth, "auth_password": password,
            "priv_protocol": privacy, "priv_password": "second-secret"})
    };
    for mut options in [
        json!({"version": 1}),
        json!({"version": "2c", "community": "public"}),
        user("new", "sha256", "aes", "first-secret"),
        user("old", "md5", "des", "first-secret"),
    ] {
        options["profile"] = "all".into();
        options["timeout"] = "60s".into();
        options["oids"] = json!([
            {"metric": "forwarding", "oid": ".1.3.6.1.2.1.4.1.0"},
            {"metric": "absent", "oid": "1.3.6.1.2.1.4.999.0"},
            {"metric": "kind", "oid": "1.3.6.1.2.1.2.2.1.3", "names": "1.3.6.1.2.1.2.2.1.2",
                "scale": 0.5},
        ]);
        let test = poll(definition("snmp", &address, options)).await;
        let expected = [
            r#"d port.up{port="lo"} 1;"#,
            r#"d port.rx.bytes{port="lo"} "#,
            r#"d kind{row="lo"} 12;"#,
            "d forwarding ",
            "d host.load.1 ",
            "d host.mem.total ",
        ];
        assert_has(&test, &expected);
        assert_eq!(test.facts["d"]["location"], "rack 7");
        assert!(test.warnings.concat().contains("no 1.3.6.1.2.1.4.999.0"));
    }

    for (mut options, cause) in [
        (json!({"community": "wrong-secret"}), "the community"),
        (
            user("new", "sha256", "aes", "wrong-secret"),
            "the passwords",
        ),
        (user("nobody", "sha256", "aes", "wrong-secret"), "`user`"),
    ] {
        options["timeout"] = "3s".into();
        let test = poll(definition("snmp", &address, options)).await;
        let error = test.error.unwrap();
        assert!(
            error.contains(cause) && !error.contains("secret"),
            "{error}"
        );
    }
}

/// Returns snmpsim's data for a switch with these indices, names and 64-bit byte counts.
fn switch(ports: [(u32, &str, Option<u64>); 3]) -> String {
    let mut records = Vec::new();
    for (index, name, bytes) in ports {
        let mut add = |column: u32, value: &str| match column {
            ..100 => records.push((column, index, format!("2.2.1.{column}.{index}|{value}"))),
            _ => records.push((
                column,
                index,
                format!("31.1.1.1.{}.{index}|{value}", column - 100),
            )),
        };
        add(5, "66|4294967295");
        add(8, "2|1");
        add(10, "65|99");
        add(101, &format!("4|{name}"));
        add(115, "66|100000");
        add(118, "4|uplink");
        bytes.inspect(|bytes| add(106, &format!("70|{bytes}")));
    }
    records.sort();
    let lines = records.iter().map(|r| format!("1.3.6.1.2.1.{}\n", r.2));
    lines.collect()
}

#[tokio::test]
#[ignore = "system: needs packages from PyPI"]
async fn ports_keep_their_series_when_indices_change() {
    let Some(bin) = python_environment(&["snmpsim==1.2.2", "pysmi", "cryptography"]) else {
        return;
    };
    let directory = tempfile::tempdir().unwrap();
    let address = free_address().unwrap().to_string();
    let path = |name: &str| directory.path().join(name).display().to_string();
    let before = switch([(1, "a", Some(10)), (2, "lo", Some(20)), (3, "lo", None)]);
    let after = switch([(7, "a", Some(15)), (2, "lo", None), (3, "lo", None)]);
    std::fs::write(path("public.snmprec"), before).unwrap();
    std::fs::write(path("after.snmprec"), after).unwrap();
    let mut command = Command::new(bin.join("snmpsim-command-responder"));
    command.env("SNMPSIM_ALLOW_ROOT", "true").args([
        format!("--data-dir={}", path("")),
        format!("--cache-dir={}", path("cache")),
        format!("--agent-udpv4-endpoint={address}"),
        "--logging-method=null".into(),
    ]);
    let _server = start(&mut command, &address).await;

    // snmpsim chooses the data file by the community.
    let options = json!({"community": format!("file:{}", path("secret")), "timeout": "60s"});
    let (mut switch, env) = source(definition("snmp", &address, options));
    let mut poll = async |community| {
        std::fs::write(path("secret"), community).unwrap();
        env.report(crate::polling::source::poll(&mut *switch, &env).await)
    };
    let expected = [
        r#"d port.up{alias="uplink",port="a"} 1;"#,
        r#"d port.speed{port="a"} 12500000000;"#,
        r#"d port.rx.bytes{port="a"} 10;"#,
        r#"d port.rx.bytes{port="lo#2"} 20;"#,
        r#"d port.rx.bytes{port="lo#3"} 99;"#,
    ];
    assert_has(&poll("public").await, &expected);
    let test = poll("after").await;
    assert_has(&test, &[r#"d port.rx.bytes{port="a"} 15;"#]);
    assert!(!lines(&test).concat().contains(r#"bytes{port="lo#2"}"#));
}

#[tokio::test]
#[ignore = "system: needs Net-SNMP"]
async fn traps_and_informs_become_events() {
    let Some(snmptrap) = require_program("snmptrap", "snmp") else {
        return;
    };
    let directory = tempfile::tempdir().unwrap();
    let address = free_address().unwrap().to_string();
    let options = json!({"community": "campus", "user": "u",
        "auth_password": "first-secret", "priv_password": "second-secret"});
    let (mut listener, env) = source(definition("snmptrap", &address, options));

    let send = async |options: &str, trap: &str| {
        let mut command = tokio::process::Command::new(&snmptrap);
        command.env("MIBS", "");
        command.env("SNMP_PERSISTENT_DIR", directory.path());
        command.args(options.split(' ')).arg(&address);
        let output = command.args(trap.split(' ')).output().await.unwrap();
        assert!(output.status.success(), "{options}: {output:?}");
    };
    let client = async {
        let link_down = "0 1.3.6.1.6.3.1.1.5.3 1.3.6.1.2.1.2.2.1.1.4 i 4";
        let v3 = "-v 3 -u u -l authPriv -a SHA -A first-secret -x AES -X second-secret";
        // An inform is repeated until it is acknowledged, so these bracket the traps.
        send("-Ci -t 5 -r 12 -v 2c -c campus", link_down).await;
        send("-v 2c -c campus", link_down).await;
        send("-v 1 -c campus", "1.3.6.1.4.1.8072 127.0.0.1 6 17 0").await;
        send(&format!("{v3} -e 0x8000000001020304"), link_down).await;
        send("-v 2c -c public", "0 1.3.6.1.4.1.666").await;
        send(
            "-v 3 -u u -l noAuthNoPriv -e 0x8000000001020305",
            "0 1.3.6.1.4.1.666",
        )
        .await;
        send(&format!("-Ci -t 5 -r 12 {v3}"), link_down).await;
    };
    tokio::select! {
        biased;
        result = listener.run(&env) => panic!("{result:?}"),
        () = client => {}
    }

    let test = env.report(Ok(()));
    let messages: Vec<_> = test.events.iter().map(|event| &*event.message).collect();
    let down = "linkDown 1.3.6.1.2.1.2.2.1.1.4=4";
    assert_eq!(messages, [down, down, "1.3.6.1.4.1.8072.0.17", down, down]);
    assert_eq!(test.events[4].data["inform"], true);
    assert!(test.warnings.concat().contains("refused a trap"));
}
