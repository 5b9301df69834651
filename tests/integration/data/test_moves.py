"""Move data directories between two real nodes."""

import contextlib
import os
import shutil
import signal
import socket
import struct
import subprocess
import sys
from random import Random

import pytest

from tests.integration.data.cluster import (
    create,
    ctl,
    directory,
    join,
    listed,
    refusal,
    wait_error,
    wait_starts,
)
from tests.support.faults.disks import fill, tmpfs_mounts
from tests.support.nodes.cluster import RealNode, wait


@pytest.fixture(scope="module")
def one():
    with RealNode("--hostname=one") as node:
        node.root.chmod(0o711)
        node.run()
        yield node


@pytest.fixture(scope="module")
def two(one):
    """Provide a worker whose tar waits while the file `hold` exists."""
    with RealNode("--hostname=two") as node:
        node.root.chmod(0o711)
        (node.root / "tar").write_text(
            f"#!/bin/sh\nwhile [ -e {node.root}/hold ]; do echo x > {node.root}/held; sleep 0.02;"
            f' done\nexec {shutil.which("tar")} "$@"\n'
        )
        (node.root / "tar").chmod(0o755)
        node.environment["PATH"] = f"{node.root}:{node.environment['PATH']}"
        join(node, one)
        yield node


@pytest.fixture
def held_move(one, two):
    """Provide a function that starts a move, runs an action during the copy, and ends the move."""

    def run(name, action):
        (two.root / "held").unlink(missing_ok=True)
        (two.root / "hold").touch()
        argv = [sys.executable, "-m", "swarmd.ctl", "data", "move", f"{name}.1", "two"]
        pipes = {"stdout": subprocess.DEVNULL, "stderr": subprocess.PIPE}
        with subprocess.Popen(argv, env=one.environment, text=True, **pipes) as client:
            try:
                wait((two.root / "held").exists, "the copy")
                action(client)
            finally:
                (two.root / "hold").unlink()
            errors = client.communicate(timeout=60)[1]
        return client.returncode, errors

    return run


def acl_with_reader(uid):
    """Return a POSIX ACL in the kernel's format. The tags are owner, user, group, mask, others."""
    entries = [(0x01, 6, -1), (0x02, 4, uid), (0x04, 0, -1), (0x10, 4, -1), (0x20, 0, -1)]
    return struct.pack("<I", 2) + b"".join(struct.pack("<HHi", *entry) for entry in entries)


def describe(root):
    fields = "%P %y %m %U %G %n %l %T@\\0"
    command = ["find", root, "!", "-name", "starts", "!", "-type", "s", "-printf", fields]
    return sorted(subprocess.check_output(command).split(b"\0"))


def test_move_keeps_files_owners_and_source_and_can_be_repeated(one, two):
    user = ["--user=nobody"] if os.getuid() == 0 else []
    create(one, "db", "--restart-condition=none", *user, on="one")
    wait_starts(one, "db", "one")
    source, target, content = (
        directory(one, "db"),
        directory(two, "db"),
        Random(1).randbytes(3 << 20),
    )
    (source / "--a\nb \udcff").write_bytes(content)
    (source / "empty").mkdir()
    (source / "empty").chmod(0o3751)
    (source / "hard").hardlink_to(source / "--a\nb \udcff")
    (source / "link").symlink_to("/nonexistent")
    (source / "sparse").touch(0o600)
    os.truncate(source / "sparse", 64 << 20)
    os.mkfifo(source / "fifo")
    attributes = {"system.posix_acl_access": acl_with_reader(12345), "user.origin": b"upload"}
    for name, value in attributes.items():
        os.setxattr(source / "sparse", name, value)
    with socket.socket(socket.AF_UNIX) as server:
        server.bind(str(source / "socket"))
    if user:
        os.chown(source / "hard", 12345, 54321)

    assert "swarmctl data rm db.1 one" in ctl(one, "data", "move", "db.1", "two")

    wait_starts(two, "db", "one", "two")
    assert describe(target) == describe(source)
    assert (target / "hard").read_bytes() == content
    assert {name: os.getxattr(target / "sparse", name) for name in attributes} == attributes
    assert listed(one, "db") == {"two": "current", "one": "stale"}
    assert 3 << 20 < listed(one, "db", "Bytes")["two"] < 4 << 20
    errors = refusal(one, "data", "move", "db.1", "one")
    assert "swarmctl data rm db.1 one" in errors
    assert "--no-copy" not in errors
    assert "swarmd stop db" in refusal(one, "data", "rm", "db.1", "two")
    for host in ("one", "two"):
        ctl(one, "data", "rm", "db.1", host)
        ctl(one, "data", "move", "db.1", host)
    wait_starts(two, "db", "one", "two", "one", "two")
    assert "--allow-stale" in refusal(one, "data", "move", "--no-copy", "db.1", "one")
    used = listed(one, "db", "LastUsed")
    assert (used["two"], used["one"].endswith(" ago")) == ("now", True)
    ctl(one, "data", "move", "--no-copy", "--allow-stale", "db.1", "one")
    wait_starts(one, "db", "one", "two", "one", "one")


def test_move_outlives_its_client(one, two, held_move):
    create(one, "client", on="one")

    held_move("client", lambda client: client.kill())

    wait_starts(two, "client", "one", "two")


@pytest.mark.parametrize(
    ("name", "cause"),
    [
        ("cancel", "cancelled"),
        ("leader", "the leader changed"),
        ("source", "node one"),
        ("target", "node two"),
        ("damage", "the copy differs"),
    ],
)
def test_interrupted_move_leaves_replica_on_source(one, two, held_move, name, cause):
    create(one, name, "--restart-condition=none", on="one")
    wait_starts(one, name, "one")
    (directory(one, name) / "rows").write_bytes(b"x" * (48 << 20))  # more than the buffers hold
    interrupt = {
        "cancel": lambda _: ctl(one, "data", "move", f"{name}.1", "one"),
        "leader": lambda _: os.kill(one.worker_pid("manager"), signal.SIGKILL),
        "source": lambda _: os.kill(one.worker_pid("agent"), signal.SIGKILL),
        "target": lambda _: os.kill(two.worker_pid("agent"), signal.SIGKILL),
        "damage": lambda _: (directory(two, name) / "extra").touch(),
    }

    status, errors = held_move(name, interrupt[name])

    assert status == 1
    assert f"{name}.1 stays on one" in errors
    assert cause in errors
    wait_starts(one, name, "one", "one")
    wait(lambda: not directory(two, name).parent.exists(), "the removal of the copy")
    wait(lambda: ctl(one, "node", "ls", "--format={{.Status}}").lower().count("ready") == 2)
    ctl(one, "data", "move", f"{name}.1", "two")
    wait_starts(two, name, "one", "one", "two")


def test_full_target_leaves_replica_on_source(one, two, held_move):
    create(one, "full", on="one")
    (directory(one, "full") / "rows").write_bytes(b"x" * (4 << 20))
    with tmpfs_mounts() as tmpfs:
        disk, target = tmpfs("size=8m,mode=755"), directory(two, "full")
        target.parent.parent.mkdir(parents=True, exist_ok=True)
        target.parent.symlink_to(disk)
        ballast = fill(disk, 1 << 20)

        assert "only 1.0 MiB are free" in refusal(one, "data", "move", "full.1", "two")
        wait_starts(one, "full", "one")

        ballast.unlink()
        _, errors = held_move("full", lambda _: fill(disk, 1 << 20))

        assert "full.1 stays on one: node two: " in errors
        assert "free some space" in errors
        wait_starts(one, "full", "one", "one")
        assert list(disk.iterdir()) == [ballast]


@pytest.mark.parametrize("policy", ["any", "none"])
def test_replica_returns_if_target_rejects_it(one, two, tmp_path, policy):
    (tmp_path / "one").mkdir()
    workdir = f"--workdir={tmp_path}/{{{{.Node.Hostname}}}}"
    create(one, policy, workdir, f"--restart-condition={policy}")

    errors = refusal(one, "data", "move", f"{policy}.1", "two")

    assert f"{policy}.1 stays on one: it did not start on two: dir: " in errors
    wait_starts(one, policy, "one", "one")


def test_starting_empty_is_explicit(one, two):
    create(one, "fresh", on="one")

    assert "has no data" in refusal(one, "data", "move", "--no-copy", "fresh.1", "two")
    assert "swarmctl data move" in refusal(one, "service", "update", "--no-pin", "fresh")
    ctl(one, "data", "move", "--empty", "fresh.1", "two")

    wait_starts(two, "fresh", "two")
    assert "already has data" in refusal(one, "data", "move", "--empty", "fresh.1", "one")


def test_pin_without_data_directory_moves_only_without_copy(one, two):
    ctl(
        one,
        "service",
        "create",
        "--name=pin",
        "--pin",
        "--update-monitor=1ms",
        "host",
        "sleep",
        "99",
    )

    def hosts():
        flags = ("--filter=desired-state=running", "--format={{.Node}}")
        return ctl(one, "service", "ps", *flags, "pin").split()

    (target,) = {"one", "two"}.difference(hosts())
    assert "--no-copy" in refusal(one, "data", "move", "pin.1", target)
    ctl(one, "data", "move", "--no-copy", "pin.1", target)

    wait(lambda: hosts() == [target])


def test_job_follows_the_data_of_another_service(one, two):
    command = ("host", "sh", "-c", 'echo job >> "$DATA_DIRECTORY/starts"')
    flags = ("--name=copy", "--data-from=store", "--detach")
    assert "replicated-job" in refusal(one, "service", "create", *flags, *command)
    create(one, "store", on="two")
    wait_starts(two, "store", "two")

    ctl(one, "service", "create", "--mode=replicated-job", "--schedule=@yearly", *flags, *command)
    ctl(one, "service", "run", "copy")
    ctl(one, "service", "stop", "store")
    ctl(one, "data", "move", "store.1", "one")
    ctl(one, "service", "run", "copy")

    wait_starts(one, "store", "two", "job", "job")


@pytest.mark.parametrize(("mark", "error"), [("stale", "is stale"), ("partial", "being copied")])
def test_node_starts_no_task_on_a_marked_directory(one, two, mark, error):
    create(one, mark, on="two")
    wait_starts(two, mark, "two")
    directory(two, mark).with_suffix(f".{mark}").touch()

    ctl(one, "service", "update", "--force", "--detach", mark)

    wait_error(one, mark, error)
    wait_starts(two, mark, "two")
    ctl(one, "service", "rm", mark)


def test_directory_can_be_a_new_file_system(one, two):
    with tmpfs_mounts() as tmpfs, contextlib.ExitStack() as mounts:
        for path in (directory(one, "disk"), directory(two, "disk")):
            path.mkdir(parents=True)
            subprocess.run(["mount", "--bind", tmpfs("mode=755"), path], check=True)
            mounts.callback(subprocess.run, ["umount", "--lazy", path], check=True)
            (path / "lost+found").mkdir(0o700)
        create(one, "disk", "--user=nobody", on="one")

        ctl(one, "data", "move", "disk.1", "two")
        ctl(one, "data", "rm", "disk.1", "one")
        ctl(one, "data", "move", "disk.1", "one")

        wait_starts(one, "disk", "one", "two", "one")
        ctl(one, "service", "stop", "disk")
        assert "has its own disk" in refusal(one, "data", "rename", "disk.1", "other.1")
        assert (directory(one, "disk") / "starts").exists()


@pytest.mark.skipif(os.getuid() != 0, reason="requires root")
def test_sandboxed_job_uses_the_data_of_a_sandboxed_service(one, two):
    flags = ("--sandbox", "--user=nobody")
    create(one, "boxed", *flags, on="two")
    wait_starts(two, "boxed", "two")
    flags += ("--name=dump", "--mode=replicated-job", "--data-from=boxed", "--timeout=30")

    ctl(
        one, "service", "create", *flags, "host", "sh", "-c", 'echo job >> "$DATA_DIRECTORY/starts"'
    )

    wait_starts(two, "boxed", "two", "job")


def test_replica_does_not_start_empty_without_its_disk(one):
    with tmpfs_mounts() as tmpfs:
        disk, path = tmpfs("size=1m,mode=755"), directory(one, "absent")
        path.parent.parent.mkdir(parents=True, exist_ok=True)
        path.parent.symlink_to(disk)
        create(one, "absent", on="one")
        ctl(one, "service", "stop", "absent")
    disk.mkdir(0o755)
    try:
        ctl(one, "service", "start", "--detach", "absent")

        wait_error(one, "absent", f"{disk}, which is not mounted")
        assert not path.exists()

        ctl(one, "service", "stop", "absent")
        ctl(one, "data", "move", "--empty", "absent.1", "one")
        ctl(one, "service", "start", "--detach", "absent")
        wait_starts(one, "absent", "one")
    finally:
        disk.rename(one.root / "disk")  # The agent still writes to it, so delete it with the node.


def test_global_service_has_a_directory_on_each_node(one, two):
    create(one, "each", "--mode=global")

    wait(lambda: listed(one, "each") == {"one": "current", "two": "current"})

    assert "is global" in refusal(one, "data", "move", "each.0", "two")
    assert "swarmd stop each" in refusal(one, "data", "rm", "each.0", "two")
