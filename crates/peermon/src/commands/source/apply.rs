//! `peermon source apply`.

use crate::Failure;
use crate::cli::AllowEmptyArg;
use crate::output::{Output, sanitise};
use peermon_api::{Connection, ConnectionExt};
use peermon_sources::api::{AppliedSources, ApplySources};
use peermon_sources::{Additions, PrometheusFile};
use std::path::{Path, PathBuf};

/// Add or update the scrape jobs and external labels of a prometheus.yml
///
/// Run it on the node that has the file. That node reads the files of file_sd_configs, and is the
/// one that localhost means. If a job is invalid, nothing changes. See docs/scraping.md.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  peermon source apply /etc/prometheus/prometheus.yml --dry-run
  peermon source apply prometheus.yml --from-members node-exporter --prune")]
pub(crate) struct Args {
    /// Prometheus configuration file
    file: PathBuf,
    /// Node name, node set or group that may poll the jobs [default: all]
    #[arg(long, short = 'w', value_name = "SET")]
    nodes: Option<String>,
    /// Job whose targets that are members give their own host metrics, in place of node_exporter
    #[arg(long, value_name = "JOB")]
    from_members: Vec<String>,
    /// Directory of node_exporter's textfile collector, whose files those members then read
    #[arg(long, value_name = "DIR", requires = "from_members")]
    textfile_directory: Option<PathBuf>,
    /// Pattern for the discovered hosts that may get a job's credentials, such as '*.example.org'
    #[arg(long, value_name = "PATTERN")]
    credential_hosts: Vec<String>,
    /// Also remove the jobs that came from this file and are no longer in it
    #[arg(long)]
    prune: bool,
    #[command(flatten)]
    allow_empty: AllowEmptyArg,
    /// Also replace a source from elsewhere, or drop a job's --nodes or --from-members
    #[arg(long)]
    replace: bool,
    /// Only print what would change
    #[arg(long)]
    dry_run: bool,
}

pub(crate) fn run(
    args: Args,
    json: bool,
    client: &dyn Connection,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let shown = args.file.display();
    let unreadable = |error| Failure::new(format!("cannot read {shown}: {error}"));
    let text = std::fs::read_to_string(&args.file).map_err(unreadable)?;
    let path = std::path::absolute(&args.file).map_err(unreadable)?;
    let additions = Additions {
        home: local_node(client)?,
        nodes: args.nodes,
        from_members: args.from_members,
        textfile_directory: args.textfile_directory,
        credential_hosts: args.credential_hosts,
        ..Additions::default()
    };
    let mut file =
        PrometheusFile::parse(&text, path.parent().unwrap_or(Path::new("/")), &additions)
            .map_err(|error| Failure::new(sanitise(&format!("{shown}:{error}"))))?;

    if !file.refused_jobs.is_empty() {
        let errors = file
            .refused_jobs
            .iter()
            .map(|error| sanitise(&format!("{shown}:{error}")));
        return Err(Failure::new(Vec::from_iter(errors).join("\n")));
    }
    if !file.rule_files.is_empty() || file.has_alertmanagers {
        file.notes.push(
            "rules and Alertmanager's routes are not applied; `peermon import` applies all".into(),
        );
    }
    file.notes
        .extend(file.unkept.iter().map(|error| format!("{shown}:{error}")));

    let has_job = |name: &&String| {
        file.sources
            .iter()
            .any(|source| source.job.as_ref() == Some(*name))
    };
    if let Some(name) = additions.from_members.iter().find(|name| !has_job(name)) {
        return Err(Failure::new(format!(
            "{shown} has no job {name}; correct --from-members"
        )));
    }
    if file.sources.is_empty() && args.prune {
        args.allow_empty.permit(&shown, "scrape_configs")?;
    } else if file.sources.is_empty() && file.site_labels.is_empty() {
        return Err(Failure::new(format!(
            "{shown} has no scrape_configs; to remove a job, use `peermon source remove`"
        )));
    }
    let origin = path.to_string_lossy().into_owned();
    for source in &mut file.sources {
        source.applied_from = Some(origin.clone());
    }
    let applied = client.call(&ApplySources {
        sources: file.sources,
        site_labels: Some(file.site_labels).filter(|labels| args.prune || !labels.is_empty()),
        prune: args.prune.then_some(origin),
        replace: args.replace,
        dry_run: args.dry_run,
    })?;

    for note in file.notes.iter().chain(&applied.warnings) {
        output.hint(&sanitise(&format!("note: {note}")))?;
    }
    match json {
        true => output.json(&applied),
        false => print(&applied, args.dry_run, output),
    }
}

/// Returns the name of the node that the client is connected to.
pub(crate) fn local_node(client: &dyn Connection) -> Result<String, Failure> {
    Ok(peermon_api::report::<peermon_api::Status>(client, None)?
        .name
        .to_string())
}

fn print(
    applied: &AppliedSources,
    is_dry_run: bool,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let changed = applied.changed.iter();
    let mut changed =
        Vec::from_iter(changed.map(|(name, fields)| format!("{name} ({})", fields.join(", "))));
    changed.extend(
        applied
            .site_labels_changed
            .then(|| "external labels and alert relabelling".into()),
    );
    for (done, planned, names) in [
        ("Added", "Would add", &applied.added),
        ("Changed", "Would change", &changed),
        ("Removed", "Would remove", &applied.removed),
        ("Unchanged", "Unchanged", &applied.unchanged),
    ] {
        if !names.is_empty() {
            let verb = if is_dry_run { planned } else { done };
            output.line(&sanitise(&format!("{verb}: {}", names.join(", "))))?;
        }
    }
    match is_dry_run {
        true => Ok(()),
        false => output.hint("`peermon source targets` shows each target's poller and state."),
    }
}
