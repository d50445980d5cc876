use super::cases::{PEERMON_FAST, WAVE};
use super::*;

fn args(line: &str) -> impl Iterator<Item = String> {
    line.split_whitespace()
        .map(String::from)
        .collect::<Vec<_>>()
        .into_iter()
}

#[test]
fn options_are_parsed_and_validated() {
    let options = parse(args(
        "--nodes 50,2200 --only wave,push --runs full-rows --seed 7 --jobs 3 --threads 2 --watch \
         60 --loss 5 --out x",
    ))
    .unwrap();
    assert_eq!(
        (options.runs, options.loss_max, options.threads),
        (vec![Run::FullRows], 0.05, 2)
    );
    assert_eq!(
        (options.nodes, options.only, options.seed),
        (vec![50, 2200], vec![WAVE, PUSH], 7)
    );

    let jobs = ["--nodes 2200", "--nodes 50,10000", "--jobs 2 --nodes 10000"]
        .map(|line| parse(args(line)).unwrap().jobs);
    assert_eq!(jobs, [2, 1, 2], "large clusters should default to one job");

    for (line, expected) in [
        ("--nodes 9", "from 10 to 10000"),
        ("--nodes fifty", "\"fifty\" is not a number"),
        ("--only serf", "expected one of wave, peermon-10s"),
        (
            "--runs none",
            "expected one of losses, heavy-losses, events",
        ),
        ("--seed", "--seed needs a value"),
        ("--fast 1", "unknown option --fast"),
    ] {
        let error = format!("{:#}", parse(args(line)).unwrap_err());
        assert!(error.contains(expected), "{line}: {error}");
    }
}

#[test]
fn inapplicable_runs_are_rejected() {
    let options = parse(args("--nodes 10000 --only wave --runs heavy-losses")).unwrap();
    let plan = Plan {
        seed: 1,
        watch: Duration::ZERO,
        loss_max: 0.2,
        threads: 1,
        brief: true,
    };
    let error = measure(
        &mut Figures::default(),
        &options,
        &plan,
        Path::new("nowhere"),
    )
    .unwrap_err();
    assert!(error.to_string().contains("nothing to measure"), "{error}");
}

#[test]
fn small_cluster_produces_all_results_and_report() {
    let directory = std::env::temp_dir().join(format!("peermon-gossip-{}", std::process::id()));
    std::fs::create_dir_all(&directory).unwrap();
    let tsv_path = directory.join("gossip-figures.tsv");
    let options = parse(args("--nodes 10")).unwrap();
    let plan = Plan {
        seed: 1,
        watch: Duration::from_secs(2),
        loss_max: 0.2,
        threads: 1,
        brief: true,
    };
    let mut figures = Figures::default();
    measure(&mut figures, &options, &plan, &tsv_path).unwrap();

    for p in PROTOCOLS {
        let get = |condition: &str, quantity: &str| {
            figures
                .get(10, p.key, condition, quantity)
                .unwrap_or_else(|| panic!("{}: no {condition} {quantity}", p.key))
        };
        let period = p.period.as_secs_f64();
        for (condition, loss) in cases::LOSSES {
            let (mean, p99, max) = (
                get(condition, "age_mean"),
                get(condition, "age_p99"),
                get(condition, "age_max"),
            );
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
    let mut repeated = Figures::default();
    let options = Options {
        only: vec![WAVE, PEERMON_FAST],
        jobs: 1,
        ..options
    };
    measure(&mut repeated, &options, &plan, &tsv_path).unwrap();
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
        page.contains("## 10 nodes")
            && page.contains("gossip-age-bytes.svg")
            && !page.contains("NaN"),
        "{page}"
    );
    for name in ["gossip-age-bytes.svg", "gossip-age-loss.svg"] {
        let plot = std::fs::read_to_string(directory.join(name)).unwrap();
        assert!(
            plot.starts_with("<svg")
                && plot.ends_with("</svg>\n")
                && !plot.contains("NaN")
                && plot.len() < 40_000,
            "{plot}"
        );
    }
    std::fs::remove_dir_all(&directory).unwrap();
}

#[test]
fn push_requires_measured_row_size() {
    let options = parse(
        "--nodes 50 --only peermon-1s,push --runs events"
            .split(' ')
            .map(String::from),
    )
    .expect("options");
    let plan = Plan {
        seed: 1,
        watch: Duration::ZERO,
        loss_max: 0.2,
        threads: 1,
        brief: true,
    };
    let error = measure(
        &mut Figures::default(),
        &options,
        &plan,
        std::path::Path::new("/dev/null"),
    )
    .unwrap_err();
    assert!(format!("{error:#}").contains("--only wave"), "{error:#}");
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
    for (name, plot) in plot::all(&figures) {
        assert!(plot == committed(name), "{name} is out of date");
    }
}
