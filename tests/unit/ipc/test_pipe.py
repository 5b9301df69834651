"""Line-based I/O on pipes."""

import asyncio
import os

import pytest

from swarmd.ipc import pipe
from swarmd.ipc.pipe import LineReader, LineWriter
from tests.fakes.child import until


class Recorder:
    """Records the lines and EOF notifications of a LineReader."""

    def __init__(self, descriptor):
        self.lines: list[bytes] = []
        self.eof_count = 0
        self.changed = asyncio.Event()
        self.reader = LineReader(descriptor, self._on_line, self._on_eof)

    def _on_line(self, line):
        self.lines.append(line)
        self.changed.set()

    def _on_eof(self):
        self.eof_count += 1
        self.changed.set()

    async def wait(self, condition):
        while not condition(self):
            self.changed.clear()
            await self.changed.wait()


@pytest.fixture
async def endpoints():
    read, write = os.pipe()
    recorder, writer = Recorder(read), LineWriter(write)
    yield recorder, writer
    recorder.reader.close()
    writer.close()


async def test_lines_arrive_whole_and_in_order(endpoints):
    recorder, writer = endpoints
    for line in (b"one\n", b"two\nthr", b"ee\n"):
        writer.write(line)
    await recorder.wait(lambda state: len(state.lines) == 3)
    assert [b"one", b"two", b"three"] == recorder.lines


async def test_eof_is_reported_once(endpoints):
    recorder, writer = endpoints
    writer.close()
    await recorder.wait(lambda state: state.eof_count)
    recorder.reader.drain()
    assert 1 == recorder.eof_count


async def test_drain_reads_lines_before_eof(endpoints):
    recorder, writer = endpoints
    writer.write(b"final\n")
    writer.close()
    recorder.reader.drain()
    assert ([b"final"], 1) == (recorder.lines, recorder.eof_count)


async def test_closed_reader_receives_nothing(endpoints):
    recorder, writer = endpoints
    writer.write(b"late\n")
    recorder.reader.close()
    await asyncio.sleep(0)
    assert ([], 0) == (recorder.lines, recorder.eof_count)


async def test_writer_buffers_when_the_pipe_is_full(endpoints):
    recorder, writer = endpoints
    lines = [b"%06d" % number * 100 for number in range(1000)]
    for line in lines:
        writer.write(line + b"\n")
    assert writer.has_pending
    await recorder.wait(lambda state: len(state.lines) == len(lines))
    assert lines == recorder.lines
    assert not writer.has_pending


async def test_overlong_line_is_skipped(endpoints, monkeypatch):
    monkeypatch.setattr(pipe, "MAX_LINE_BYTES", 10)
    recorder, writer = endpoints
    for line in (b"short\n", b"x" * 1000, b"y" * 1000, b"\n", b"after\n"):
        writer.write(line)
        recorder.reader.drain()
    assert [b"short", b"after"] == recorder.lines


async def test_write_buffer_is_bounded(endpoints, monkeypatch):
    monkeypatch.setattr(pipe, "MAX_PENDING_BYTES", 1 << 18)
    _, writer = endpoints
    for _ in range(1000):
        writer.write(b"x" * 1000)
    assert len(writer._pending) <= pipe.MAX_PENDING_BYTES


async def test_writing_to_a_closed_pipe_is_ignored(endpoints):
    recorder, writer = endpoints
    recorder.reader.close()
    writer.write(b"ping\n")
    writer.write(b"no?\n")
    assert not writer.has_pending


async def test_buffer_is_discarded_when_the_reader_closes(endpoints):
    recorder, writer = endpoints
    writer.write(b"x" * 200_000)
    assert writer.has_pending
    recorder.reader.close()
    await until(lambda: not writer.has_pending)


async def test_descriptors_are_not_inheritable(endpoints):
    recorder, writer = endpoints
    assert not os.get_inheritable(recorder.reader._descriptor)
    assert not os.get_inheritable(writer._descriptor)


async def test_skipped_and_dropped_lines_are_logged(endpoints, monkeypatch, caplog):
    monkeypatch.setattr(pipe, "MAX_LINE_BYTES", 10)
    monkeypatch.setattr(pipe, "MAX_PENDING_BYTES", 1000)
    recorder, writer = endpoints
    writer.write(b"x" * 100 + b"\n")
    recorder.reader.drain()
    for _ in range(3):
        writer.write(b"x" * 2000 + b"\n")
    messages = [record.message for record in caplog.records]
    assert ["ignored a message that is too long"] == messages[:1]
    assert 2 == len(messages)
