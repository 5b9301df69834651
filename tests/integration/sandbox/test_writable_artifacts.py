"""Directories inside an artifact that each task can write to."""

import os
import signal
import subprocess
from pathlib import Path

import pytest

from swarmd import api
from tests.support.nodes.cluster import wait
from tests.support.nodes.exec_client import run_ctl
from tests.support.nodes.sandbox import SECONDS, ctl


@pytest.fixture
def app(area):
    (area / "app/storage/logs").mkdir(parents=True)
    (area / "app/storage/shipped").write_text(f"{area.name}\n")
    return area / "app"


def copies(node) -> list[str]:
    return sorted(path.name for path in Path(f"{node.state_dir}-apps/writable").glob("*"))


@pytest.mark.parametrize(
    "flags", ["--sandbox --user=nobody", "--sandbox --user=root", "--user=nobody"]
)
def test_each_task_writes_to_its_own_copy(create, area, app, flags):
    (area / "private").write_text("private\n")
    (area / "private").chmod(0o600)
    setup = f"mkdir tmp && echo built > tmp/built && ln -s {area}/private tmp/link"
    shared = [*flags.split(), f"--artifact={app}", f"--artifact-setup={setup}"]
    paths = ("storage", "storage/logs", "tmp", ".next/cache")
    shared += [f"--artifact-writable={path}" for path in paths]
    check = ("--health-cmd=test -e .next/cache/ready", "--health-interval=100ms")
    command = ["sh", "-c", "touch .next/cache/ready && exec sleep 1000"]
    first = create(*shared, *check, "--health-retries=1000", command=command)
    read = "cat storage/shipped tmp/built; ls -A .next/cache storage/logs; test -L tmp/link"
    before = f"{area.name}\nbuilt\n.next/cache:\n%s\nstorage/logs:\n"
    assert before % "ready\n" == first.shell(read)
    first.shell("echo changed > storage/shipped && rm tmp/* && touch storage/logs/new")
    assert {".": "r-", ".next": "r-"} == first.access([".", ".next"])
    second = create(*shared)
    assert first.shell("pwd") == second.shell("pwd")
    assert before % "" == second.shell(read) == first.shell(read, flags=["--one-off"])
    assert "changed\n" == first.shell("cat storage/shipped")


def test_release_of_other_services_gets_no_directory(create, app):
    flags = ("--sandbox", "--user=nobody", f"--artifact={app}")
    plain = create(*flags)
    assert "storage\ntmp\n" == create(*flags, "--artifact-writable=tmp").shell("ls")
    assert "storage\n" == plain.shell("ls")


def test_paths_start_at_the_artifact_directory(create, app):
    service = create("--sandbox", f"--artifact={app}#storage", "--artifact-writable=logs")
    assert {".": "r-", "logs": "-w"} == service.access([".", "logs"])


@pytest.mark.parametrize(
    ("user", "path", "message"),
    [
        ("root", "link", "link is a symbolic link"),
        ("root", "link/new", "link is a symbolic link"),
        ("nobody", "storage/shipped/new", "storage/shipped is a file"),
    ],
)
def test_only_directories_are_accepted(create, app, user, path, message):
    area = app.parent
    flags = (f"--user={user}", f"--artifact={app}", f"--artifact-setup=ln -s {area} link")
    status = create("--sandbox", *flags, f"--artifact-writable={path}").final_status()
    assert api.TaskState.REJECTED == status.state
    assert f"{path} cannot be writable, because {message}" in status.err
    assert not (area / "new").exists()


def test_copies_last_as_long_as_their_task(node, create, app):
    flags = ("--sandbox", "--user=nobody", f"--artifact={app}", "--artifact-writable=tmp")
    service = create(*flags, "--restart-condition=any", "--restart-delay=0s")
    service.shell("touch tmp/server.pid")
    ((task_id, pid),) = node.wait_running(service.id, 1).items()
    agent = node.worker_pid("agent")
    os.kill(agent, signal.SIGKILL)
    node.wait_ready(without=agent)
    stale = Path(f"{node.state_dir}-apps/writable/stale/0")
    stale.mkdir(parents=True)
    ctl(node, "service", "scale", f"{service.id}=2")
    wait(lambda: "stale" not in copies(node), "the cleanup", SECONDS)
    assert b"server.pid\n" == run_ctl(node, "exec", task_id, "ls", "tmp").stdout
    os.kill(pid, signal.SIGKILL)
    wait(lambda: task_id not in copies(node), "the removal of the crashed task's files", SECONDS)
    for running_id in node.wait_running(service.id, 2):
        assert b".\n..\n" == run_ctl(node, "exec", running_id, "ls", "-a", "tmp").stdout
    ctl(node, "service", "stop", service.id)
    wait(lambda: not copies(node), "the removal of the stopped tasks' files", SECONDS)


def test_full_disk_rejects_the_task(node, create, app):
    (app / "storage/large").write_bytes(os.urandom(1 << 20))
    flags = ("--sandbox", "--user=nobody", f"--artifact={app}", "--artifact-writable=storage")
    assert "" == create(*flags, command=["true"]).output()
    disk = f"{node.state_dir}-apps/writable"
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=64k,mode=711", "none", disk], check=True)
    try:
        status = create(*flags).final_status()
    finally:
        subprocess.run(["umount", "--lazy", disk], check=True)
    assert api.TaskState.REJECTED == status.state
    assert f"artifact: no space left on the disk of {disk}" in status.err
