"""Tests for cgroup detection and limit files."""

from pathlib import Path

import pytest

from workers.agent.executors.supervisor import cgroup
from workers.agent.executors.supervisor.cgroup import (
    V2,
    CgroupTree,
    Hierarchy,
    TaskCgroup,
    find_delegated,
    limit_files,
    parse_mounts,
    parse_own,
)
from workers.agent.executors.supervisor.messages import Limits

MOUNTS = """\
proc /proc proc rw,nosuid 0 0
cgroup /sys/fs/cgroup/cpu,cpuacct cgroup rw,relatime,cpu,cpuacct 0 0
cgroup2 /sys/fs/cgroup/unified cgroup2 rw,nsdelegate 0 0
"""


def test_parse_mounts() -> None:
    version_1, version_2 = parse_mounts(MOUNTS)
    assert Hierarchy(2, Path("/sys/fs/cgroup/unified"), frozenset()) == version_2
    assert (1, Path("/sys/fs/cgroup/cpu,cpuacct")) == (version_1.version, version_1.path)
    assert {"cpu", "cpuacct"} < version_1.controllers


@pytest.mark.parametrize(
    ("version", "controller", "expected"),
    [
        (2, "cpu", [("cpu.max", "150000 100000")]),
        (1, "cpu", [("cpu.cfs_period_us", "100000"), ("cpu.cfs_quota_us", "150000")]),
        (2, "memory", [("memory.max", "64"), ("memory.swap.max?", "64")]),
        (1, "memory", [("memory.limit_in_bytes", "64"), ("memory.memsw.limit_in_bytes?", "128")]),
        (2, "pids", [("pids.max", "9")]),
        (1, "pids", [("pids.max", "9")]),
    ],
)
def test_limit_files_by_version(
    version: int, controller: str, expected: list[tuple[str, str]]
) -> None:
    assert expected == limit_files(version, controller, Limits(1.5, 64, 9))


def test_cpu_quota_is_raised_to_the_kernel_minimum() -> None:
    assert [("cpu.max", "1000 100000")] == limit_files(2, "cpu", Limits(cpus=0.001))


def test_only_set_limits_require_controllers() -> None:
    assert ["memory"] == Limits(memory_bytes=64).controllers()
    assert [] == Limits().controllers()


def make_hybrid_tree(tmp_path: Path) -> CgroupTree:
    """Simulate a hybrid v1 and v2 host with ordinary directories."""
    (tmp_path / "unified").mkdir()
    (tmp_path / "unified" / "cgroup.controllers").write_text("hugetlb\n")
    names = ("systemd", "blkio", "memory", "cpu", "pids")
    v1 = [Hierarchy(1, tmp_path / name, frozenset({name})) for name in names]
    return CgroupTree("i1", [*v1, Hierarchy(2, tmp_path / "unified", frozenset())])


def test_hybrid_host_tracks_on_v2_and_limits_on_v1(tmp_path: Path) -> None:
    tree = make_hybrid_tree(tmp_path)
    tree.open()
    assert (2, tmp_path / "unified" / "swarmd" / "i1") == tree.tracker
    assert {"cpu", "memory", "pids"} == tree.controller_roots.keys()
    assert {} == tree.unavailable


def test_only_needed_hierarchies_are_created_and_cleaned_up(
    tmp_path: Path,
) -> None:
    tree = make_hybrid_tree(tmp_path)
    tree.open()
    used = {"unified", "memory", "cpu", "pids"}
    assert used == {path.parent.name for path in tmp_path.glob("*/swarmd")}
    tree.close()
    assert [] == list(tmp_path.glob("*/swarmd"))


def test_missing_controllers_are_reported(tmp_path: Path) -> None:
    tree = CgroupTree("i1", [Hierarchy(1, tmp_path / "memory", frozenset({"memory"}))])
    tree.open()
    expected = {name: f"no {name} cgroup is mounted here" for name in ("cpu", "pids")}
    assert expected == tree.unavailable


@pytest.mark.parametrize(
    ("version", "files", "cause"),
    [
        (V2, {"memory.events": "oom 1\noom_kill 1\n"}, "own"),
        (V2, {"memory.events": "oom 0\noom_kill 2\n"}, "host"),
        (V2, {"memory.events": "oom 0\noom_kill 0\n"}, ""),
        (1, {"memory.oom_control": "oom_kill 1\n", "memory.failcnt": "9\n"}, "own"),
        (1, {"memory.oom_control": "oom_kill 1\n", "memory.failcnt": "0\n"}, "host"),
        (1, {}, ""),
    ],
)
def test_oom_kill_cause(tmp_path: Path, version: int, files: dict[str, str], cause: str) -> None:
    for name, text in files.items():
        (tmp_path / name).write_text(text)
    assert cause == TaskCgroup([(version, tmp_path)]).out_of_memory()


def test_parse_own_ignores_v1_entries() -> None:
    text = "4:memory:/other\n0::/system.slice/swarmd.service\n"
    assert "system.slice/swarmd.service" == parse_own(text)
    assert "" == parse_own("4:memory:/other\n") == parse_own("0::/\n")


def test_unit_cgroup_is_used_only_if_delegated(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    unit = tmp_path / "system.slice" / "swarmd.service"
    monkeypatch.setattr(cgroup, "_is_delegated", lambda path: path in (unit, tmp_path))
    assert unit == find_delegated(tmp_path, "system.slice/swarmd.service")
    # After a reload, supervisord is already in its leaf cgroup.
    assert unit == find_delegated(tmp_path, "system.slice/swarmd.service/supervisord")
    for own in ("", "system.slice/other.service", "system.slice/swarmd.service/theirs"):
        assert find_delegated(tmp_path, own) is None
