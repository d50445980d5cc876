//! The budget bounds every query.

use peermon_promql::{Error, FixedBudget, Grid, MemoryStorage, Query, notation};

fn run(text: &str, budget: &FixedBudget) -> Result<(), Error> {
    let mut storage = MemoryStorage::default();
    let values = notation::values("0+1x1000").unwrap();
    for index in 0..200 {
        let labels = notation::labels(&format!("x{{index='{index}'}}")).unwrap();
        storage.load(labels, 1000, &values);
    }
    let grid = Grid::range(0, 1_000_000, 1000).unwrap();
    Query::parse(text)?
        .evaluate(grid, &storage, budget)
        .map(drop)
}

#[test]
fn an_aggregation_holds_one_series_at_a_time() {
    let budget = || FixedBudget::new(200 << 10, usize::MAX);
    assert_eq!(run("sum(rate(x[1m]) * 2)", &budget()), Ok(()));
    for text in [
        "x",
        "sum(x + x)",
        "quantile(0.5, x)",
        "count(count_values('v', x))",
    ] {
        assert!(
            matches!(run(text, &budget()), Err(Error::Limit(_))),
            "{text}"
        );
    }
}

#[test]
fn costly_windows_and_subqueries_are_stopped() {
    for text in [
        "sum(quantile_over_time(0.5, x[1h]))",
        "sum(max_over_time(x[10y:1s]))",
        "max_over_time(vector(1)[1d:1s])",
    ] {
        let result = run(text, &FixedBudget::new(usize::MAX, 2_000_000));
        assert!(matches!(result, Err(Error::Limit(_))), "{text}");
    }
}

#[test]
fn nested_label_functions_cannot_exhaust_memory() {
    let mut text = "x".to_string();
    for _ in 0..40 {
        text = format!("label_join({text}, 'index', '', 'index', 'index')");
    }
    let result = run(&text, &FixedBudget::default());
    assert!(matches!(result, Err(Error::Limit(_))));
}

#[test]
fn the_deepest_query_fits_the_stack() {
    let text = "abs(".repeat(60) + &"-".repeat(60) + "x{index='1'}" + &")".repeat(60);
    assert_eq!(run(&text, &FixedBudget::default()), Ok(()));
}

#[test]
fn no_operation_makes_labels_beyond_the_limit() {
    let long = "v".repeat(40_000);
    let with = |name: &str| format!("absent(y{{{name}='{long}'}})");
    assert_eq!(run(&with("a"), &FixedBudget::default()), Ok(()));
    for text in [
        format!("absent(y{{a='{long}{long}'}})"),
        format!("label_join({}, 'b', '', 'a')", with("a")),
        format!("label_replace({}, 'a', '$1$1$1', 'a', '(.*)')", with("a")),
        format!("{} * on() group_left(b) {}", with("a"), with("b")),
    ] {
        let result = run(&text, &FixedBudget::default());
        assert_eq!(
            result,
            Err(peermon_model::LabelsTooLarge.into()),
            "{text:.20}"
        );
    }
}
