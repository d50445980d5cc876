//! The dialogs that silence an alert, drain a node and cancel a job.

use super::*;

fn performed(ui: &mut Harness) -> Vec<Action> {
    let effects = std::iter::from_fn(|| ui.app.poll_effect());
    let actions = effects.filter_map(|effect| match effect {
        Effect::Perform(action) => Some(action),
        _ => None,
    });
    actions.collect()
}

#[test]
fn silence_asks_which_alert_and_shows_a_refusal() {
    let mut ui = Harness::with_cluster(12, &Options::default(), (80, 24));
    let alerts = [alert("disk-full", "node-2"), alert("quorum", "")];
    let nodes = fixtures::cluster(3, 0).nodes;
    ui.send(problems_of(&nodes, &alerts));
    ui.press(r#"a "new disk" tab "soon" enter"#);
    assert_snapshot!("silence_dialog", ui.screen());
    assert_eq!(performed(&mut ui), []);

    ui.press(r#"backspace backspace backspace backspace "1h" enter enter"#);
    let silence = Action::Silence {
        rule: Some("disk-full".into()),
        node: Some("node-2".into()),
        duration: Duration::from_hours(1),
        reason: "new disk".into(),
    };
    assert_eq!(performed(&mut ui), [silence]);
    ui.send(Input::Performed(Err(Error::Forbidden("not you".into()))));
    assert!(ui.screen().contains("not you"));

    // With a node selected, the other nodes' alerts are not offered.
    ui.press("esc home a enter");
    let silence = Action::Silence {
        rule: None,
        node: Some("node-0".into()),
        duration: Duration::from_hours(2),
        reason: String::new(),
    };
    assert_eq!(performed(&mut ui), [silence]);
}

#[test]
fn long_alert_keeps_its_node_and_the_start_of_its_message() {
    let mut ui = Harness::with_cluster(12, &Options::default(), (80, 24));
    let filler = "word ".repeat(20);
    let mut early = alert("early", "node-2");
    early.message = format!("node-2 has a fault: {filler}");
    let mut late = alert("late", "node-3");
    late.message = format!("A fault: {filler} on node-3");
    ui.send(problems_of(&[], &[early, late]));

    let screen = ui.screen();
    assert!(
        screen.contains("▲ early on node-2  has a fault"),
        "{screen}"
    );
    assert!(screen.contains("▲ late on node-3  A fault"), "{screen}");
}

#[test]
fn drain_needs_a_reason_and_fits_any_screen() {
    let mut ui = Harness::with_cluster(12, &Options::default(), (40, 10));
    ui.press("home down d enter");
    assert_snapshot!("drain_dialog_40x10", ui.screen());
    ui.press(r#""fan" enter"#);
    let drain = Action::Drain {
        node: "node-1".into(),
        duration: None,
        reason: "fan".into(),
    };
    assert_eq!(performed(&mut ui), [drain]);
    ui.send(Input::Performed(Ok("Drained.".into())));
    ui.press("x");
    assert!(!ui.screen().contains("Drained."));

    for size in [(1, 1), (3, 2), (9, 5)] {
        let mut ui = Harness::with_cluster(3, &Options::default(), size);
        ui.press(r#"d "機械 reason""#);
        ui.screen();
    }
}

#[test]
fn waiting_jobs_are_listed_with_their_places_and_can_be_cancelled() {
    let mut ui = Harness::with_cluster(12, &Options::default(), (80, 24));
    let list = serde_json::json!({"users": [], "jobs": [
        {"id": "run-3fa9c01d", "user": "bob", "detail": "1st; needs 2 GPUs on one node"},
        {"id": "run-77b02e19", "user": "ada", "detail": "2nd; needs 1 GPU on one node"},
    ]});
    let list = serde_json::from_value(list).expect("a list of jobs");
    ui.send(Input::WaitingJobs(list));
    ui.press("w down");
    assert_snapshot!("waiting_jobs_dialog", ui.screen());

    ui.press("enter");
    let cancel = Action::CancelJob("run-77b02e19".into());
    assert_eq!(performed(&mut ui), [cancel]);
}
