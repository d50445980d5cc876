//! Arbitrary input.

use super::*;
use proptest::prelude::*;

fn input() -> impl Strategy<Value = Input> {
    let code = prop_oneof![
        proptest::char::range(' ', '~').prop_map(KeyCode::Char),
        proptest::sample::select(vec![
            KeyCode::Up,
            KeyCode::Down,
            KeyCode::Left,
            KeyCode::Right,
            KeyCode::PageUp,
            KeyCode::PageDown,
            KeyCode::Home,
            KeyCode::End,
            KeyCode::Enter,
            KeyCode::Esc,
            KeyCode::Backspace,
            KeyCode::Delete,
            KeyCode::Char('é'),
            KeyCode::Char('機'),
        ]),
    ];
    let key = (code, any::<bool>()).prop_map(|(code, control)| {
        Input::Key(KeyEvent::new(
            code,
            if control {
                KeyModifiers::CONTROL
            } else {
                KeyModifiers::NONE
            },
        ))
    });
    let kinds = [
        MouseEventKind::ScrollUp,
        MouseEventKind::ScrollDown,
        MouseEventKind::Down(MouseButton::Left),
    ];
    let mouse = (
        proptest::sample::select(kinds.to_vec()),
        0..140_u16,
        0..60_u16,
    )
        .prop_map(|(kind, column, row)| {
            Input::Mouse(MouseEvent {
                kind,
                column,
                row,
                modifiers: KeyModifiers::NONE,
            })
        });
    let cluster = (0..130_usize, 0..100_u64)
        .prop_map(|(n, s)| Input::Table(Box::new(fixtures::cluster(n, s).into())));
    let local =
        (0..60_u32, 0..3000_usize, 0..40_usize, 0..100_u64).prop_map(|(n, cores, devices, s)| {
            let parts = Ok(fixtures::devices(cores, devices, s));
            Input::Node(Box::new(NodeStats {
                devices: parts,
                ..fixtures::node_stats(n, s)
            }))
        });
    let failure =
        Just(()).prop_map(|()| Input::Failed("connection refused".into(), Duration::from_secs(1)));
    prop_oneof![
        12 => key,
        3 => mouse,
        1 => cluster,
        1 => Just(()).prop_map(|()| Input::Table(Box::new(ClusterState::default().into()))),
        1 => local,
        1 => (0..140_u16, 0..60_u16).prop_map(|(c, r)| Input::Resize(c, r)),
        1 => failure,
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 96, ..ProptestConfig::default() })]

    #[test]
    fn arbitrary_input_never_panics(
        inputs in proptest::collection::vec((input(), 0..3000_u64), 1..60),
    ) {
        let mut app = App::new(&Options::default(), (80, 24), Instant::from_millis(0))
            .expect("default options are valid");
        let mut now = 0;
        let mut size = (80, 24);
        for (input, ms) in inputs {
            now += ms;
            if let Input::Resize(columns, rows) = input {
                size = (columns, rows);
            }
            app.handle(input, Instant::from_millis(now));
            let area = ratatui::layout::Rect::new(0, 0, size.0, size.1);
            let mut buffer = ratatui::buffer::Buffer::empty(area);
            app.draw(&mut buffer);
        }
    }
}
