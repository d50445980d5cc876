use super::*;
use crate::testing::TempDir;
use std::fs;
use std::os::unix::fs::PermissionsExt;

fn mode(path: &Path) -> u32 {
    fs::metadata(path)
        .expect("entry exists")
        .permissions()
        .mode()
        & 0o7777
}

fn chmod(path: &Path, mode: u32) {
    fs::set_permissions(path, fs::Permissions::from_mode(mode)).expect("set permissions");
}

fn open(dir: &TempDir) -> StateDir {
    StateDir::open(&dir.path().join("state"), None).expect("open state directory")
}

#[test]
fn keys_are_persistent_and_private() {
    let dir = TempDir::new();
    let (id, keyring) = {
        let state = open(&dir);
        (
            state.node_key().expect("creation succeeds").id(),
            state.keyring().expect("creation succeeds"),
        )
    };

    let state = open(&dir);
    assert_eq!(mode(state.dir()), 0o700);
    for name in [NODE_KEY, CLUSTER_KEYS] {
        assert_eq!(mode(&state.dir().join(name)), 0o600, "{name}");
    }
    assert_eq!(state.node_key().expect("load stored state").id(), id);
    assert_eq!(state.keyring().expect("load stored state"), keyring);
}

#[test]
fn directory_is_locked_while_open() {
    let dir = TempDir::new();
    let first = open(&dir);
    let message = StateDir::open(first.dir(), None)
        .expect_err("locked")
        .to_string();
    assert!(
        message.contains(&format!("process {}", std::process::id()))
            && message.contains("--state-dir"),
        "{message}"
    );
    drop(first);
    open(&dir);
}

#[test]
fn insecure_permissions_are_rejected() {
    let dir = TempDir::new();
    let state = open(&dir);
    state.node_key().expect("creation succeeds");
    state.keyring().expect("creation succeeds");
    for (name, m) in [(NODE_KEY, 0o644), (CLUSTER_KEYS, 0o640), (NODE_KEY, 0o602)] {
        let path = state.dir().join(name);
        chmod(&path, m);
        let e = state
            .node_key()
            .map(|_| ())
            .and_then(|()| state.keyring().map(|_| ()))
            .expect_err(name)
            .to_string();
        assert!(
            e.contains(&format!("mode {m:04o}"))
                && e.contains(&format!("chmod 600 {}", path.display())),
            "{e}"
        );
        chmod(&path, 0o600);
    }

    let path = state.dir().to_path_buf();
    drop(state);
    chmod(&path, 0o777);
    let e = StateDir::open(&path, None)
        .expect_err("directory is world-writable")
        .to_string();
    assert!(e.contains("chmod go-w"), "{e}");
}

#[test]
fn corrupt_files_are_reported_and_keys_preserved() {
    let dir = TempDir::new();
    let state = open(&dir);
    state.store_peers(&[]).expect("store state");
    for text in ["", "zz", "0a", "\u{0}\u{1}"] {
        for name in [NODE_KEY, CLUSTER_KEYS, INCARNATION] {
            file::write(&state.dir().join(name), text).expect("write file");
        }
        assert!(
            matches!(state.node_key(), Err(StateError::Corrupt { .. })),
            "{text:?}"
        );
        assert!(
            matches!(state.keyring(), Err(StateError::Corrupt { .. })),
            "{text:?}"
        );
        assert_eq!(
            fs::read_to_string(state.dir().join(NODE_KEY)).expect("entry exists"),
            text
        );
        let stored = state.next_incarnation(1000);
        assert_eq!(stored.incarnation, Incarnation(1000), "{text:?}");
        assert!(
            matches!(stored.error, Some(StateError::Corrupt { .. })),
            "{text:?}"
        );
    }

    fs::write(
        state.dir().join(PEERS),
        b"10.0.0.1:5\n\xff\xfe\nrubbish\n[::1]:7\n",
    )
    .expect("write file");
    chmod(&state.dir().join(PEERS), 0o600);
    assert_eq!(
        state.peers(),
        [
            "10.0.0.1:5".parse().expect("valid address"),
            "[::1]:7".parse().expect("valid address")
        ]
    );
}

#[test]
fn incarnation_never_decreases() {
    let dir = TempDir::new();
    let state = open(&dir);
    // (Unix time, expected incarnation)
    for (clock, expected) in [
        (1000, 1000),
        (1000, 1001),
        (5, 1002),
        (5000, 5000),
        (u64::MAX, u32::MAX - 1),
        (0, u32::MAX),
        (0, u32::MAX),
    ] {
        let stored = state.next_incarnation(clock);
        assert_eq!(stored.incarnation, Incarnation(expected), "at {clock}");
        assert!(stored.error.is_none());
    }
}

#[test]
fn incarnation_is_allocated_despite_write_failure() {
    let dir = TempDir::new();
    let state = open(&dir);
    // Even root cannot replace a directory with a file.
    fs::create_dir_all(state.dir().join("incarnation.new/x")).expect("creation succeeds");
    fs::create_dir_all(state.dir().join("peers.new/x")).expect("creation succeeds");
    let stored = state.next_incarnation(77);
    assert_eq!(stored.incarnation, Incarnation(77));
    let message = stored.error.expect("error is reported").to_string();
    assert!(
        message.contains("cannot write") && message.contains("incarnation"),
        "{message}"
    );
    state.store_peers(&[]).expect_err("error is reported");
}

#[test]
fn directory_creation_failure_is_reported() {
    let dir = TempDir::new();
    fs::write(dir.path().join("file"), "").expect("write file");
    let e = StateDir::open(&dir.path().join("file/state"), None)
        .expect_err("parent is a file")
        .to_string();
    assert!(
        e.contains("cannot create directory") && e.contains("file/state"),
        "{e}"
    );
}

#[test]
fn explicit_key_file_is_required_and_used() {
    let dir = TempDir::new();
    let keys = dir.path().join("keys");
    let state =
        StateDir::open(&dir.path().join("state"), Some(&keys)).expect("open state directory");
    let e = state.keyring().expect_err("file is missing").to_string();
    assert!(
        e.contains("does not exist") && e.contains("peermon join"),
        "{e}"
    );

    file::write(&keys, &"0b".repeat(32)).expect("write file");
    assert_eq!(
        state.keyring().expect("a bare key"),
        Keyring::new(1, ClusterKey::new([11; 32]))
    );
    state
        .store_keyring(&Keyring::new(2, ClusterKey::new([3; 32])))
        .expect("store state");
    assert!(
        fs::read_to_string(&keys)
            .expect("entry exists")
            .contains("2 0303")
    );
    assert!(!state.dir().join(CLUSTER_KEYS).exists());
}

#[test]
fn renewing_node_key_keeps_backup() {
    let dir = TempDir::new();
    let state = open(&dir);
    let old = state.node_key().expect("creation succeeds").id();
    let text = fs::read_to_string(state.dir().join(NODE_KEY)).expect("entry exists");

    let new = state.renew_node_key(old).expect("creation succeeds").id();
    assert_ne!(old, new);
    assert_eq!(
        state.renew_node_key(old).expect("entry exists").id(),
        new,
        "a retry should return the same new key"
    );
    assert_eq!(state.node_key().expect("load stored state").id(), new);
    assert_eq!(
        fs::read_to_string(state.dir().join("node.key.old")).expect("load stored state"),
        text
    );
}

#[test]
fn invitation_is_stored_for_next_start() {
    let dir = TempDir::new();
    let path = dir.path().join("state");
    let address = |n: u8| SocketAddr::from(([10, 0, 0, n], 19810));
    let invitation = Invitation {
        addresses: vec![address(1)],
        generation: 3,
        key: ClusterKey::new([8; 32]),
    };
    {
        let state = open(&dir);
        state.keyring().expect("generate keyring");
        state.store_peers(&[address(9)]).expect("store state");
        store_invitation(&path, None, &invitation).expect_err("directory is locked");
    }

    store_invitation(&path, None, &invitation).expect("store state");
    {
        let state = open(&dir);
        assert_eq!(
            state.keyring().expect("load keyring"),
            Keyring::new(3, ClusterKey::new([8; 32]))
        );
        assert_eq!(
            state.peers(),
            [address(1)],
            "peers of the old cluster should be dropped"
        );
    }

    store_invitation(
        &path,
        None,
        &Invitation {
            addresses: vec![address(2)],
            ..invitation
        },
    )
    .expect("store state");
    assert_eq!(
        open(&dir).peers(),
        [address(2), address(1)],
        "peers of the same cluster should be kept"
    );
}

#[test]
fn old_key_expires_across_restarts() {
    let dir = TempDir::new();
    let state = open(&dir);
    let mut keyring = Keyring::new(1, ClusterKey::new([1; 32]));
    keyring
        .install(2, ClusterKey::new([2; 32]))
        .expect("capacity is available");
    state.store_keyring(&keyring).expect("store state");

    let remaining = |keyring: &Keyring, overlap| {
        state
            .drop_expired_keys(keyring.clone(), overlap)
            .iter()
            .count()
    };
    assert_eq!(
        remaining(&keyring, Duration::ZERO),
        2,
        "the new key is not in use yet"
    );
    keyring
        .send_with(keyring.newest())
        .expect("key is installed");
    assert_eq!(
        (
            remaining(&keyring, Duration::from_hours(24)),
            remaining(&keyring, Duration::ZERO)
        ),
        (2, 1)
    );
}

#[test]
fn files_written_by_root_get_directory_owner() {
    use std::os::unix::fs::{MetadataExt, chown};
    const OTHER_UID: u32 = 65534;
    let dir = TempDir::new();
    drop(open(&dir));
    let path = dir.path().join("state");
    if chown(&path, Some(OTHER_UID), Some(OTHER_UID)).is_err() {
        // This test requires root.
        return;
    }

    let invitation = Invitation {
        addresses: vec![],
        generation: 1,
        key: ClusterKey::new([8; 32]),
    };
    store_invitation(&path, None, &invitation).expect("store state");
    for name in [CLUSTER_KEYS, PEERS] {
        assert_eq!(
            fs::metadata(path.join(name)).expect("entry exists").uid(),
            OTHER_UID,
            "{name}"
        );
    }
}

#[test]
fn sync_retries_failed_writes_and_adopts_external_changes() {
    let dir = TempDir::new();
    let state = open(&dir);
    let first = state.keyring().expect("creation succeeds");
    let (rotated, external) = (
        Keyring::new(2, ClusterKey::new([2; 32])),
        Keyring::new(3, ClusterKey::new([3; 32])),
    );
    assert_eq!(state.sync_keyring(&first).expect("read"), None);

    // Simulate a failed write during rotation: the file still has the old key.
    assert_eq!(state.sync_keyring(&rotated).expect("store state"), None);
    assert_eq!(state.keyring().expect("read"), rotated);

    file::write(&state.dir().join(CLUSTER_KEYS), &external.to_text())
        .expect("write key file externally");
    for _ in 0..2 {
        assert_eq!(
            state.sync_keyring(&rotated).expect("read"),
            Some(external.clone()),
            "external keys are returned until adopted"
        );
    }

    fs::remove_file(state.dir().join(CLUSTER_KEYS)).expect("entry exists");
    assert_eq!(
        state.sync_keyring(&external).expect("recreate key file"),
        None,
        "a missing file must not create a new cluster"
    );
    assert_eq!(state.keyring().expect("read"), external);
}
