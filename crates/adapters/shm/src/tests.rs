use crate::{Error, Reader, Row, Rows, Writer, layout};
use std::fs::{self, File, Permissions};
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt};
use std::path::PathBuf;
use std::process::Command;
use tempfile::TempDir;

const HEADER: &str = include_str!("../../../../clients/c/peermon.h");

/// Returns the rows `n0` to `n49`, with `value` in every numeric field.
fn rows(value: f64) -> Rows {
    let row = |index| {
        let mut words = [value.to_ne_bytes(); layout::ROW_WORDS];
        words.as_flattened_mut()[..64].copy_from_slice(format!("n{index:\0<63}").as_bytes());
        Row(words)
    };
    let mut sorted = Vec::from_iter((0..50).map(row));
    sorted.sort_by_key(|row| row.name().to_owned());
    let mut rows = Rows::default();
    rows.words = sorted.into_iter().map(|row| row.0).collect();
    rows
}

fn create() -> (TempDir, PathBuf, Writer) {
    let directory = TempDir::new().unwrap();
    let path = directory.path().join("table");
    let writer = Writer::create(&path, &directory.path().metadata().unwrap(), &rows(0.0)).unwrap();
    (directory, path, writer)
}

fn publish_until(writer: &mut Writer, mut finished: impl FnMut() -> bool) {
    for value in (1..).take_while(|_| !finished()) {
        writer.publish(&rows(f64::from(value))).unwrap();
    }
}

#[test]
fn finds_exact_names_only() {
    let (_directory, path, _writer) = create();
    let reader = Reader::open(path).unwrap();
    for row in rows(0.0).words.into_iter().map(Row) {
        assert_eq!(reader.find(row.name()).unwrap().unwrap().name(), row.name());
    }
    for name in ["", "n", "n100", "z", &"n".repeat(65)] {
        assert!(reader.find(name).unwrap().is_none(), "{name}");
    }
}

#[test]
fn concurrent_writes_cause_no_torn_reads_in_rust() {
    let (_directory, path, mut writer) = create();
    let reader = Reader::open(path).unwrap();
    let thread = std::thread::spawn(move || {
        let mut value = Some(0.0);
        while value < Some(5000.0) {
            let nodes = reader.nodes().unwrap();
            value = nodes[0].mem_total();
            assert!(
                nodes.iter().all(|node| node.0[35] == nodes[0].0[15]),
                "torn at {value:?}"
            );
        }
    });
    publish_until(&mut writer, || thread.is_finished());
    thread.join().unwrap();
}

#[test]
fn concurrent_writes_cause_no_torn_reads_in_c() {
    let (directory, path, mut writer) = create();
    let program = directory.path().join("torn");
    let compiled = Command::new("cc")
        .args([
            "-O2",
            "-Wall",
            "-Wextra",
            "-Werror",
            "-I../../../clients/c",
            "tests/torn.c",
            "-o",
        ])
        .arg(&program)
        .status();
    assert!(compiled.unwrap().success());

    writer.publish(&rows(0.0)).unwrap();
    let mut child = Command::new(program).arg(path).spawn().unwrap();
    publish_until(&mut writer, || child.try_wait().unwrap().is_some());
    assert!(child.wait().unwrap().success());
}

#[test]
fn c_header_lists_the_vitals_in_slot_order() {
    let fields = HEADER
        .lines()
        .filter_map(|line| line.strip_prefix("    double ")?.split(';').next());
    let vitals = peermon_model::vitals::VITALS;
    let expected: Vec<_> = vitals
        .iter()
        .map(|vital| vital.name.replace('.', "_"))
        .collect();
    assert_eq!(
        fields.skip(3).take(vitals.len()).collect::<Vec<_>>(),
        expected
    );
}

#[test]
fn readers_detect_silence_restart_and_stop() {
    let (_directory, path, _crashed) = create();
    let reader = Reader::open(&path).unwrap();
    let earlier = layout::monotonic_nanos() - 6_000_000_000;
    let file = File::options().write(true).open(&path).unwrap();
    file.write_all_at(&earlier.to_ne_bytes(), layout::copy_offset(1) as u64 * 8)
        .unwrap();
    assert!(matches!(reader.nodes(), Err(Error::Expired)));

    let restarted = Writer::create(&path, &path.metadata().unwrap(), &rows(1.0)).unwrap();
    assert!(matches!(reader.nodes(), Err(Error::Closed)));
    let reader = Reader::open(&path).unwrap();
    assert_eq!(reader.nodes().unwrap()[0].mem_total(), Some(1.0));

    drop(restarted);
    assert!(matches!(reader.nodes(), Err(Error::Closed)));
}

#[test]
fn other_versions_and_short_files_are_rejected() {
    let (_directory, path, _writer) = create();
    let file = File::options().write(true).open(&path).unwrap();
    file.write_all_at(&2_u64.to_ne_bytes(), 8).unwrap();
    assert!(matches!(Reader::open(&path), Err(Error::Format)));

    file.write_all_at(&1_u64.to_ne_bytes(), 8).unwrap();
    file.set_len(64).unwrap();
    assert!(matches!(Reader::open(&path), Err(Error::Format)));
}

#[test]
fn only_users_of_the_socket_can_read() {
    let (directory, path, writer) = create();
    let socket = directory.path().join("socket");
    fs::write(&socket, "").unwrap();
    for (socket_mode, table_mode) in [(0o666, 0o644), (0o660, 0o640), (0o755, 0o600)] {
        fs::set_permissions(&socket, Permissions::from_mode(socket_mode)).unwrap();
        writer
            .copy_permissions(&socket.metadata().unwrap())
            .unwrap();
        assert_eq!(path.metadata().unwrap().mode() & 0o777, table_mode);
    }
}
