"""Builds the files from which the guests boot.

A guest sees the host's files, read-only. Its system disk lies over them, with the package's files and the configuration.
"""

import os
import re
import shutil
import stat
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[2]
KERNEL = ROOT / os.environ.get("CARGO_TARGET_DIR", "target") / "tmp/guest-kernel"

USERS = {name: 61001 + index for index, name in enumerate(["ada", "bob", "web", "db", "build", "backup-agent", "lab"])}
GPU_STATE = "/etc/nvml-state"
IDLE_GPUS = "id=0\nid=1\n"
# The files in /scratch, with their sizes in MiB. No reader reaches the end of `archive` within a trial.
DATA_FILES = {"samples": 128, "archive": 384, "index": 32}

NEEDED = ["qemu-system-x86_64", "busybox", "cc", "strip", "mkfs.ext4", "sshd", "rpc.nfsd", "systemd-sysusers"]
MODULES = re.compile(
    r"9p|9pnet|9pnet_virtio|netfs|fscache|virtio(_(ring|pci\w*|blk|net|console))?|(net_)?failover|overlay"
    r"|ext4|jbd2|mbcache|crc16|crc32c_generic|sunrpc|auth_rpcgss|lockd|grace|dns_resolver|nfs(d|v3|v4|_acl|_localio)?"
)
# The guests do not see what the host has in these directories.
HIDDEN = [
    "etc/exports.d",
    "etc/peermon",
    "etc/profile.d",
    "etc/ssh",
    "etc/systemd/system",
    "etc/systemd/user",
    "etc/update-motd.d",
    "home",
    "root",
    "scratch",
    "tmp",
    "usr/lib/systemd/system-generators",
    "usr/lib/systemd/user-environment-generators",
    "usr/lib/systemd/user-generators",
    "usr/lib/tmpfiles.d",
    "var/lib/peermon",
    "var/log",
]
DELETED = [
    # The host's name server cannot be reached.
    "etc/resolv.conf",
    # If systemd took the guest for a container, its services would miss new mounts.
    ".dockerenv",
    # All guests would have the host's ID.
    "var/lib/dbus/machine-id",
]
# These only lengthen the boot.
MASKED = ["udevd", "udev-trigger", "modules-load", "binfmt", "firstboot", "sysusers", "journal-catalog-update"]

FILES = {
    "etc/systemd/system/guest.target": """[Unit]
Wants=basic.target dbus.service systemd-logind.service systemd-user-sessions.service ssh.service
Wants=peermon.service agent.service
""",
    "etc/systemd/system/agent.service": """[Unit]
After=peermon.service ssh.service systemd-logind.service systemd-user-sessions.service
# The agent exits if the benchmark is killed.
SuccessAction=poweroff-immediate
[Service]
ExecStart=/usr/bin/python3 -IS /usr/local/lib/agent.py
OOMPolicy=continue
""",
    "etc/systemd/system/peermon.service.d/nvml.conf": f"[Service]\nEnvironment=NVML_STATE={GPU_STATE}\n",
    "etc/tmpfiles.d/nvidia.conf": "f /dev/nvidiactl 0666\n",
    GPU_STATE[1:]: IDLE_GPUS,
    "etc/ssh/sshd_config": "UsePAM yes\nHostKey /etc/ssh/key\n",
    # The default key exchange takes seconds in an emulator.
    "etc/ssh/ssh_config": "KexAlgorithms curve25519-sha256\n",
    "etc/exports": "/scratch *(rw,no_subtree_check,fsid=0)\n",
    "etc/nfs.conf": "[nfsd]\nthreads=32\ngrace-time=10\nlease-time=90\n",
    "etc/nsswitch.conf": "passwd: files\ngroup: files\nshadow: files\nhosts: files\n",
    "etc/fstab": "",
    # Each guest then makes up its own ID.
    "etc/machine-id": "",
}


@dataclass(frozen=True)
class Image:
    kernel: Path
    initrd: Path
    system_disk: Path
    data_disk: Path


def require_host() -> None:
    """Exits with a message if this machine cannot run the guests."""
    os.environ["PATH"] += ":/usr/sbin:/sbin"
    missing = [program for program in NEEDED if not shutil.which(program)]
    if not Path("/usr/lib/systemd/user/dbus.socket").exists():
        missing.append("dbus-user-session")
    if not (KERNEL / "boot").is_dir():
        missing.append(f"a kernel in {KERNEL}")
    if missing:
        sys.exit(f"error: this needs {', '.join(missing)}\nhint: run `sudo dev/xtask/deps.sh long`")
    if os.geteuid() != 0:
        sys.exit("error: this needs root, to build the guests' disks")


def build(directory: Path, peermon: Path, addresses: dict[str, str]) -> Image:
    """Writes the image to `directory`. `addresses` has the IP address of each guest."""
    os.umask(0o022)
    [kernel] = KERNEL.glob("boot/vmlinuz-*")
    image = Image(kernel, directory / "initrd", directory / "system.img", directory / "data.img")
    staging = directory / "staging"

    build_initrd(staging / "initrd", kernel.name.removeprefix("vmlinuz-"), image.initrd)

    root = staging / "system/upper"
    configure(root, addresses)
    add_users(root)
    install_package(root, peermon)
    install_programs(root)
    write_data(root / "srv", ["samples"])
    (staging / "system/work").mkdir()
    build_disk(staging / "system", image.system_disk)

    write_data(staging / "data", list(DATA_FILES))
    (staging / "data/output").mkdir()
    (staging / "data/output").chmod(0o1777)
    build_disk(staging / "data", image.data_disk)
    shutil.rmtree(staging)
    return image


def build_initrd(root: Path, version: str, output: Path) -> None:
    modules = root / "lib/modules" / version
    modules.mkdir(parents=True)
    for module in KERNEL.rglob("*.ko*"):
        if MODULES.fullmatch(module.name.partition(".")[0]):
            shutil.copy(module, modules)
    call("busybox", "depmod", "-b", root, version)

    install(Path(shutil.which("busybox") or "busybox"), root / "bin/busybox")
    install(HERE / "guest/init.sh", root / "init")
    call("sh", "-c", 'cd "$0" && find . | busybox cpio -o -H newc >"$1" 2>/dev/null', root, output)


def configure(root: Path, addresses: dict[str, str]) -> None:
    for name in HIDDEN:
        (root / name).mkdir(parents=True)
        os.setxattr(root / name, "trusted.overlay.opaque", b"y")
    (root / "tmp").chmod(0o1777)
    (root / "var/lib/peermon").chmod(0o700)
    for name in DELETED:
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        # An overlay takes this device for a deleted file.
        os.mknod(root / name, stat.S_IFCHR, 0)

    for name, text in FILES.items():
        write(root / name, text)
    # This lets the group systemd-journal read the journal.
    shutil.copy("/usr/lib/tmpfiles.d/systemd.conf", root / "usr/lib/tmpfiles.d")
    for name in MASKED:
        (root / f"etc/systemd/system/systemd-{name}.service").symlink_to("/dev/null")
    (root / "etc/systemd/system/modprobe@.service").symlink_to("/dev/null")
    for name in "udevd-control", "udevd-kernel":
        (root / f"etc/systemd/system/systemd-{name}.socket").symlink_to("/dev/null")
    hosts = {"localhost": "127.0.0.1"} | addresses
    write(root / "etc/hosts", "".join(f"{address} {name}\n" for name, address in hosts.items()))


def add_users(root: Path) -> None:
    """Adds the host's system accounts, and users who can log in to every guest."""
    key = root / "etc/ssh/key"
    call("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-C", "guest", "-f", key)
    public_key = key.with_suffix(".pub").read_text()
    write(root / "etc/ssh/ssh_known_hosts", f"* {public_key}")

    passwd, group = system_accounts("/etc/passwd"), system_accounts("/etc/group")
    for name, number in USERS.items():
        passwd += f"{name}:*:{number}:{number}::/people/{name}:/bin/sh\n"
        group += f"{name}:*:{number}:\n"
        home = root / "people" / name
        write(home / ".ssh/authorized_keys", public_key)
        shutil.copy(key, home / ".ssh/id_ed25519")
        call("chown", "-R", f"{number}:{number}", home)
    write(root / "etc/passwd", passwd)
    write(root / "etc/group", group)


def system_accounts(path: str) -> str:
    rows = [line.split(":") for line in Path(path).read_text().splitlines()]
    kept = [row for row in rows if row[0] not in USERS and not 1000 <= int(row[2]) < 65534]
    return "".join(":".join([name, "*", *rest]) + "\n" for name, _, *rest in kept)


def install_package(root: Path, peermon: Path) -> None:
    packaging = ROOT / "packaging"
    (root / "usr/bin").mkdir()
    call("strip", "-o", root / "usr/bin/peermon", peermon)
    for unit in "peermon.service", "peermon-hardware.service":
        install(packaging / unit, root / "usr/lib/systemd/system" / unit, 0o644)
    install(packaging / "protect-config", root / "usr/share/peermon/protect-config")
    install(packaging / "peermon.toml", root / "etc/peermon/peermon.toml", 0o640)
    shutil.copytree(packaging / "drop-ins", root / "usr/share/peermon/drop-ins")
    call("env", "SYSTEMD_LOG_LEVEL=warning", "systemd-sysusers", f"--root={root}", packaging / "peermon.sysusers")


def install_programs(root: Path) -> None:
    install(HERE / "guest/agent.py", root / "usr/local/lib/agent.py")
    (root / "usr/local/bin").mkdir()
    call("cc", "-O", "-o", root / "usr/local/bin/load", HERE / "guest/load.c")
    call("cc", "-shared", "-fPIC", "-o", root / "usr/lib/libnvidia-ml.so.1", ROOT / "testdata/nvml/nvml.c")


def write_data(root: Path, names: list[str]) -> None:
    root.mkdir()
    for name in names:
        # Zeros would become holes, which can be read without the disk.
        (root / name).write_bytes(b"\1" * (DATA_FILES[name] << 20))


def build_disk(contents: Path, output: Path) -> None:
    output.touch()
    # Without these options, the guest would initialise the file system in the background.
    call("mkfs.ext4", "-q", "-E", "lazy_itable_init=0,lazy_journal_init=0", "-d", contents, output, "4G")


def install(source: Path, target: Path, mode: int = 0o755) -> None:
    target.parent.mkdir(parents=True, exist_ok=True)
    shutil.copy(source, target)
    target.chmod(mode)


def write(path: Path, text: str) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)


def call(*command: str | Path) -> None:
    subprocess.run(command, check=True)
