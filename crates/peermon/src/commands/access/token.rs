use crate::Failure;
use crate::cli::variant;
use crate::duration::parse_seconds;
use crate::output::{Cell, Column, Output, Table};
use peermon_access::api::{CreateToken, ListTokens, RevokeToken, TokenView};
use peermon_api::{Connection, ConnectionExt, Role};

/// Add, list or remove API tokens
///
/// A token gives a program or a browser a role on every node. Viewers read and subscribe. Users
/// also claim nodes, push metrics and run tests. Admins also change membership and settings.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  peermon access token add prometheus > prometheus.token
  peermon access token list
  peermon access token remove prometheus")]
pub(crate) struct Args {
    #[command(subcommand)]
    action: Option<Action>,
    /// Print JSON: name, role, created_by, created, expires and, for a new token, token
    #[arg(long, global = true)]
    json: bool,
}

#[derive(clap::Subcommand, Debug)]
enum Action {
    /// Create a token and print its secret
    #[command(after_help = "Examples:\n  peermon access token add ada --role admin --ttl 8h")]
    Add {
        /// Name of the token in listings and in the audit log
        name: String,
        /// What the holder may do
        #[arg(long, default_value = "viewer")]
        #[arg(value_parser = variant::<Role>(&["viewer", "user", "admin"]))]
        role: Role,
        /// Time until the token expires [default: never]
        #[arg(long, value_name = "DURATION", value_parser = parse_seconds)]
        ttl: Option<f64>,
    },
    /// List the tokens, without their secrets
    #[command(after_help = "Examples:\n  peermon access token list --json")]
    List,
    /// Revoke a token on every node
    #[command(after_help = "Examples:\n  peermon access token remove ada")]
    Remove {
        /// Name of the token
        name: String,
    },
}

pub(crate) fn run(
    args: Args,
    daemon: &dyn Connection,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    match args.action.unwrap_or(Action::List) {
        Action::Add { name, role, ttl } => {
            // The daemon gets only the hash, so it cannot use the token on other nodes.
            let (token, sha256) = peermon_access::generate()?;
            let mut created = daemon.call(&CreateToken {
                sha256: Some(sha256),
                name,
                role,
                ttl_seconds: ttl,
            })?;
            crate::secret::protect_stdout();
            if args.json {
                created.token = Some(token);
                return output.json(&created);
            }
            output.line(&token)?;
            output.hint(&format!(
                "Store this {role} token now; it cannot be shown again."
            ))
        }
        Action::List => print_list(&daemon.call(&ListTokens {})?, args.json, output),
        Action::Remove { name } => {
            let revoked = daemon.call(&RevokeToken { name })?;
            let text = format!("Revoked the token {}.", revoked.name);
            output.result(args.json, &revoked, &text)
        }
    }
}

fn print_list(tokens: &[TokenView], json: bool, output: &mut Output<'_>) -> Result<(), Failure> {
    let now = peermon_runtime::now().as_seconds();
    let mut table = Table::new(&[
        Column::text("NAME", 255),
        Column::text("ROLE", 250),
        Column::text("CREATED BY", 200),
        Column::text("EXPIRES", 230),
    ]);
    for token in tokens {
        table.row(vec![
            Cell::new(&token.name),
            Cell::new(token.role.to_string()),
            Cell::new(&token.created_by),
            Cell::new(match token.expires {
                None => "never".into(),
                Some(time) if time <= now => "expired".into(),
                Some(time) => format!("in {}", crate::output::seconds(time - now)),
            }),
        ]);
    }
    output.list(
        json,
        tokens,
        table,
        "No tokens. Create one with `peermon access token add NAME`.",
    )
}
