//! Reads a procfs file, or a fixed group of procfs or sysfs files, on request.

use crate::reader::{Reader, find_live_node, read_file};
use peermon_api::files::{
    BLOCK_DIRECTORY, CPU_DIRECTORY, FILE_GROUPS, FileContents, FileGroup, PROC_FILES, ReadFiles,
};
use peermon_api::{Call, Caller, Error, Route};
use peermon_collector::Root;
use peermon_model::NodeId;
use peermon_runtime::Context;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io;

type Files = BTreeMap<String, String>;

#[derive(Serialize, Deserialize)]
struct PeerReadFiles {
    path: String,
}

impl Call for PeerReadFiles {
    type Response = FileContents;
    const ROUTE: Route = Route::peer_binary("files/contents").costly();
}

pub(crate) fn start(cx: &Context) {
    cx.router.call(cx, forward);
    cx.router.peer_call(&Reader::new(cx), serve);
}

async fn forward(cx: Context, _: Caller, request: ReadFiles) -> Result<FileContents, Error> {
    let node = find_live_node(&cx, &request.node)?;
    let request = PeerReadFiles { path: request.path };
    cx.peer_call(node, &request).await
}

async fn serve(reader: Reader, _: NodeId, request: PeerReadFiles) -> Result<FileContents, Error> {
    let path = request.path.clone();
    let is_proc_file = path
        .strip_prefix("proc/")
        .is_some_and(|file| PROC_FILES.contains(&file));

    let files = if is_proc_file {
        reader.run(&request.path, |root| read_one(root, path)).await
    } else if let Some(group) = FILE_GROUPS.iter().find(|group| group.directory == path) {
        reader.run(&path, |root| read_group(root, group)).await
    } else {
        let groups: Vec<_> = FILE_GROUPS.iter().map(|group| group.directory).collect();
        Err(Error::BadRequest(format!(
            "this path is not served; choose one of proc/{{{}}}, {}",
            PROC_FILES.join(","),
            groups.join(", ")
        )))
    };
    files.map(|files| FileContents { files })
}

fn read_one(root: &Root, path: String) -> io::Result<Files> {
    match read_file(&root.path(&path)) {
        Ok(text) => Ok(Files::from([(path, text)])),
        Err(error) => match error.kind() {
            io::ErrorKind::NotFound | io::ErrorKind::Unsupported => Ok(Files::new()),
            _ => Err(error),
        },
    }
}

fn read_group(root: &Root, group: &FileGroup) -> io::Result<Files> {
    let directory = root.path(&format!("{}/", group.directory));
    let prefix = glob::Pattern::escape(&directory.to_string_lossy());

    let mut files = Files::new();
    for pattern in group.patterns {
        let paths = glob::glob(&format!("{prefix}{pattern}")).map_err(io::Error::other)?;
        for path in paths.flatten() {
            // Some attributes cannot be read, such as the speed of a link that is down.
            if let Ok(text) = read_file(&path)
                && let Ok(name) = path.strip_prefix(&directory)
            {
                files.insert(format!("{}/{}", group.directory, name.display()), text);
            }
        }
    }

    match group.directory {
        BLOCK_DIRECTORY => add_disks(root, &mut files)?,
        CPU_DIRECTORY => add_cpus(root, &mut files)?,
        _ => {}
    }
    Ok(files)
}

/// Adds the counters of disks and partitions. One read of `diskstats` gives all of them.
fn add_disks(root: &Root, files: &mut Files) -> io::Result<()> {
    let block = root.path(BLOCK_DIRECTORY);
    let has_sysfs = block.exists();
    let diskstats = read_file(&root.path("proc/diskstats"))?;

    // The partitions of a disk follow it.
    let mut disk = String::new();
    for line in diskstats.lines() {
        let fields: Vec<_> = line.split_ascii_whitespace().collect();
        let [major, minor, name, counters @ ..] = &fields[..] else {
            continue;
        };
        let name = name.replace('/', "!");
        let directory = if !has_sysfs || block.join(&name).exists() {
            disk = name;
            format!("{BLOCK_DIRECTORY}/{disk}")
        } else if block.join(&disk).join(&name).exists() {
            format!("{BLOCK_DIRECTORY}/{disk}/{name}")
        } else {
            continue;
        };
        files.insert(format!("{directory}/dev"), format!("{major}:{minor}\n"));
        files.insert(format!("{directory}/stat"), counters.join(" ") + "\n");
    }
    Ok(())
}

/// Adds what sysfs lacks about the CPUs in `/proc/stat`, as it does in some containers.
fn add_cpus(root: &Root, files: &mut Files) -> io::Result<()> {
    let stat = read_file(&root.path("proc/stat"))?;
    let cpus: Vec<_> = stat
        .lines()
        .filter_map(|line| line.strip_prefix("cpu")?.split(' ').next())
        .filter(|number| !number.is_empty())
        .collect();

    let mut add = |name: &str, text: &str| {
        let entry = files.entry(format!("{CPU_DIRECTORY}/{name}"));
        entry.or_insert_with(|| format!("{text}\n"));
    };
    for cpu in &cpus {
        add(&format!("cpu{cpu}/online"), "1");
    }
    for list in ["online", "possible", "present"] {
        add(list, &cpus.join(","));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use peermon_runtime::testing::Cluster;
    use std::fs;

    #[tokio::test]
    async fn peers_cannot_read_unlisted_paths() {
        let cluster = Cluster::new(2, &[crate::FEATURE]);
        let peer = cluster.node(1).host.id();
        for path in [
            "etc/passwd",
            "proc/self/environ",
            "proc/1/cmdline",
            "sys/block/../../etc",
            "proc/net/tcp",
            "sys",
            "",
        ] {
            let request = PeerReadFiles { path: path.into() };
            let response = cluster.node(0).peer_call(peer, &request).await;
            assert!(matches!(response, Err(Error::BadRequest(_))), "{path}");
        }
    }

    #[test]
    fn partitions_are_below_their_disks() {
        let host = tempfile::tempdir().unwrap();
        for directory in ["proc", "sys/block/sda/sda1", "sys/block/cciss!c0d0"] {
            fs::create_dir_all(host.path().join(directory)).unwrap();
        }
        let diskstats = "8 0 sda 1 2\n8 1 sda1 3 4\n104 0 cciss/c0d0 5 6\n9 9 removed 7 8\n";
        fs::write(host.path().join("proc/diskstats"), diskstats).unwrap();

        let mut files = Files::new();
        add_disks(&Root::host_at(host.path()), &mut files).unwrap();
        assert_eq!(files["sys/block/sda/stat"], "1 2\n");
        assert_eq!(files["sys/block/sda/sda1/dev"], "8:1\n");
        assert_eq!(files["sys/block/cciss!c0d0/stat"], "5 6\n");
        assert_eq!(files.len(), 6);
    }
}
