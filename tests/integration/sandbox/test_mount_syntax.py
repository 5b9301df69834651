"""Read-only roots, tmpfs and bind mounts of host processes, from Compose files and flags."""

import os
from pathlib import Path

import pytest

pytestmark = pytest.mark.skipif(os.getuid() != 0, reason="mounting requires root")

COMPOSE_SHORT = """
    tmpfs: {0}/memory:size=1m,mode=750,nosuid
    volumes: ["./source:{0}/rw", "./source:{0}/ro:ro"]
"""
COMPOSE_LONG = """
    volumes:
      - {{type: tmpfs, target: {0}/memory, tmpfs: {{size: 1m, mode: 0750}}}}
      - {{type: bind, source: ./source, target: {0}/rw}}
      - {{type: bind, source: ./source, target: {0}/ro, read_only: true}}
"""
FLAGS_SHORT = "--tmpfs {0}/memory:size=1m,mode=750 --bind ./source:{0}/rw,./source:{0}/ro:ro"
FLAGS_LONG = (
    "--mount type=tmpfs,dst={0}/memory,tmpfs-size=1m,tmpfs-mode=750"
    " --mount type=bind,src=./source,dst={0}/rw --mount type=bind,src=./source,dst={0}/ro,ro"
)


@pytest.mark.parametrize(
    "syntax",
    [COMPOSE_SHORT, COMPOSE_LONG, FLAGS_SHORT, FLAGS_LONG],
    ids=["compose-short", "compose-long", "flags-short", "flags-long"],
)
def test_mounts_apply_to_the_process(node, tmp_path, monkeypatch, syntax):
    monkeypatch.chdir(tmp_path)
    Path("source").mkdir()
    mounts = syntax.format(tmp_path)
    if mounts.startswith("--"):
        command = f"service create --detach --name st_a --read-only {mounts} host sleep 1000"
    else:
        service = "services:\n  a:\n    image: host\n    command: sleep 1000\n    read_only: true"
        Path("stack.yml").write_text(service + mounts)
        command = "stack deploy --detach -c stack.yml st"
    result = node.ctl(*command.split())
    assert result.returncode == 0, result.stderr
    (pid,) = node.wait_running("", 1).values()

    view = Path(f"/proc/{pid}/root{tmp_path}")
    for name in ("file", "ro/file"):
        with pytest.raises(OSError, match="Read-only file system"):
            (view / name).touch()
    (view / "rw/file").write_text("shared")
    assert (view / "ro/file").read_text() == Path("source/file").read_text() == "shared"
    (view / "memory/file").touch()
    assert not Path("memory/file").exists()
    memory = os.statvfs(view / "memory")
    assert memory.f_blocks * memory.f_frsize == 1 << 20
    flags = os.ST_NOEXEC | os.ST_NOSUID | os.ST_NODEV
    assert memory.f_flag & flags == flags
    assert (view / "memory").stat().st_mode & 0o7777 == 0o750
    node.remove_service(node.tasks()[0].service_id)


def test_tmpfs_can_belong_to_a_user(node, create, area):
    service = create(f"--tmpfs={area}:uid=1,noexec,gid=2,exec")
    (pid,) = node.wait_running(service.id, 1).values()
    view = Path(f"/proc/{pid}/root{area}")
    assert (view.stat().st_uid, view.stat().st_gid) == (1, 2)
    assert not os.statvfs(view).f_flag & os.ST_NOEXEC
