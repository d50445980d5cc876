use super::*;

fn options(line: &str) -> Options {
    Options::try_parse_from(format!("gossip {line}").split_whitespace()).unwrap()
}

fn measure_briefly(options: &Options, tsv_path: &Path) -> Result<Figures> {
    let plan = Plan {
        brief: true,
        ..options.plan()
    };
    let mut figures = Figures::default();
    measure(&mut figures, options, &plan, tsv_path)?;
    Ok(figures)
}

#[test]
fn large_clusters_default_to_one_job() {
    let lines = ["--nodes 2200", "--nodes 50,10000", "--jobs 2 --nodes 10000"];
    assert_eq!(lines.map(|line| options(line).jobs()), [2, 1, 2]);
}

#[test]
fn impossible_selections_are_rejected() {
    let options = options("--nodes 10000 --only wave --runs heavy-losses");
    let error = measure_briefly(&options, Path::new("/dev/null")).unwrap_err();
    assert!(error.to_string().contains("nothing to measure"), "{error}");
}

#[test]
fn small_cluster_produces_all_results_and_report() {
    let directory = std::env::temp_dir().join(format!("peermon-gossip-{}", std::process::id()));
    std::fs::create_dir_all(&directory).unwrap();
    let tsv_path = directory.join("gossip-figures.tsv");
    let figures = measure_briefly(&options("--nodes 10 --watch 2"), &tsv_path).unwrap();

    for p in PROTOCOLS {
        let get = |condition: &str, quantity: &str| {
            figures
                .get(10, p.key, condition, quantity)
                .unwrap_or_else(|| panic!("{}: no {condition} {quantity}", p.key))
        };
        let period = p.period.as_secs_f64();
        for (condition, loss) in cases::LOSSES {
            let mean = get(condition, "age_mean");
            let p99 = get(condition, "age_p99");
            let max = get(condition, "age_max");
            assert!(
                0.0 < mean && mean <= p99 && p99 <= max,
                "{} {condition}: {mean} {p99} {max}",
                p.key
            );
            assert!(
                mean < 3.0 * period && max < 10.0 * period,
                "{} {condition}: {mean} {max}",
                p.key
            );
            assert!(
                get(condition, "redundancy") >= 1.0 && get(condition, "rows_per_new") >= 1.0,
                "{} {condition}",
                p.key
            );
            assert!(
                get(condition, "busiest") >= 1.0 && get(condition, "row_bytes") >= 2.0,
                "{} {condition}",
                p.key
            );
            let received = get(condition, "received") / get(condition, "sent");
            assert!(
                (received - (1.0 - loss)).abs() < 0.05,
                "{} {condition}: delivery ratio {received}",
                p.key
            );
            assert!(
                loss > 0.0
                    || get(condition, "false_down") == 0.0 && get(condition, "rows_missing") == 0.0,
                "{}",
                p.key
            );
        }
        assert!(
            get("crash", "dead_mean") <= get("crash", "dead_worst")
                && get("crash", "dead_worst") < 12.0 * period,
            "{}",
            p.key
        );
        assert!(get("join", "complete") < 12.0 * period, "{}", p.key);
    }

    let wave = |condition, quantity| figures.get(10, "wave", condition, quantity).unwrap();
    assert!(
        wave("loss-0", "age_mean") < 0.6
            && wave("loss-0", "age_max") < 1.3
            && wave("loss-0", "rows_per_new") < 1.1
    );
    assert!(wave("crash", "suspect_worst") < 1.5 && wave("crash", "dead_worst") < 2.6);
    assert!(wave("partition", "fresh") < 2.0 && wave("partition", "down_worst") < 6.0);
    assert_eq!(
        (wave("stalls", "dead"), wave("watch-20", "false_down")),
        (0.0, 0.0)
    );
    // Full rows are larger than typical ones. PeerMon's have a fixed size.
    assert!(wave("full-rows", "row_bytes") > wave("loss-0", "row_bytes"));
    assert_eq!(
        figures.get(10, "peermon-1s", "loss-0", "row_bytes"),
        Some(28.0)
    );

    // Results are saved, and a second run reproduces them.
    assert_eq!(Figures::read(&tsv_path).unwrap().sizes(), [10]);
    let options = options("--nodes 10 --watch 2 --only wave,peermon-1s --jobs 1");
    let repeated = measure_briefly(&options, &tsv_path).unwrap();
    for (protocol, quantity) in [
        ("wave", "sent"),
        ("wave", "age_max"),
        ("peermon-1s", "age_mean"),
    ] {
        assert_eq!(
            repeated.get(10, protocol, "loss-20", quantity),
            figures.get(10, protocol, "loss-20", quantity)
        );
    }

    write(&figures, &directory).unwrap();
    let page = std::fs::read_to_string(directory.join("gossip-figures.md")).unwrap();
    for p in PROTOCOLS {
        assert!(page.contains(&format!("| {} |", p.name)), "{page}");
    }
    assert!(
        page.contains("| 10 |") && page.contains("gossip-age-bytes.svg") && !page.contains("NaN"),
        "{page}"
    );
    let plot = std::fs::read_to_string(directory.join("gossip-age-bytes.svg")).unwrap();
    assert!(
        plot.starts_with("<svg")
            && plot.ends_with("</svg>\n")
            && !plot.contains("NaN")
            && plot.len() < 40_000,
        "{plot}"
    );
    std::fs::remove_dir_all(&directory).unwrap();
}

/// To regenerate the report in a few seconds, run:
///
/// ```text
/// cargo run --release -p peermon-bench gossip --nodes 50 --only wave --runs full-rows
/// ```
#[test]
fn committed_report_matches_committed_results() {
    let docs = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/internals");
    let committed = |name: &str| std::fs::read_to_string(docs.join(name)).expect(name);
    let figures = Figures::read(&docs.join("gossip-figures.tsv")).expect("figures");
    assert!(
        report::markdown(&figures) == committed("gossip-figures.md"),
        "gossip-figures.md is out of date"
    );
    assert!(
        plot::age_bytes(&figures) == committed("gossip-age-bytes.svg"),
        "gossip-age-bytes.svg is out of date"
    );
}
