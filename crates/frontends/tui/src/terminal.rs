//! Terminal setup, restoration and the event loop.

use crate::action::ActionHandler;
use crate::app::{App, Effect, Input, Options};
use crate::charts::ChartRequest;
use crate::node_poller::NodePoller;
use crate::poller::{Poller, ProcessInspector};
use crate::processes::NodeStats;
use peermon_api::Connection;
use peermon_model::Instant;
use ratatui::backend::CrosstermBackend;
use ratatui::crossterm::event::{self, Event};
use ratatui::crossterm::terminal::{
    EnterAlternateScreen, LeaveAlternateScreen, disable_raw_mode, enable_raw_mode,
};
use ratatui::crossterm::{cursor, execute, style::Print};
use ratatui::{Terminal, layout::Position};
use signal_hook::consts::{SIGHUP, SIGINT, SIGQUIT, SIGTERM};
use signal_hook::iterator::Signals;
use std::io::{self, BufWriter, Stdout, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::Sender;
use std::time::{Duration, Instant as Clock};

/// Enables click and wheel reports (xterm modes 1000 and 1006). Motion reports stay off because
/// they would flood a slow link.
const MOUSE_ON: &str = "\x1b[?1000h\x1b[?1006h";
const MOUSE_OFF: &str = "\x1b[?1006l\x1b[?1000l";
/// Minimum time between frames.
const FRAME_INTERVAL: Duration = Duration::from_millis(50);
/// Interval at which an idle UI checks for signals and responses.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Time to wait for the first response before entering the alternate screen, so that connection
/// errors are printed as for any other command.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(1);
/// Time allowed for a clean shutdown after a signal.
const SHUTDOWN_GRACE: Duration = Duration::from_secs(1);
/// Maximum terminal events handled per frame, so that a flood of input cannot starve drawing.
const INPUTS_MAX: usize = 256;

type Screen = Terminal<CrosstermBackend<BufWriter<Stdout>>>;

/// Runs the UI, blocking until the user quits, the terminal closes or a signal arrives.
///
/// Standard output must be a terminal. Pass an `inspector` only if the daemon runs on this machine.
///
/// # Errors
///
/// Returns a message if an option is invalid, the first request fails or terminal I/O fails.
pub fn run(
    service: Arc<dyn Connection>,
    options: &Options,
    mouse: bool,
    inspector: Option<ProcessInspector>,
    actions: &ActionHandler,
) -> Result<(), String> {
    let started = Clock::now();
    let now = || Instant::from_nanos(started.elapsed().as_nanos() as u64);
    let size = ratatui::crossterm::terminal::size().map_err(|e| terminal_error(&e))?;
    let mut app = App::new(options, size, now())?;
    let poller = Poller::start(service, app.refresh_interval(), inspector)?;

    while started.elapsed() < STARTUP_TIMEOUT {
        match poller
            .inputs
            .recv_timeout(STARTUP_TIMEOUT.saturating_sub(started.elapsed()))
        {
            Ok(Input::Failed(error, _)) => return Err(error),
            Ok(input @ Input::Table(_)) => {
                app.handle(input, now());
                break;
            }
            Ok(input) => drop(app.handle(input, now())),
            Err(_) => break,
        }
    }

    if let Some(text) = &options.filter {
        app.set_filter(text).map_err(|e| format!("--where: {e}"))?;
    }

    let stop = Arc::new(AtomicBool::new(false));
    spawn_signal_handler(stop.clone())?;
    let guard = TerminalGuard::new(mouse).map_err(|e| terminal_error(&e))?;
    let result =
        event_loop(&mut app, &poller, actions, &stop, mouse, &now).map_err(|e| terminal_error(&e));
    drop(guard);
    result
}

/// Sets `stop` on a termination signal. Exits the process after [`SHUTDOWN_GRACE`], because a read
/// from a closed terminal may never return.
fn spawn_signal_handler(stop: Arc<AtomicBool>) -> Result<(), String> {
    let setup_error = |e: io::Error| format!("cannot install signal handlers: {e}");
    let mut signals = Signals::new([SIGHUP, SIGINT, SIGQUIT, SIGTERM]).map_err(setup_error)?;
    let wait_for_signal = move || {
        if let Some(signal) = signals.forever().next() {
            stop.store(true, Ordering::Relaxed);
            std::thread::sleep(SHUTDOWN_GRACE);
            std::process::exit(128 + signal);
        }
    };
    std::thread::Builder::new()
        .name("signals".into())
        .spawn(wait_for_signal)
        .map_err(setup_error)?;
    Ok(())
}

fn terminal_error(e: &io::Error) -> String {
    format!("terminal error: {e}; use `peermon top --once` to run without a terminal")
}

/// Handles input, performs effects and draws until the user quits or `stop` is set.
fn event_loop(
    app: &mut App,
    poller: &Poller,
    actions: &ActionHandler,
    stop: &AtomicBool,
    mouse: bool,
    now: &dyn Fn() -> Instant,
) -> io::Result<()> {
    let mut screen = Terminal::new(CrosstermBackend::new(BufWriter::new(io::stdout())))?;
    let mut node_poller: Option<NodePoller> = None;
    let mut chart_poller: Option<Sender<ChartRequest>> = None;
    let mut _target_poller = None;
    let mut changed = true;
    let mut last_frame: Option<Clock> = None;

    while !stop.load(Ordering::Relaxed) {
        let wait = match last_frame.map(|d| d.elapsed()) {
            Some(elapsed) if changed => FRAME_INTERVAL.saturating_sub(elapsed),
            None => Duration::ZERO,
            _ => POLL_INTERVAL,
        };
        if event::poll(wait)? {
            for _ in 0..INPUTS_MAX {
                let input = match event::read()? {
                    Event::Key(key) => Some(Input::Key(key)),
                    Event::Mouse(mouse) => Some(Input::Mouse(mouse)),
                    Event::Resize(columns, rows) => Some(Input::Resize(columns, rows)),
                    _ => None,
                };
                changed |= input.is_some_and(|i| app.handle(i, now()));
                if !event::poll(Duration::ZERO)? {
                    break;
                }
            }
        }

        while let Ok(input) = poller.inputs.try_recv() {
            // Node details follow the table's refresh interval, pauses and retries.
            if let (Input::Table(_), Some(node_poller)) = (&input, &node_poller) {
                node_poller.refresh();
            }
            changed |= app.handle(input, now());
            if let Some(retired) = app.take_retired() {
                poller.discard(retired);
            }
        }
        changed |= app.handle(Input::Tick, now());

        while let Some(effect) = app.poll_effect() {
            match effect {
                Effect::Quit => return Ok(()),
                Effect::Suspend => {
                    suspend(mouse)?;
                    screen.clear()?;
                }
                Effect::Redraw => screen.clear()?,
                Effect::SetInterval(interval) => poller.set_interval(interval),
                Effect::Pause(paused) => poller.pause(paused),
                Effect::PollNode(id) => node_poller = id.and_then(|id| poll_node(app, poller, id)),
                Effect::PollCharts(None) => chart_poller = None,
                Effect::PollCharts(Some(request)) => match &chart_poller {
                    Some(running) => drop(running.send(request)),
                    None => chart_poller = Some(poller.poll_charts(request)?),
                },
                Effect::PollTargets(name) => _target_poller = Some(poller.poll_targets(name)?),
                Effect::Perform(action) => poller.perform(actions, action)?,
                Effect::CloseTargets => _target_poller = None,
                Effect::InspectProcess(pid, age_seconds) => {
                    poller.inspect_process(pid, age_seconds);
                }
            }
        }

        if changed && last_frame.is_none_or(|d| d.elapsed() >= FRAME_INTERVAL) {
            draw(&mut screen, app, now)?;
            changed = false;
            last_frame = Some(Clock::now());
        }
    }
    Ok(())
}

/// Starts polling a node, or shows on its page why that failed.
fn poll_node(app: &mut App, poller: &Poller, id: String) -> Option<NodePoller> {
    let result = poller.poll_node(&id);
    if let Err(error) = &result {
        app.update_node(NodeStats::failed(
            id,
            format!("cannot start a thread: {error}"),
        ));
    }
    result.ok()
}

fn draw(screen: &mut Screen, app: &mut App, now: &dyn Fn() -> Instant) -> io::Result<()> {
    screen.draw(|frame| {
        // The resize event may not have arrived yet.
        let area = frame.area();
        if (area.width, area.height) != app.size {
            app.handle(Input::Resize(area.width, area.height), now());
        }
        if let Some((x, y)) = app.draw(frame.buffer_mut()) {
            frame.set_cursor_position(Position { x, y });
        }
    })?;
    Ok(())
}

/// Enables raw mode and the alternate screen, and restores the terminal on drop.
struct TerminalGuard;

impl TerminalGuard {
    fn new(mouse: bool) -> io::Result<TerminalGuard> {
        enable_raw_mode()?;
        let guard = TerminalGuard;

        // Restore the terminal before a panic message is printed. `Drop` runs only afterwards.
        let previous_hook = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |info| {
            restore();
            previous_hook(info);
        }));

        enter(mouse)?;
        Ok(guard)
    }
}

impl Drop for TerminalGuard {
    fn drop(&mut self) {
        restore();
    }
}

fn enter(mouse: bool) -> io::Result<()> {
    execute!(
        io::stdout(),
        EnterAlternateScreen,
        cursor::Hide,
        Print(if mouse { MOUSE_ON } else { "" })
    )
}

/// Restores the terminal. Errors are ignored because they mean that it has closed.
fn restore() {
    let mut out = io::stdout();
    execute!(out, Print(MOUSE_OFF), LeaveAlternateScreen, cursor::Show).ok();
    out.flush().ok();
    disable_raw_mode().ok();
}

/// Stops the process for job control, and sets the terminal up again when it resumes.
fn suspend(mouse: bool) -> io::Result<()> {
    restore();
    rustix::process::kill_process(rustix::process::getpid(), rustix::process::Signal::STOP)?;
    enable_raw_mode()?;
    enter(mouse)
}
