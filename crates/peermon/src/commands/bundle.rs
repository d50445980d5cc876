//! `peermon status --bundle`.

use crate::Failure;
use crate::each_node::expand;
use crate::output::{Output, Progress, sanitise};
use flate2::Compression;
use flate2::write::GzEncoder;
use peermon_api::diagnostics::{Diagnostics, GetClusterDiagnostics, GetNodeDiagnostics};
use peermon_api::{Connection, ConnectionExt, Error, GetNode, GetStatus};
use peermon_model::Timestamp;
use serde::Serialize;
use serde_json::Value;
use std::collections::BTreeMap;
use std::io;
use std::path::Path;

/// The directory that the archive unpacks to.
const ROOT: &str = "peermon-bundle";
/// The mode of the archive, and of the files in it.
const MODE: u32 = 0o600;

/// What the archive has and lacks. It is the file `summary.json`, and the output of `--json`.
#[derive(Serialize)]
struct Summary {
    created: Timestamp,
    client_version: &'static str,
    /// The version of each node that answered, if its status could be read.
    nodes: BTreeMap<String, Option<String>>,
    /// The error of each node that did not answer.
    unanswered: BTreeMap<String, String>,
    /// Why a part such as `nodes/n1/events` could not be collected.
    missing: BTreeMap<String, String>,
}

/// Writes the bundle of `nodes`, or of this node, to `file`.
pub(super) fn run(
    file: &Path,
    nodes: Option<&str>,
    json: bool,
    daemon: &dyn Connection,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let cannot_write = |error: io::Error| {
        Failure::new(format!(
            "cannot write {}: {error}; choose another file",
            file.display()
        ))
    };
    // The new file is renamed into place, which would replace a device or link.
    if file.symlink_metadata().is_ok_and(|file| !file.is_file()) {
        return Err(cannot_write(io::Error::other("it is not a regular file")));
    }
    let names = match nodes {
        Some(text) => expand(text, daemon)?.unwrap_or_else(|| vec![text.into()]),
        None => vec![daemon.call(&GetStatus {})?.name],
    };

    let mut bundle = Bundle::new();
    bundle.add("cluster", daemon.call(&GetClusterDiagnostics {})?)?;
    let mut progress = Progress::new(true);
    for (index, name) in names.iter().enumerate() {
        progress.show(index, names.len(), "nodes", output)?;
        match daemon.call(&GetNodeDiagnostics { node: name.clone() }) {
            Ok(diagnostics) => bundle.add_node(name, diagnostics)?,
            // The only name is a mistake.
            Err(error @ Error::NotFound(_))
                if daemon.call(&GetNode::new(name)).is_err() && names.len() == 1 =>
            {
                progress.hide(output)?;
                return Err(error.into());
            }
            Err(error) => drop(
                bundle
                    .summary
                    .unanswered
                    .insert(name.clone(), error.to_string()),
            ),
        }
    }
    progress.hide(output)?;

    let (summary, bytes) = bundle.finish()?;
    peermon_localfile::write_durably_with(file, &bytes, MODE, |_| Ok(())).map_err(cannot_write)?;
    if json {
        return output.json(&summary);
    }
    print_summary(file, &summary, output)
}

fn print_summary(file: &Path, summary: &Summary, output: &mut Output<'_>) -> Result<(), Failure> {
    let answered = summary.nodes.len();
    let asked = answered + summary.unanswered.len();
    output.paragraph(&format!(
        "Wrote {} with the diagnostics of {answered} of {asked} nodes. Configured secrets were left \
         out, but it has names, addresses and logs; read it before you publish it.",
        file.display()
    ))?;
    for (node, error) in &summary.unanswered {
        output.hint(&sanitise(&format!(
            "warning: {node} did not answer: {error}"
        )))?;
    }
    for (part, error) in &summary.missing {
        output.hint(&sanitise(&format!("warning: {part} is missing: {error}")))?;
    }
    Ok(())
}

/// A gzip-compressed tar archive in memory.
struct Bundle {
    archive: tar::Builder<GzEncoder<Vec<u8>>>,
    summary: Summary,
}

impl Bundle {
    fn new() -> Bundle {
        Bundle {
            archive: tar::Builder::new(GzEncoder::new(Vec::new(), Compression::default())),
            summary: Summary {
                created: peermon_runtime::now(),
                client_version: env!("CARGO_PKG_VERSION"),
                nodes: BTreeMap::new(),
                unanswered: BTreeMap::new(),
                missing: BTreeMap::new(),
            },
        }
    }

    fn add_node(&mut self, name: &str, diagnostics: Diagnostics) -> io::Result<()> {
        let status = diagnostics.parts.get("status");
        let version = status.and_then(|status| status["version"].as_str());
        self.summary
            .nodes
            .insert(name.into(), version.map(String::from));
        self.add(&format!("nodes/{}", file_name(name)), diagnostics)
    }

    fn add(&mut self, directory: &str, diagnostics: Diagnostics) -> io::Result<()> {
        for (part, value) in diagnostics.parts {
            let path = format!("{directory}/{}", file_name(&part));
            match value {
                Value::String(text) => self.add_file(&format!("{path}.txt"), &text)?,
                value => self.add_file(&format!("{path}.json"), &format!("{value:#}\n"))?,
            }
        }
        for (part, error) in diagnostics.missing {
            self.summary
                .missing
                .insert(format!("{directory}/{part}"), error);
        }
        Ok(())
    }

    fn add_file(&mut self, path: &str, text: &str) -> io::Result<()> {
        let mut header = tar::Header::new_gnu();
        header.set_size(text.len() as u64);
        header.set_mode(MODE);
        header.set_mtime(self.summary.created.as_seconds() as u64);
        self.archive
            .append_data(&mut header, format!("{ROOT}/{path}"), text.as_bytes())
    }

    fn finish(mut self) -> io::Result<(Summary, Vec<u8>)> {
        let summary = serde_json::to_string_pretty(&self.summary)? + "\n";
        self.add_file("summary.json", &summary)?;
        Ok((self.summary, self.archive.into_inner()?.finish()?))
    }
}

/// Makes a name that a node has chosen safe as one component of a path.
fn file_name(name: &str) -> String {
    let is_unsafe = |c: char| !c.is_alphanumeric() && !"-_.".contains(c);
    match name.replace(is_unsafe, "_") {
        name if name.is_empty() || name.starts_with('.') => format!("_{name}"),
        name => name,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_cannot_lead_out_of_their_directory() {
        assert_eq!(file_name("n1.example.org"), "n1.example.org");
        assert_eq!(file_name("../../etc/x"), "_.._.._etc_x");
        assert_eq!(file_name(".."), "_..");
    }
}
