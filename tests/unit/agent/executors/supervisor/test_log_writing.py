"""Tests for writing logs on a disk that fails or stalls."""

from pathlib import Path
from random import Random
from types import SimpleNamespace

import pytest

from workers.agent.executors.supervisor.plugin.log_file import LogFile
from workers.agent.executors.supervisor.plugin.log_queue import QueuedLog
from workers.agent.executors.supervisor.rotating_log import RotatingLog

CHUNK = bytes(128 << 10)


def test_failed_rotation_is_repeated_and_reported_once(tmp_path: Path):
    warnings = []
    log = RotatingLog(str(tmp_path / "log"), 5, 1, warnings.append)
    (tmp_path / "log.1").mkdir()
    for data in (b"full\n", b"lost\n", b"lost\n"):
        log.write(data, 0)
    (tmp_path / "log.1").rmdir()
    log.write(b"a\n", 0)
    log.close()
    assert {"log": "a\n", "log.1": "full\n"} == {p.name: p.read_text() for p in tmp_path.iterdir()}
    assert [f"dropping output: cannot write to {tmp_path}/log: Is a directory"] == warnings


def test_end_of_unwritten_output_is_written_later(tmp_path: Path):
    path = tmp_path / "missing/logs/log"
    log = RotatingLog(str(path), 0, 0, lambda _: None, keep_bytes=4)
    for data in (b"1\n", b"2\n", b"3\n"):
        log.write(data, 0)
    assert b"2\n3\n" == log.unwritten
    (tmp_path / "missing").mkdir()
    log.write(b"4\n", 0)
    log.close()
    assert ("2\n3\n4\n", b"") == (path.read_text(), log.unwritten)


def test_full_backlog_pauses_its_source_until_the_queue_stalls():
    jobs, written = [], []
    queue = SimpleNamespace(
        size=0, lag=0.0, submit=lambda call, size: jobs.append(call), request_progress=lambda: None
    )
    log = QueuedLog(queue, lambda data, _: written.append(data))
    while not log.should_pause():
        log.put(CHUNK)
    log.put(b"last words")
    queue.lag = 6.0
    assert not log.should_pause()
    log.put(b"dropped")
    for job in jobs:
        job()
    assert [CHUNK] * 16 + [b"last words"] == written


@pytest.mark.parametrize("driver", ["default", "file"])
@pytest.mark.parametrize("backups", [0, 1, 3])
@pytest.mark.parametrize("line", [b"%d\n", b"%099d\n", b"%d,"])
def test_log_keeps_its_newest_output_within_the_limit(tmp_path: Path, driver, backups, line):
    rng, path, written = Random(backups), str(tmp_path / "log"), b""
    own = RotatingLog(path, 1000, backups, pytest.fail, indexed=True)
    copy = LogFile(path, None, pytest.fail)
    for now, count in enumerate([1] * 70 + rng.choices([1, 9, 100, 2000], k=20), 1):
        data = b"".join(line % (len(written) + number) for number in range(count))
        own.write(data, now) if driver == "default" else copy.write(data, 1000, backups)
        written += data
        files = {file.name: file.read_bytes() for file in tmp_path.iterdir()}
        logs = [files[name] for name in sorted(files, reverse=True) if "times" not in name]
        assert max(map(len, logs)) <= 1000
        assert sum(map(len, files.values())) <= 1016 * (backups + 1)  # one entry of the index
        assert written.endswith(kept := b"".join(logs))
        assert len(kept) >= min(len(data), 900 * backups + 1)
        assert b"," in line or all(log.endswith(b"\n") for log in logs)
    own.close()
    copy.close()
