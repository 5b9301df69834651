"""Tests for the file, journald and syslog drivers, with files and receivers of their own."""

import asyncio
import os
import re
import socket
import tempfile
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import pytest

from swarmd import api
from swarmd.common.clock import SystemClock
from swarmd.errors import InvalidArgumentError
from swarmd.rules.runtime import host_tasks
from swarmd.state.state_dir import StateDir
from swarmd.state.unit_view import UnitView
from swarmd.system.files import external_rotation, trusted_paths
from tests.support.objects import builders
from workers.agent.executors.errors import RejectedError
from workers.agent.executors.path_calls import PathCalls, TaskCalls
from workers.agent.executors.supervisor import log_targets
from workers.agent.executors.supervisor.messages import (
    LogTarget,
    ProgramSettings,
)
from workers.agent.executors.supervisor.plugin import log_file, log_socket
from workers.agent.executors.supervisor.plugin.log_forwarder import LogForwarder
from workers.agent.executors.supervisor.plugin.log_socket import split_line

NODE = api.Node(description=api.NodeDescription(hostname="node1"))
SETTINGS = ProgramSettings(
    **dict.fromkeys(("name", "file", "directory", "stdout", "stderr", "started_mark"), ""),
    **dict.fromkeys(("log_bytes", "log_backups", "stop_signal", "grace_seconds"), 0),
    id="task1",
    group="web",
    argv=[],
    environment={},
    uid=4242,
    gid=4242,
    groups=[],
)
INLINE_QUEUE = SimpleNamespace(submit=lambda call, size=0: call(), size=0, lag=1, open=lambda: None)
NOBODY = 65534
requires_root = pytest.mark.skipif(os.geteuid() != 0, reason="changing owners requires root")


def resolve(name: str, options: dict[str, object]) -> list[LogTarget]:
    return check(configure(name, options)).log_targets


def configure(name: str, options: dict[str, object]) -> ProgramSettings:
    task = builders.task(slot=2)
    task.service_annotations.name = "web"
    task.spec.log_driver.name = name
    task.spec.log_driver.options.update({key: str(value) for key, value in options.items()})
    return replace(SETTINGS, log_targets=log_targets.resolve(task, NODE))


def check(settings: ProgramSettings, *, unsafe: str = "", record=None) -> ProgramSettings:
    """Return the checked settings. An unsafe file is left out, and the warning has the reason."""
    calls = TaskCalls(PathCalls(SystemClock()), builders.task(), print)
    view = UnitView(StateDir(Path("/nonexistent")), record)
    result, warning = asyncio.run(log_targets.check_files(settings, calls, view))
    assert (unsafe in warning and not result.log_targets) if unsafe else not warning
    return result


class Plugin:
    """A forwarder with a manual clock."""

    def __init__(self) -> None:
        self.now = 0.0
        self.warnings: list[str] = []
        self.forwarder = LogForwarder(lambda: INLINE_QUEUE, lambda _: None, self.warnings.append)

    def open(self, target: LogTarget, task_id: str = "task1", **changes):
        write, _ = self.forwarder.open(replace(SETTINGS, id=task_id, **changes), target)
        return lambda data: write(data, 77)

    def tick(self) -> None:
        self.now += 1
        self.forwarder.flush()


@pytest.fixture
def plugin(monkeypatch) -> Iterator[Plugin]:
    plugin = Plugin()
    clock = SimpleNamespace(monotonic=lambda: plugin.now, time=lambda: 1_700_000_000.5)
    monkeypatch.setattr(log_file, "time", clock)
    monkeypatch.setattr(log_socket, "time", clock)
    yield plugin
    plugin.forwarder.release("task1")
    plugin.forwarder.release("task2")


@pytest.fixture
def public() -> Iterator[Path]:
    """A directory that every user can enter, unlike tmp_path."""
    with tempfile.TemporaryDirectory() as name:
        Path(name).chmod(0o755)
        yield Path(name)


@pytest.fixture
def receiver(tmp_path: Path, monkeypatch) -> Iterator[socket.socket]:
    """A datagram socket. Its path goes through /proc, because tmp_path may be too long."""
    monkeypatch.chdir(tmp_path)
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as server:
        server.bind("/proc/self/cwd/log.sock")
        server.settimeout(60)
        yield server


@pytest.mark.parametrize(
    ("name", "options", "message"),
    [
        ("file", {}, "needs a path"),
        ("file", {"path": "web.log"}, "invalid path"),
        ("file", {"stderr-path": "/var/log/"}, "invalid path"),
        ("file", {"path": "/l/{{.Nothing}}"}, "invalid path"),
        ("file", {"path": "/l/a", "max-size": "0"}, "max-size"),
        ("journald", {"tag": "a\nPRIORITY=0"}, "invalid tag"),
        ("journald", {"max-size": "-1"}, "max-size"),
        ("syslog", {"syslog-facility": "local8"}, "invalid syslog-facility"),
        ("syslog", {"syslog-format": "json"}, "invalid syslog-format"),
        *(
            ("syslog", {"syslog-address": address}, "invalid syslog-address")
            for address in (
                "a:514",
                "tcp+tls://a",
                "udp://a:0",
                "udp://a:x",
                "tcp://a/b",
                "unix://a",
            )
        ),
    ],
)
def test_invalid_options_are_rejected(name: str, options: dict[str, str], message: str):
    driver = api.Driver(name=name, options=options)
    spec = api.TaskSpec(container=builders.container(), log_driver=driver)
    with pytest.raises(InvalidArgumentError, match=message):
        host_tasks.check_spec(spec, ())


def test_targets_round_trip(tmp_path: Path):
    settings = replace(SETTINGS, log_targets=resolve("file", {"path": tmp_path / "a"}))
    assert settings == ProgramSettings.from_dict(settings.to_dict())


def test_tasks_share_and_rotate_a_file(plugin: Plugin, tmp_path: Path):
    target, _ = resolve("file", {"path": tmp_path / "a", "max-size": 4, "max-file": 3})
    writers = plugin.open(target), plugin.open(target, "task2")
    for number in range(7):
        writers[number % 2](b"%d\n" % number)
    files = {path.name: path.read_text() for path in tmp_path.iterdir()}
    assert {"a": "6\n", "a.1": "4\n5\n", "a.2": "2\n3\n"} == files


@pytest.mark.parametrize("size", [4, -1])
def test_rotated_file_keeps_its_owner_and_mode(plugin: Plugin, tmp_path: Path, size):
    (path := tmp_path / "a").touch(0o640)
    os.chown(path, uid := os.getuid() or 5, -1)
    write = plugin.open(resolve("file", {"path": path, "max-size": size})[0])
    write(b"old\n")
    if size < 0:
        path.rename(tmp_path / "b")
    write(b"1\n")
    assert ("1\n", uid, 0o640) == (
        path.read_text(),
        path.stat().st_uid,
        path.stat().st_mode & 0o777,
    )


def test_file_is_reopened_after_external_rotation(plugin: Plugin, tmp_path: Path):
    write = plugin.open(resolve("file", {"path": tmp_path / "a", "max-size": -1})[0])
    write(b"old\n")
    (tmp_path / "a").rename(tmp_path / "b")
    write(b"new\n")
    assert ["new\n", "old\n"] == [(tmp_path / name).read_text() for name in "ab"]


def test_file_is_reopened_after_its_directory_is_moved(plugin: Plugin, tmp_path: Path):
    write = plugin.open(resolve("file", {"path": tmp_path / "logs/a"})[0])
    write(b"old\n")
    (tmp_path / "logs").rename(tmp_path / "moved")
    plugin.tick()
    write(b"new\n")
    assert "new\n" == (tmp_path / "logs/a").read_text()


def test_rotating_program_gets_time_to_create_the_file(plugin: Plugin, tmp_path: Path, monkeypatch):
    def create(_seconds: float) -> None:
        (tmp_path / "a").touch(0o600, exist_ok=False)

    clock = SimpleNamespace(monotonic=lambda: 0, time=lambda: 0, sleep=create)
    monkeypatch.setattr(external_rotation, "time", clock)
    write = plugin.open(resolve("file", {"path": tmp_path / "a"})[0])
    write(b"old\n")
    (tmp_path / "a").rename(tmp_path / "a.1")
    write(b"new\n")
    assert "new\n" == (tmp_path / "a").read_text()
    assert 0o600 == (tmp_path / "a").stat().st_mode & 0o777


def test_write_is_repeated_during_compression(plugin: Plugin, tmp_path: Path, monkeypatch):
    write, original = plugin.open(resolve("file", {"path": tmp_path / "a"})[0]), os.write

    def compress_and_write(descriptor: int, data: bytes) -> int:
        monkeypatch.setattr(os, "write", original)
        (tmp_path / "a").rename(tmp_path / "a.1")
        (tmp_path / "a.1.gz").touch()
        return original(descriptor, data)

    monkeypatch.setattr(os, "write", compress_and_write)
    write(b"late\n")
    assert "late\n" == (tmp_path / "a").read_text()


def test_rotation_while_the_file_is_opened(plugin: Plugin, tmp_path: Path, monkeypatch):
    write = plugin.open(resolve("file", {"path": tmp_path / "a"})[0])
    original = trusted_paths.is_only_name

    def rotate_and_check(*arguments) -> bool:
        monkeypatch.setattr(trusted_paths, "is_only_name", original)
        (tmp_path / "a").rename(tmp_path / "a.1")
        return original(*arguments)

    monkeypatch.setattr(trusted_paths, "is_only_name", rotate_and_check)
    write(b"kept\n")
    assert ("kept\n", []) == ((tmp_path / "a").read_text(), plugin.warnings)


@requires_root
@pytest.mark.parametrize("link", [Path.symlink_to, Path.hardlink_to])
def test_link_in_place_of_a_rotated_file_is_refused(plugin: Plugin, tmp_path: Path, link):
    write = plugin.open(resolve("file", {"path": tmp_path / "logs/a"})[0])
    write(b"old\n")
    os.chown(tmp_path / "logs", NOBODY, NOBODY)
    (tmp_path / "other").touch()
    (tmp_path / "logs/a").rename(tmp_path / "logs/a.1")
    link(tmp_path / "logs/a", tmp_path / "other")
    write(b"new\n")
    assert ("", 1) == ((tmp_path / "other").read_text(), len(plugin.warnings))


def test_unwritable_file_drops_output_until_it_recovers(plugin: Plugin, tmp_path: Path):
    write = plugin.open(resolve("file", {"path": tmp_path / "a"})[0])
    (tmp_path / "a").unlink()
    os.mkfifo(tmp_path / "a")
    for _ in range(3):
        write(b"lost\n")
        plugin.tick()
    (tmp_path / "a").unlink()
    write(b"kept\n")
    assert "kept\n" == (tmp_path / "a").read_text()
    assert 1 == len(plugin.warnings)


@requires_root
@pytest.mark.parametrize("path", ["link/a", "file"])
@pytest.mark.parametrize("owned", ["link", "directory"])
def test_link_under_another_users_control_is_refused(
    plugin: Plugin, public: Path, path: str, owned: str
):
    logs, other = public / "logs", public / "other"
    logs.mkdir()
    other.mkdir()
    (logs / "link").symlink_to(other)
    (logs / "file").symlink_to("../other/a")
    target, _ = resolve("file", {"path": logs / path})
    (other / "a").unlink()
    for changed in [logs] if owned == "directory" else logs.iterdir():
        os.lchown(changed, NOBODY, NOBODY)
    check(configure("file", {"path": logs / path}), unsafe="link that another user controls")
    plugin.open(target)(b"text\n")
    assert [] == list(other.iterdir())


@pytest.fixture
def linked(public: Path) -> ProgramSettings:
    """A task whose user owns two releases, and the link `current` in the path of its log."""
    for name in ("1", "2"):
        (public / "releases" / name).mkdir(parents=True)
    (public / "current").symlink_to("releases/1")
    for path in (public, *public.rglob("*")):
        os.lchown(path, SETTINGS.uid, SETTINGS.gid)
    return replace(SETTINGS, log_targets=[LogTarget("stdout", "file", f"{public}/current/log/a")])


@requires_root
def test_output_follows_the_users_release_link(plugin: Plugin, public: Path, linked):
    write = plugin.open(*check(linked).log_targets)
    write(b"1")
    (public / "current").unlink()
    plugin.tick()
    write(b"2")
    (public / "current").symlink_to("releases/2")
    plugin.tick()
    write(b"3")
    assert ["12", "3"] == [(public / f"releases/{name}/log/a").read_text() for name in "12"]


@requires_root
def test_file_is_rotated_while_the_release_link_is_missing(plugin: Plugin, public: Path, linked):
    write = plugin.open(replace(*linked.log_targets, max_bytes=2, backups=1))
    write(b"1")
    (public / "current").unlink()
    write(b"2")
    write(b"3")
    assert "12" == (public / "releases/1/log/a.1").read_text()


@requires_root
@pytest.mark.parametrize("other", [{"uid": 0}, {"uid": NOBODY}, {"sandbox": True}])
def test_release_link_serves_no_other_task(plugin: Plugin, public: Path, linked, other):
    plugin.open(*linked.log_targets)(b"own")
    check(replace(linked, **other), unsafe="another user controls; specify the real path")
    plugin.open(*linked.log_targets, "task2", **other)(b"other")
    assert "own" == (public / "current/log/a").read_text()


@requires_root
def test_release_link_is_resolved_with_the_users_groups(public: Path, linked):
    os.chown(public / "releases", 0, 77)
    (public / "releases").chmod(0o750)
    check(linked, unsafe="Permission denied")
    assert check(replace(linked, groups=[77])).log_links


def test_hard_link_and_link_loop_are_refused(tmp_path: Path):
    (tmp_path / "a").touch()
    (tmp_path / "b").hardlink_to(tmp_path / "a")
    (tmp_path / "loop").symlink_to("loop")
    check(configure("file", {"path": tmp_path / "b"}), unsafe="hard link")
    with pytest.raises(RejectedError, match="Too many levels"):
        resolve("file", {"path": tmp_path / "loop"})


def test_journald_gets_one_entry_per_line(plugin: Plugin, receiver: socket.socket):
    options = {"journald-socket": receiver.getsockname(), "tag": "{{.Service.Name}}.{{.Task.Slot}}"}
    write = plugin.open(resolve("journald", options)[1])
    write(b"o")
    write(b"ne\nPRIORITY=0")
    plugin.forwarder.release("task1")
    header = (
        b"PRIORITY=3\nSYSLOG_IDENTIFIER=web.2\nSYSLOG_PID=77\n"
        b"SWARMD_SERVICE=web\nSWARMD_TASK_ID=task1\nMESSAGE="
    )
    assert [header + b"one\n", header + b"PRIORITY=0\n"] == [receiver.recv(999) for _ in range(2)]


@pytest.mark.parametrize("driver", ["journald", "syslog"])
def test_long_line_is_split_between_characters(
    plugin: Plugin, receiver: socket.socket, driver: str
):
    path = receiver.getsockname()
    options = {"journald-socket": path, "syslog-address": f"unix://{path}"}
    write, line = plugin.open(resolve(driver, options)[0]), "€" * 6000
    write(line.encode()[:17_000])
    write(line.encode()[17_000:] + b"\n")
    received = 0
    while received < len(line):
        received += receiver.recv(20_000).decode().count("€")
    assert len(line) == received


@pytest.mark.parametrize(
    "line", [b"\x80" * 99, b"\t" * 99, b"\t\x80\x80\x80" * 25, "\t😀".encode() * 20]
)
def test_parts_of_any_line_fit_the_limit_after_escaping(line: bytes):
    parts = list(split_line(line, 16, escaped=True))
    assert line == b"".join(parts)
    assert all(0 < len(part.replace(b"\t", b"#011")) <= 16 for part in parts)


@pytest.mark.parametrize(
    ("name", "pattern"),
    [
        ("rfc3164", rb"<134>Nov 1\d [\d:]{8} node1 web\[77\]: hi\n"),
        (
            "rfc5424micro",
            rb"<134>1 2023-11-1\dT[\d:]{8}\.500000[-+]\d\d:\d\d node1 web 77 - - hi\n",
        ),
    ],
)
def test_syslog_formats_over_udp(plugin: Plugin, name: str, pattern: bytes):
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as server:
        server.bind(("127.0.0.1", 0))
        server.settimeout(60)
        address = f"udp://127.0.0.1:{server.getsockname()[1]}"
        options = {"syslog-address": address, "syslog-facility": "local0", "syslog-format": name}
        plugin.open(resolve("syslog", options)[0])(b"hi\n")
        assert re.fullmatch(pattern, server.recv(999))


def test_stalled_receiver_gets_the_queue_and_the_number_of_dropped_lines(
    plugin: Plugin, receiver: socket.socket
):
    write = plugin.open(
        resolve("syslog", {"syslog-address": f"unix://{receiver.getsockname()}"})[0]
    )
    total = 2 * log_socket.MAX_STREAM_BYTES // 5000
    for _ in range(total):
        write(b"x" * 4999 + b"\n")
    received = 0
    while not (notice := re.search(rb"dropped (\d+) lines", receiver.recv(20_000))):
        received += 1
        plugin.tick()
    assert total == received + int(notice[1])
    assert received < total


def test_output_waits_for_a_receiver_that_starts_later(plugin: Plugin, tmp_path: Path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    plugin.open(resolve("syslog", {"syslog-address": "unix:///proc/self/cwd/late"})[0])(b"early\n")
    plugin.tick()
    with socket.create_server("late", family=socket.AF_UNIX) as server:
        server.settimeout(60)
        plugin.tick()
        with server.accept()[0] as connection:
            assert connection.recv(999).endswith(b" web[77]: early\n")
    assert 1 == len(plugin.warnings)
