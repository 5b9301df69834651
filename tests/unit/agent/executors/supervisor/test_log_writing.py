"""Tests for writing logs on a disk that fails or stalls."""

from pathlib import Path
from types import SimpleNamespace

from workers.agent.executors.supervisor.plugin.log_queue import QueuedLog
from workers.agent.executors.supervisor.rotating_log import RotatingLog

CHUNK = bytes(128 << 10)


def test_failed_rotation_is_repeated_and_reported_once(tmp_path: Path):
    warnings = []
    log = RotatingLog(str(tmp_path / "log"), 4, 1, warnings.append)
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
    assert [CHUNK] * 8 + [b"last words"] == written
