"""Tests for reading task usage from /proc and from both cgroup versions."""

import os
import subprocess
from pathlib import Path
from subprocess import PIPE

import psutil
import pytest

from swarmd.features.task_usage import UsageReader
from swarmd.system.processes.host_memory import available_bytes
from tests.support.nodes.cluster import wait

TICKS, PAGE = os.sysconf("SC_CLK_TCK"), os.sysconf("SC_PAGE_SIZE")


def write(root: Path, files: dict[str, str]) -> None:
    for name, text in files.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(text)


def process(pid: int, parent: int, cgroup: str = "0::/") -> dict[str, str]:
    """Return the files of a process that has used 2 s of CPU and has 100 pages, 40 KiB its own."""
    stat = f"{pid} (a) b\n) S {parent} {'0 ' * 9}{TICKS} 0 {TICKS} 0 0 0 0 0 5 0 100 0"
    return {
        f"proc/{pid}/stat": stat,
        f"proc/{pid}/cgroup": cgroup + "\n",
        f"proc/{pid}/smaps_rollup": "Rss: 400 kB\nPss: 40 kB\n",
    }


@pytest.fixture
def reader(tmp_path: Path) -> UsageReader:
    mounts = [
        f"1 0 0:1 / {tmp_path}/v2 rw - cgroup2 cgroup2 rw",
        f"2 0 0:2 /outer {tmp_path}/memory rw shared:1 - cgroup cgroup rw,memory",
        f"3 0 0:3 / {tmp_path}/cpu rw - cgroup cgroup rw,cpu,cpuacct",
    ]
    write(tmp_path, {"proc/self/mountinfo": "\n".join(mounts)})
    return UsageReader(tmp_path / "proc")


def values(usage) -> tuple[float, int, int, int]:
    return usage.cpu_seconds, usage.memory_bytes, usage.resident_bytes, usage.processes


def test_cgroup_v2_includes_nested_cgroups_and_excludes_inactive_cache(tmp_path, reader):
    write(tmp_path, process(7, 1, "0::/system.slice/docker-abc.scope/init"))
    files = {
        "cgroup.procs": "8\n",
        "init/cgroup.procs": "7\n",
        "cpu.stat": "usage_usec 1500000\n",
        "memory.current": "1000\n",
        "memory.stat": "anon 300\nfile_mapped 50\ninactive_file 400\n",
    }
    write(tmp_path / "v2/system.slice/docker-abc.scope", files)
    assert values(reader.read(7, "abc")) == (1.5, 600, 350, 2)


def test_cgroup_v1_below_a_mounted_subtree(tmp_path, reader):
    write(tmp_path, process(7, 1, "2:memory:/outer/docker/abc\n1:cpu,cpuacct:/docker/abc"))
    files = {
        "memory/docker/abc/cgroup.procs": "7\n",
        "memory/docker/abc/memory.usage_in_bytes": "1000\n",
        "memory/docker/abc/memory.stat": "total_rss 300\ntotal_inactive_file 100\n",
        "cpu/docker/abc/cpuacct.usage": "2500000000\n",
    }
    write(tmp_path, files)
    assert values(reader.read(7, "abc")) == (2.5, 900, 300, 1)


def test_without_cgroups_descendants_are_summed_and_shared_pages_count_once(tmp_path, reader):
    with subprocess.Popen(["sh", "-c", "cat; :"], stdin=PIPE, start_new_session=True) as shell:
        wait(psutil.Process(shell.pid).children, "the child")
        child = psutil.Process(shell.pid).children()[0].pid
        write(tmp_path, process(shell.pid, 1) | process(child, shell.pid))
        assert values(reader.read(shell.pid, "abc")) == (4, 80 << 10, 80 << 10, 2)
        assert values(reader.read(child, "def")) == (2, 100 * PAGE, 100 * PAGE, 1)


def test_exited_or_unrelated_process_has_no_usage(tmp_path, reader):
    write(tmp_path, process(7, 1))
    assert reader.read(8, "abc") is None
    assert reader.read(7, "abc", require_cgroup=True) is None


def test_cgroup_v2_counts_temporary_files(tmp_path, reader):
    write(tmp_path, process(7, 1, "0::/abc"))
    stat = "anon 300\nfile_mapped 50\nshmem 600\n"
    write(tmp_path / "v2/abc", {"cgroup.procs": "7", "memory.current": "950", "memory.stat": stat})
    assert reader.read(7, "abc").resident_bytes == 900


@pytest.mark.usefixtures("reader")
@pytest.mark.parametrize(("limit", "expected"), [("1000", 500), ("9000", 4096), ("max", 4096)])
def test_available_memory_follows_an_enclosing_cgroup_v2(tmp_path, limit, expected):
    write(tmp_path / "proc", {"meminfo": "MemAvailable: 4 kB\n", "self/cgroup": "0::/unit/leaf\n"})
    stat = "active_file 100\ninactive_file 200\nshmem 400\n"
    write(tmp_path / "v2/unit", {"memory.max": limit, "memory.current": "800", "memory.stat": stat})
    assert available_bytes(tmp_path / "proc") == expected
