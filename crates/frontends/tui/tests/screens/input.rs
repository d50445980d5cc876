//! Keys and the mouse.

use super::*;

#[test]
fn mouse_selects_sorts_and_opens_processes() {
    let mut ui = Harness::on_local_node(60, (80, 24));
    ui.press("enter");
    let line =
        |ui: &mut Harness, y: usize| ui.screen().lines().nth(y).expect("line exists").to_string();
    ui.click(5, 6);
    assert!(line(&mut ui, 6).starts_with('>'), "{}", ui.screen());
    ui.mouse(MouseEventKind::ScrollDown, 5, 10);
    assert!(line(&mut ui, 9).starts_with('>'), "{}", ui.screen());

    let x = line(&mut ui, 1).find("MEM").expect("MEM column is visible") as u16;
    ui.click(x, 1);
    assert!(line(&mut ui, 1).contains("▼MEM"), "{}", ui.screen());

    ui.click(5, 3);
    ui.click(5, 3);
    assert!(ui.screen().contains("Resource usage"), "{}", ui.screen());
}

#[test]
fn keys_emit_effects() {
    let mut ui = Harness::with_cluster(3, &Options::default(), (80, 16));
    ui.press("+ - - space");
    ui.key(KeyCode::Char('z'), KeyModifiers::CONTROL);
    ui.key(KeyCode::Char('l'), KeyModifiers::CONTROL);
    let before = ui.screen();
    assert!(before.contains("paused"), "{before}");
    ui.send(Input::Table(Box::new(fixtures::cluster(9, 50).into())));
    assert!(
        !ui.screen().contains("node-8"),
        "a paused UI must ignore updates"
    );

    ui.press("space q");
    ui.key(KeyCode::Char('c'), KeyModifiers::CONTROL);
    let set_interval = |s: f64| Effect::SetInterval(Duration::from_secs_f64(s));
    let effects: Vec<Effect> = std::iter::from_fn(|| ui.app.poll_effect()).collect();
    let expected = [
        set_interval(0.5),
        set_interval(1.0),
        set_interval(2.0),
        Effect::Pause(true),
        Effect::Suspend,
        Effect::Redraw,
        Effect::Pause(false),
        Effect::Quit,
        Effect::Quit,
    ];
    assert_eq!(effects, expected);
}

#[test]
fn mouse_actions_match_keyboard_actions() {
    let options = Options::default();
    let size = (80, 24);
    let locate = |screen: &str, text: &str| {
        let (y, line) = screen
            .lines()
            .enumerate()
            .find(|(_, l)| l.contains(text))
            .expect(text);
        let x = line[..line.find(text).expect("line contains the text")]
            .chars()
            .count()
            - 1;
        (x as u16, y as u16)
    };
    let mut ui = Harness::with_cluster(40, &options, size);

    // Clicking a heading sorts by it. A second click reverses the order.
    let (x, y) = locate(&ui.screen(), "MEM AVAIL");
    ui.click(x, y);
    let mut keyboard_ui = Harness::with_cluster(40, &options, size);
    keyboard_ui.press("s down down down down down enter");
    assert!(
        keyboard_ui.screen().contains("▼MEM"),
        "{}",
        keyboard_ui.screen()
    );
    assert_eq!(ui.screen(), keyboard_ui.screen());
    ui.click(x, y);
    keyboard_ui.press("S");
    assert_eq!(ui.screen(), keyboard_ui.screen());

    // A click selects a node. Only a quick second click opens it.
    let mut ui = Harness::with_cluster(40, &options, size);
    let (x, y) = locate(&ui.screen(), "node-7 ");
    ui.click(x, y);
    assert!(
        ui.screen()
            .lines()
            .nth(y.into())
            .is_some_and(|l| l.starts_with('>'))
    );
    ui.advance(600);
    ui.click(x, y);
    assert!(ui.screen().contains("NAME"));
    ui.advance(100);
    ui.click(x, y);
    assert!(ui.screen().contains("I/O wait"), "{}", ui.screen());
    ui.press("esc");

    // The wheel stops at the end of the list.
    for _ in 0..50 {
        ui.mouse(MouseEventKind::ScrollDown, 5, 10);
    }
    let screen = ui.screen();
    assert!(
        screen.contains("node-39 ") && !screen.contains("node-7 "),
        "{screen}"
    );

    // Clicking a menu item applies it.
    ui.press("s");
    let (x, y) = locate(&ui.screen(), "CPU utilisation");
    ui.click(x, y);
    assert!(ui.screen().contains("▼CPU"), "{}", ui.screen());
}

#[test]
fn wheel_stops_at_end_of_list_on_short_terminals() {
    for rows in 0..6 {
        let mut ui = Harness::with_cluster(60, &Options::default(), (80, rows));
        ui.press("down");
        (0..30).for_each(|_| ui.mouse(MouseEventKind::ScrollDown, 4, 0));
        ui.send(Input::Resize(80, 24));
        ui.terminal.backend_mut().resize(80, 24);
        let screen = ui.screen();
        assert!(screen.contains("node-59"), "{screen}");
    }
}

#[test]
fn cursor_follows_node_when_order_changes() {
    let mut ui = Harness::with_cluster(
        40,
        &Options {
            sort: Some("cpu".into()),
            ..Options::default()
        },
        (80, 24),
    );
    ui.press("down down");
    let selected_name = |screen: &str| {
        screen.lines().find(|l| l.starts_with('>')).map(|l| {
            l.split_whitespace()
                .find(|w| w.contains('-'))
                .expect("row has a node name")
                .to_string()
        })
    };
    let before = selected_name(&ui.screen()).expect("a row is selected");
    for second in WARMUP_SECONDS..WARMUP_SECONDS + 20 {
        ui.now = second * 1000;
        ui.send(Input::Table(Box::new(fixtures::cluster(40, second).into())));
        assert_eq!(
            selected_name(&ui.screen()).expect("a row is selected"),
            before
        );
    }
}

#[test]
fn home_on_grouped_map_selects_first_node() {
    let mut ui = Harness::with_cluster(120, &Options::default(), (80, 24));
    ui.press("g m home enter");
    assert!(ui.screen().contains("I/O wait"), "{}", ui.screen());
}

#[test]
fn first_enter_opens_a_node() {
    let mut ui = Harness::with_cluster(12, &Options::default(), (80, 24));
    ui.press("enter");
    assert!(matches!(
        ui.app.poll_effect(),
        Some(Effect::PollNode(Some(_)))
    ));
}
