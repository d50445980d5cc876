use crate::Failure;
use crate::output::{Cell, Column, Output, Table, number};
use crate::subscription::WatchOptions;
use peermon_api::channels::{
    ChangeWatch, ChannelScope, ChannelView, CreateChannel, DeleteChannel, ListChannels, SetChannel,
    Watch,
};
use peermon_api::{Connection, ConnectionExt};

/// Manage named subscriptions that many clients share
///
/// An administrator's channels are cluster-wide and persistent. Other users' channels exist on this
/// node until its daemon stops.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  peermon watch channel add hot 'cpu.busy > 90%'
  peermon watch --channel hot
  peermon watch channel list")]
pub(crate) struct Args {
    #[command(subcommand)]
    action: Option<Action>,
    /// Print JSON
    #[arg(long, global = true)]
    json: bool,
}

#[derive(clap::Subcommand, Debug)]
enum Action {
    /// Add a channel
    #[command(after_help = "Examples:\n  peermon watch channel add hot 'cpu.busy > 90%'")]
    Add {
        /// Channel name
        name: String,
        #[command(flatten)]
        options: WatchOptions,
    },
    /// Change a channel or a running watch; its subscribers follow the change
    #[command(after_help = "Examples:\n  peermon watch channel set hot --interval 100ms")]
    Set {
        /// Channel name, or the number of a watch in `peermon watch channel list`
        name: String,
        #[command(flatten)]
        options: WatchOptions,
        /// Remove the interval and deadband first
        #[arg(long)]
        reset: bool,
    },
    /// List channels and subscriptions with their rate, cost and drops
    #[command(after_help = "Examples:\n  peermon watch channel list --json")]
    List,
    /// Remove a channel and end its subscriptions
    #[command(after_help = "Examples:\n  peermon watch channel remove hot")]
    Remove {
        /// Channel name
        name: String,
    },
}

pub(crate) fn run(
    args: Args,
    client: &dyn Connection,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let (verb, view) = match args.action.unwrap_or(Action::List) {
        Action::List => return print_list(&client.call(&ListChannels {})?, args.json, output),
        Action::Add { name, options } => {
            let watch = options.apply(Watch::default());
            ("Added", client.call(&CreateChannel { name, watch })?)
        }
        Action::Set {
            name,
            options,
            reset,
        } => ("Changed", set(client, name, &options, reset)?),
        Action::Remove { name } => ("Removed", client.call(&DeleteChannel { name })?),
    };

    let place = match view.scope {
        ChannelScope::Cluster => "in the whole cluster",
        _ => "on this node",
    };
    let text = format!("{verb} channel {} {place}.", view.name);
    output.result(args.json, &view, &text)
}

fn set(
    client: &dyn Connection,
    name: String,
    options: &WatchOptions,
    reset: bool,
) -> Result<ChannelView, Failure> {
    let view = client
        .call(&ListChannels {})?
        .into_iter()
        .find(|view| view.name == name);
    let view = view.ok_or_else(|| {
        Failure::new(format!(
            "unknown channel {name:?}; see `peermon watch channel list`"
        ))
    })?;
    let mut current = view.watch.clone();
    if reset {
        current.interval = None;
        current.deadband = None;
    }
    let watch = options.apply(current);

    Ok(match name.parse() {
        Ok(id) => ChannelView {
            watch: client.call(&ChangeWatch { id, watch })?,
            ..view
        },
        Err(_) => client.call(&SetChannel {
            name,
            watch,
            expected: Some(view.watch),
        })?,
    })
}

fn print_list(views: &[ChannelView], json: bool, output: &mut Output<'_>) -> Result<(), Failure> {
    let mut table = Table::new(&[
        Column::text("NAME", 255),
        Column::text("SCOPE", 100),
        Column::text("OWNER", 200),
        Column::number("CLIENTS", 50),
        Column::number("SOURCES", 40),
        Column::number("RATE", 200),
        Column::number("COST", 200),
        Column::number("DROPS", 200),
        Column::text("DEFINITION", 150).wraps_to(20),
    ]);
    for view in views {
        let throttled = if view.throttled { " (throttled)" } else { "" };
        table.row(vec![
            Cell::optional(
                Some(&view.name).filter(|name| !name.is_empty()),
                String::clone,
            ),
            Cell::new(format!("{:?}", view.scope).to_lowercase()),
            Cell::new(&view.owner),
            Cell::new(view.subscribers.to_string()),
            Cell::new(view.sources.to_string()),
            Cell::new(format!(
                "{}/s{throttled}",
                number((view.rate * 100.0).round() / 100.0)
            )),
            Cell::new(format!("{:.2} %", view.cost * 100.0)),
            Cell::new(view.drops.to_string()),
            Cell::new(describe(&view.watch)),
        ]);
    }
    output.list(
        json,
        views,
        table,
        "No channels or subscriptions. See `peermon watch channel add --help`.",
    )
}

/// Formats a definition as the arguments of `peermon watch`.
fn describe(watch: &Watch) -> String {
    let quote = |query: &String| {
        if query
            .chars()
            .all(|c| c.is_alphanumeric() || "._:".contains(c))
        {
            query.clone()
        } else {
            format!("'{}'", query.replace('\'', r"'\''"))
        }
    };
    let mut words: Vec<_> = watch.selector.iter().map(quote).collect();
    let options = [
        ("nodes", watch.nodes.clone()),
        (
            "interval",
            watch.interval.map(|seconds| format!("{seconds}s")),
        ),
        ("deadband", watch.deadband.clone()),
    ];
    for (name, value) in options {
        words.extend(value.map(|value| format!("--{name} {value}")));
    }
    words.join(" ")
}
