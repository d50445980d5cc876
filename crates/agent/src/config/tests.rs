use super::derived::node_name_from_host;
use super::file::File;
use super::*;
use peermon_model::NodeName;
use peermon_options::syntax::{Boolean, Integer, Syntax};
use peermon_options::{OptionSpec, options};
use peermon_runtime::Feature;
use proptest::prelude::*;
use std::collections::BTreeMap;
use std::time::Duration;

#[derive(serde::Deserialize)]
#[serde(deny_unknown_fields)]
struct Poller {
    #[serde(rename = "port")]
    _port: u16,
}

options! {
    "cache." => struct Cache {
        /// Whether to cache.
        #[serde(with = "Boolean")]
        enabled: bool = true, Restart;

        /// Number of entries.
        #[serde(with = "Integer::<u32, 1, 100>")]
        entries: u32 = 10, Reload;
    }
}

const FEATURES: Features = Features(&[Feature {
    name: "test",
    options: &[
        Cache::OPTIONS,
        &[OptionSpec::tables::<Vec<Poller>>("poll", "Pollers.")],
    ],
    start: |_| (),
}]);

fn defaults() -> Config {
    Config {
        features: FEATURES,
        ..Config::default()
    }
}

fn parse_file(text: &str) -> Result<Config, ConfigError> {
    let file = File {
        path: "p.toml".into(),
        text: text.into(),
    };
    let mut config = defaults();
    config.apply_file(&file, &mut BTreeMap::new())?;
    validate::check(&config)?;
    Ok(config)
}

fn load(
    flags: &Overrides,
    file: Option<&str>,
    variables: &[(&str, &str)],
) -> Result<Config, ConfigError> {
    let dir = crate::testing::TempDir::new();
    let paths = DefaultPaths {
        config: dir.path().join("peermon.toml"),
        ..DefaultPaths::system()
    };
    if let Some(text) = file {
        std::fs::write(&paths.config, text).expect("writing the file");
    }
    Config::load_with(
        flags,
        &paths,
        variables.iter().map(|(k, v)| ((*k).into(), (*v).into())),
    )
}

/// Uncomments every option in the sample.
fn uncommented(sample: &str) -> String {
    let option = |l: &str| l.starts_with('#') && l.len() > 1 && !l[1..].starts_with([' ', '#']);
    sample
        .lines()
        .map(|l| if option(l) { &l[1..] } else { l })
        .collect::<Vec<_>>()
        .join("\n")
}

#[test]
fn sample_matches_defaults() {
    let text = uncommented(&sample(Features::default()));
    assert_eq!(parse_file(&text).expect("the sample is valid"), defaults());
    for option in Config::default()
        .options()
        .iter()
        .filter(|o| o.example().is_none())
    {
        assert!(
            text.lines()
                .any(|l| l.starts_with(&format!("{} = ", option.key))),
            "{} is not in the sample",
            option.key
        );
        assert!(
            !option.help.is_empty() && option.help.lines().all(|l| l.len() <= 125),
            "{}",
            option.key
        );
    }
}

#[test]
fn sample_examples_are_valid() {
    for option in defaults().options() {
        if let Some(example) = option.example() {
            let config = parse_file(example).unwrap_or_else(|e| panic!("{}: {e}", option.key));
            assert_ne!(config.get(option), defaults().get(option), "{}", option.key);
        }
    }
}

#[test]
fn flags_override_environment_and_file() {
    let check = |flags: &Overrides, file, variables: &[(&str, &str)], rate_max: f64| {
        assert_eq!(
            load(flags, file, variables)
                .expect("valid input")
                .engine
                .rate_max,
            rate_max
        );
    };
    let file = Some("[gossip]\nrate_max = \"20kB\"\n");
    let mut flag = Overrides::default();
    flag.set("gossip.rate_max", "40kB");

    check(&Overrides::default(), None, &[], 256e3);
    check(&Overrides::default(), file, &[], 20e3);
    check(
        &Overrides::default(),
        file,
        &[("PEERMON_GOSSIP_RATE_MAX", "30kB")],
        30e3,
    );
    check(&flag, file, &[("PEERMON_GOSSIP_RATE_MAX", "30kB")], 40e3);
}

#[test]
fn parses_all_value_types() {
    let config = parse_file(
        r#"
        name = "node-1"
        period = "500ms"
        cpu_budget = "1.5 %"
        join = ["10.0.0.1", "seed.lab:7000"]
        listen_only = true
        sample_source = "replay:/tmp/a@b@90s"
        [gossip]
        listen = ["127.0.0.1:0"]
        allow = ["10.0.0.0/8"]
        members_max = 50
        [discovery]
        enabled = false
        [api]
        http = ""
        socket = ""
        [log]
        level = "debug"
        format = "json"
        [collector_periods]
        fans = "1m"
        cpu = "5s"
        [labels]
        rack = "r1"
        slot = 7
        [[notice]]
        topic = "maintenance"
        text = "soon"
        [[vital]]
        metric = "sda.busy"
        series = 'peermon_disk_device_busy_ratio{device="sda"}'
        unit = "ratio"
        "#,
    )
    .expect("valid input");

    assert_eq!(
        config.node.name.as_ref().map(NodeName::as_str),
        Some("node-1")
    );
    assert_eq!(config.engine.period, Duration::from_millis(500));
    assert_eq!(
        config.collect.sample_source,
        ValueSource::Replay {
            trace: "/tmp/a@b".into(),
            offset: Duration::from_secs(90)
        }
    );
    assert_eq!(config.node.join[1], Seed::Name("seed.lab".into(), 7000));
    let periods = config
        .collect
        .collector_periods
        .iter()
        .map(|(k, d)| (k.as_str(), d.as_secs()));
    assert_eq!(
        (periods.collect::<Vec<_>>(), config.collect.cpu_budget),
        (vec![("cpu", 5), ("fans", 60)], Some(0.015))
    );
    assert_eq!(
        (
            config.engine.listen_only,
            config.engine.discovery,
            config.api.http,
            config.api.socket.clone()
        ),
        (true, false, None, None)
    );
    assert_eq!(config.facts().label("slot"), Some("7"));
    assert_eq!(
        (
            config.record.notice.len(),
            config.record.vital.len(),
            config.engine.members_max
        ),
        (1, 1, 50)
    );
    assert_eq!(
        (config.log.level, config.log.format),
        (LogLevel::Debug, LogFormat::Json)
    );
}

#[test]
fn printed_config_round_trips() {
    let to_toml = |config: &Config| config.lines().join("\n");
    let examples: String = defaults()
        .options()
        .into_iter()
        .filter_map(OptionSpec::example)
        .map(|e| format!("{e}\n"))
        .collect();
    let floor = "[[vital]]\nmetric = \"x\"\nunit = \"bytes/s\"\nfloor = 0.5\n";
    let more = "budget = \"0\"\njoin = [\"a.lab\"]\nsample_source = \"replay:x@90s\"\nwithout_collectors \
                = [\"users\"]\ncpu_budget = \"off\"\ngossip.allow = [\"10.0.0.0/8\"]\ndns.listen \
                = [\"127.0.0.1:53\"]\ndns.zone = \"a.b\"\ndns.name_servers = [\"c.d\"]\ndns.allow \
                = [\"10.0.0.0/8\"]\n";
    for text in [
        String::new(),
        format!("{more}{examples}{floor}[[poll]]\nport = 1"),
    ] {
        let config = parse_file(&text).expect("valid input");
        let reparsed = parse_file(&to_toml(&config)).expect("valid input");
        assert_eq!(reparsed.lines(), config.lines());
        // Printing makes the defaults of features explicit.
        let sections = config.sections.clone();
        assert_eq!(
            Config {
                sections,
                ..reparsed
            },
            config
        );
    }
}

#[test]
fn zero_budget_is_accepted() {
    for text in ["budget = 0", "budget = \"0\""] {
        assert_eq!(parse_file(text).expect(text).engine.budget, 0);
    }
}

#[test]
fn errors_describe_problem_and_location() {
    // (file contents, expected fragments of the error message)
    let cases: &[(&str, &[&str])] = &[
        (
            "nmae = \"x\"",
            &["p.toml line 1", "\"nmae\"", "did you mean \"name\"?"],
        ),
        (
            "\n[gossip]\n\nrate_mx = \"1kB\"",
            &["line 4", "\"gossip.rate_mx\"", "\"gossip.rate_max\""],
        ),
        (
            "[gosip]\nlisten = []",
            &["line 1", "\"gosip\"", "\"gossip\""],
        ),
        ("rate_max = \"1kB\"", &["\"gossip.rate_max\""]),
        ("zzzzzz = 1", &["--print-sample-config"]),
        (
            "period = \"5 parsecs\"",
            &["line 1", "period", "125ms", "16s", "parsecs"],
        ),
        ("period = true", &["must be a duration"]),
        ("period = \"300ms\"", &["1/64"]),
        ("name = \"a b\"", &["line 1", "not a node name"]),
        ("name = \"unclosed", &["line 1", "not valid TOML"]),
        ("\n\n= 3", &["line 3", "not valid TOML"]),
        ("gossip = 3", &["\"gossip\""]),
        ("sample_source = \"replay:\"", &["replay:TRACE"]),
        ("sample_source = \"ganglia\"", &["replay:TRACE"]),
        ("join = [\"10.0.0\"]", &["HOST:PORT", "10.0.0"]),
        ("[gossip]\nlisten = [\"127.0.0.1\"]", &["ADDRESS:PORT"]),
        ("[gossip]\nlisten = []", &["is empty"]),
        ("[gossip]\nmembers_max = 1", &["from 2 to 65534"]),
        (
            "[gossip]\nmembers_max = 99999999999999999999",
            &["line 2", "99999999999999999999"],
        ),
        ("[gossip]\nhide_after = \"2d\"", &["remove_after"]),
        (
            "[gossip]\nadvertise = [\"0.0.0.0:1\"]",
            &["specific address"],
        ),
        ("[discovery]\ngroup = \"10.0.0.1:5\"", &["multicast"]),
        ("[api]\nhttp = \"0.0.0.0:80\"", &["api.token_file"]),
        (
            "[dns]\nlisten = [\"127.0.0.1:53\"]",
            &["dns.zone", "cluster.example.org"],
        ),
        ("[dns]\nttl = \"1500ms\"", &["whole seconds"]),
        ("[dns]\nanswers = 17", &["from 1 to 16"]),
        (
            "[log]\nlevel = \"loud\"",
            &["error, warn, info, debug, trace"],
        ),
        ("[labels]\n\"a b\" = \"x\"", &["label", "a b"]),
        ("cpu_budget = \"2\"", &["0.05%", "100%"]),
        (
            "cpu_budget = \"0.01%\"",
            &["a percentage from 0.05% to 100%"],
        ),
        (
            "cpu_budget = 1",
            &["a percentage from", "\"off\" for no limit"],
        ),
        (
            "budget = \"12 miles\"",
            &["a size from 500B to 1GB", "12 miles", "\"0\" for no limit"],
        ),
        ("budget = 3", &["500B"]),
        (
            "without_collectors = [\"fan\"]",
            &["unknown collector", "did you mean \"fans\"?"],
        ),
        (
            "[collector_periods]\nworklaods = \"1m\"",
            &["\"worklaods\"", "did you mean \"workloads\"?"],
        ),
        (
            "[collector_periods]\nqqqqqqqqqq = \"1m\"",
            &["qqq", "cpu, load, procs"],
        ),
        (
            "[collector_periods]\nfans = \"2h\"",
            &["\"fans\"", "from 125ms to 1h"],
        ),
        (
            "[collector_periods]\ncpu = \"30s\"",
            &["\"cpu\"", "from 125ms to 10s", "provides vitals"],
        ),
        (
            "[collector_periods]\ncpu = true",
            &["\"cpu\"", "a duration"],
        ),
        ("collector_periods = \"cpu\"", &["NAME=PERIOD"]),
        (
            "probes.without = ['shh']",
            &["self-probe", "did you mean \"ssh\"?"],
        ),
        (
            "probes.write = ['tmp']",
            &["probes.write must be an absolute path"],
        ),
        (
            "[labels]\na = 1\nb = []\nc = 3",
            &["line 3", "\"b\" must be a string"],
        ),
        (
            "[[poll]]\nport = 1\n# comment\n[[poll]]\nport = 'x'\n[[poll]]\nport = 3",
            &["line 5: poll is invalid: invalid type"],
        ),
        (
            "[[poll]]\nport = 1\n[[poll]]\nport = 2\nhost = 1",
            &["line 5: poll is invalid: unknown field `host`"],
        ),
        (
            "[[poll]]\nport = 1\n[[poll]]\n[[poll]]\nport = 3",
            &["line 3: poll is invalid: missing field `port`"],
        ),
        ("[cache]\n\nentries = 0", &["line 3: cache.entries must be"]),
        ("cache.entires = 1", &["did you mean \"cache.entries\""]),
        ("[[pol]]", &["did you mean \"poll\""]),
        ("[[notice]]\ntopic = \"t\"", &["missing field `text`"]),
        (
            "[[notice]]\ntopic = \"t\"\ntext = \"x\"\nwhen = 3",
            &["line 4", "unknown field `when`"],
        ),
        (
            "[[vital]]\nmetric = \"cpu.busy\"\nunit = \"ratio\"",
            &["built-in"],
        ),
        (
            "[[vital]]\nmetric = \"x\"\nunit = \"furlongs\"",
            &["furlongs", "celsius"],
        ),
        ("[[vital]]\nmetric = \"x\"\nunit = \"bytes\"", &["floor"]),
        (
            "[[vital]]\nmetric = \"x\"\nunit = \"ratio\"\nfile = \"x\"",
            &["absolute path"],
        ),
        (
            "[[vital]]\nmetric = \"x\"\nunit = \"ratio\"\nfactor = 2",
            &["without `file`"],
        ),
        (
            "[[vital]]\nmetric = \"x{a=b}\"\nunit = \"ratio\"",
            &["selector in `series`"],
        ),
        (
            "[[vital]]\nmetric = \"x\"\nunit = \"ratio\"\nseries = \"y{\"",
            &["invalid selector"],
        ),
        (
            "[[vital]]\nmetric = \"x\"\nunit = \"ratio\"\nseries = \"y\"\nfile = \"/y\"",
            &["both `series` and `file`"],
        ),
    ];

    for (text, expected) in cases {
        let message = parse_file(text).expect_err(text).to_string();
        for fragment in *expected {
            assert!(
                message.contains(fragment),
                "{text:?}: expected {fragment:?} in {message:?}"
            );
        }
    }
}

#[test]
fn errors_identify_variable_or_flag() {
    let none = Overrides::default();
    let message = load(&none, None, &[("PEERMON_PERIOD", "often")])
        .expect_err("invalid input")
        .to_string();
    assert!(
        message.contains("PEERMON_PERIOD") && message.contains("often"),
        "{message}"
    );

    let mut flag = Overrides::default();
    flag.set("gossip.listne", "x");
    let message = load(&flag, None, &[])
        .expect_err("invalid input")
        .to_string();
    assert!(
        message.contains("command line") && message.contains("gossip.listen"),
        "{message}"
    );

    let config = load(
        &none,
        None,
        &[
            ("PEERMON_JOIN", "10.0.0.1, 10.0.0.2"),
            ("PEERMON_LABELS", "a=1,b=2"),
            ("PEERMON_COLLECTOR_PERIODS", "fans=2m,users=3s"),
            ("PEERMON_TYPO", ""),
        ],
    )
    .expect("valid input");
    assert_eq!(
        (
            config.node.join.len(),
            config.record.labels.len(),
            config.collect.collector_periods.len()
        ),
        (2, 2, 2)
    );
    assert!(config.origin.expect("loaded").warnings[0].contains("PEERMON_TYPO"));
}

#[test]
fn only_explicit_config_file_must_exist() {
    let named = Overrides {
        config: Some("/nonexistent/peermon.toml".into()),
        ..Overrides::default()
    };
    let message = load(&named, None, &[])
        .expect_err("file is missing")
        .to_string();
    assert!(message.contains("/nonexistent/peermon.toml"), "{message}");
    load(&Overrides::default(), None, &[]).expect("defaults");
}

#[test]
fn reload_rereads_file() {
    let dir = crate::testing::TempDir::new();
    let file = dir.path().join("c.toml");
    std::fs::write(&file, "[labels]\na = \"1\"").expect("write file");
    let mut flags = Overrides {
        config: Some(file.clone()),
        ..Overrides::default()
    };
    flags.set("name", "n");
    let config = Config::load(&flags).expect("valid input");

    std::fs::write(&file, "period = \"2s\"\n[labels]\na = \"2\"").expect("write file");
    let reloaded = config.reload().expect("valid input");
    assert_eq!(
        (
            reloaded.record.labels["a"].as_str(),
            reloaded.node.name.as_ref().map(NodeName::as_str)
        ),
        ("2", Some("n"))
    );
    assert_eq!(config.restart_needed(&reloaded), ["period"]);

    let mut running = config.clone();
    running.copy_reloadable(&reloaded);
    assert_eq!(
        (&running.engine, &running.record),
        (&config.engine, &reloaded.record)
    );

    std::fs::write(&file, "period = true").expect("write file");
    config.reload().expect_err("invalid input");

    // Opening a FIFO without a writer blocks, like a hung network file system.
    std::fs::remove_file(&file).expect("removed");
    rustix::fs::mknodat(
        rustix::fs::CWD,
        &file,
        rustix::fs::FileType::Fifo,
        rustix::fs::Mode::RWXU,
        0,
    )
    .expect("create FIFO");
    let message = config.reload().expect_err("read times out").to_string();
    assert!(
        message.contains("c.toml") && message.contains("timed out"),
        "{message}"
    );
    std::fs::write(&file, "").expect("unblock the reader");
}

#[test]
fn feature_options_follow_the_environment_and_reloads() {
    let flags = Overrides {
        features: FEATURES,
        ..Overrides::default()
    };
    let cache = |config: &Config| -> (bool, u32) {
        let cache: Cache = config.sections["cache"].clone().try_into().expect("valid");
        (cache.enabled, cache.entries)
    };
    let file = Some("[cache]\nenabled = false\nentries = 2");
    let mut running = load(&flags, file, &[("PEERMON_CACHE_ENTRIES", "3")]).expect("valid input");
    assert_eq!(cache(&running), (false, 3));

    let reloaded = load(&flags, None, &[]).expect("valid input");
    assert_eq!(running.restart_needed(&reloaded), ["cache.enabled"]);
    running.copy_reloadable(&reloaded);
    assert_eq!(cache(&running), (false, 10));
}

#[test]
fn cluster_overrides_replace_local_values() {
    let file = Some("labels = { rack = 'a', row = 'b' }");
    let variables = [("PEERMON_PROBES_WITHOUT", "ssh, all")];
    let local = load(&Overrides::default(), file, &variables).expect("valid input");
    let overrides = [
        ("labels.rack", "c"),
        ("cpu_budget", "lots"),
        ("period", "2s"),
    ];
    let overrides = overrides.map(|(key, value)| (key.into(), value.into()));

    let (config, values) = cluster::apply(&local, &overrides.into());
    assert_eq!(config.facts().label("rack"), Some("c"));
    assert_eq!(
        (&config.engine, &config.collect),
        (&local.engine, &local.collect)
    );

    let report: String = values
        .iter()
        .map(|v| format!("{} {} {} {:?}\n", v.key, v.value, v.source, v.error))
        .collect();
    for expected in [
        "cpu_budget 1% default Some(\"cpu_budget must be",
        "labels.rack c cluster None",
        "labels.row b file None",
        "probes.without ssh,all environment None",
        "cannot be set at run time",
    ] {
        assert!(report.contains(expected), "{expected} is not in {report}");
    }
}

/// A signed setting must not be able to make a node read a file or run a program.
#[test]
fn only_reviewed_options_can_be_set_by_the_cluster() {
    assert_eq!(
        cluster_keys().join(" "),
        "forget_after without_collectors cpu_budget collector_periods.NAME probes.without probes.cpu_window \
         log.level labels.NAME"
    );
}

#[test]
fn host_names_are_sanitised() {
    for (host, name) in [
        ("node-1.lab", "node-1.lab"),
        ("", "unnamed"),
        ("a b/ö", "a-b--"),
        ("/.-x", "x"),
        ("..", "unnamed"),
        (&"x".repeat(80), &"x".repeat(63)),
    ] {
        assert_eq!(node_name_from_host(host).as_str(), name);
    }
}

/// Generates lines that resemble configuration, some of them valid.
fn lines() -> impl Strategy<Value = String> {
    let keys = prop::sample::select(
        defaults()
            .options()
            .iter()
            .map(|o| o.key)
            .chain(["gossip", "[gossip]", "[[notice]]", "[labels]", "x"])
            .collect::<Vec<_>>(),
    );
    let values = prop_oneof![
        Just("\"1s\"".to_string()),
        any::<i64>().prop_map(|n| n.to_string()),
        any::<f64>().prop_map(|x| format!("{x:?}")),
        ".{0,12}",
        "\"[ -~]{0,20}\"",
        Just("[[1, 2], {a = 3}]".to_string()),
        Just("{ topic = \"a\", text = \"b\" }".to_string()),
        Just("1979-05-27T07:32:00Z".to_string()),
    ];
    (keys, prop::sample::select(vec!["=", "", ".x="]), values)
        .prop_map(|(k, eq, v)| format!("{k}{eq}{v}"))
}

proptest! {
    #[test]
    fn arbitrary_file_does_not_panic(text in prop_oneof![
        "(?s).{0,200}",
        prop::collection::vec(lines(), 0..8).prop_map(|l| l.join("\n")),
    ]) {
        drop(parse_file(&text).map_err(|e| e.to_string()));
    }

    #[test]
    fn arbitrary_variable_does_not_panic(which in 0..defaults().options().len(), value in ".{0,40}") {
        drop(defaults().set(defaults().options()[which].key, value.into()));
    }
}

#[test]
fn vital_is_the_highest_of_its_series() {
    use peermon_model::{Metric, Sample, Samples, Unit};
    use peermon_options::syntax::Syntax;

    static BUSY: Metric = Metric::gauge("busy", Unit::Ratio, "").with_labels(&["device"]);
    let disks = [("sda", 0.1), ("sdb", 0.2), ("vda", 0.9)];
    let round = Samples {
        list: disks
            .map(|(disk, value)| Sample::labelled(&BUSY, [disk], value))
            .into(),
        ..Samples::default()
    };

    for (series, expected) in [
        ("busy{device=sda}", Some(0.1)),
        ("busy{device=sd*}", Some(0.2)),
        ("busy{device=sdc}", None),
    ] {
        let table = format!("metric = 'x'\nunit = 'ratio'\nseries = '{series}'");
        let table: toml::Table = table.parse().expect("valid TOML");
        let vital = super::tables::VitalTable::parse(&table.into()).expect("a valid vital");
        let selected = Samples {
            list: Vec::from_iter(vital.selected_sample("n1", &round)),
            ..Samples::default()
        };
        assert_eq!(selected.value("x"), expected, "{series}");
    }
}
