"""The syslog driver against the real rsyslogd with its default limits."""

import re
import shutil
from collections.abc import Iterator
from pathlib import Path

import psutil
import pytest

from swarmd import api
from swarmd.state.state_dir import StateDir
from tests.support.host.ports import free_port
from tests.support.nodes.cluster import wait
from tests.support.servers.host_engine import HostEngine, eventually

RSYSLOGD = shutil.which("rsyslogd") or shutil.which("rsyslogd", path="/usr/sbin")
pytestmark = [
    pytest.mark.skipif(not RSYSLOGD, reason="not installed: rsyslog"),
    pytest.mark.timeout(120),
]
CONFIG = """
global(workDirectory="{directory}")
module(load="imuxsock" SysSock.Use="off")
module(load="imudp")
module(load="imtcp")
input(type="imuxsock" Socket="{directory}/unix" ruleset="tasks")
input(type="imuxsock" Socket="{directory}/rfc5424" ruleset="tasks" UseSpecialParser="off")
input(type="imudp" address="127.0.0.1" port="{port}" ruleset="tasks")
input(type="imtcp" address="127.0.0.1" port="{port}" ruleset="tasks")
template(name="plain" type="string" string="%syslogtag%|%msg%\\n")
ruleset(name="tasks") {{ action(type="omfile" file="{directory}/messages" template="plain") }}
"""
TAG = "t" * 128
# Together they fit into the default UDP receive buffer, even if rsyslogd gets no CPU time.
LINES = [
    "".join(f"{number:05}," for number in range(2000)),
    "a" + "é€😀" * 2000,
    "\x1b[1mbold\x1b[0m\t" * 600,
    "\x01" * 3000,
    "null\x00byte\r",
    "end",
]


class Rsyslog:
    """The addresses and the output of a running rsyslogd."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.port = free_port()

    def address(self, protocol: str, message_format: str) -> str:
        if protocol != "unix":
            return f"{protocol}://127.0.0.1:{self.port}"
        return f"unix://{self.directory}/{'unix' if message_format == 'rfc3164' else 'rfc5424'}"

    def output(self) -> bytes:
        path = self.directory / "messages"
        return path.read_bytes() if path.exists() else b""


@pytest.fixture
def rsyslog(state_dir: StateDir) -> Iterator[Rsyslog]:
    directory = state_dir.root / "rsyslog"  # A socket needs a short path.
    directory.mkdir()
    server = Rsyslog(directory)
    (directory / "conf").write_text(CONFIG.format(directory=directory, port=server.port))
    with psutil.Popen([RSYSLOGD, "-n", "-f", directory / "conf", "-i", directory / "pid"]) as child:
        try:
            wait(lambda: len(child.net_connections("inet")) == 2, "the UDP and TCP listeners")
            yield server
        finally:
            child.kill()


@pytest.mark.parametrize("message_format", ["rfc3164", "rfc5424", "rfc5424micro"])
@pytest.mark.parametrize("protocol", ["unix", "udp", "tcp"])
async def test_long_lines_arrive_complete(
    engine: HostEngine, rsyslog: Rsyslog, tmp_path: Path, protocol: str, message_format: str
):
    await engine.executor.configure(api.Node(description=api.NodeDescription(hostname="node1")))
    (tmp_path / "lines").write_text("".join(f"{line}\n" for line in LINES))
    address = rsyslog.address(protocol, message_format)
    options = {"syslog-address": address, "syslog-format": message_format, "tag": TAG}
    driver = api.Driver(name="syslog", options=options)
    await engine.run_task("cat", str(tmp_path / "lines"), spec={"log_driver": driver})
    assert await eventually(lambda: rsyslog.output().endswith(b"end\n"))

    header = rf"{TAG}\[\d+\]:\| " if message_format == "rfc3164" else rf"{TAG[:48]}\[\d+\]\|"
    messages = rsyslog.output().decode(errors="replace").splitlines()
    parts = [re.fullmatch(f"{header}(.*)", message) for message in messages]
    assert all(parts), [message[:200] for message in messages]
    escaped = re.sub(r"[\x00-\x1f]", lambda match: f"#{ord(match[0]):03o}", "".join(LINES))
    received = "".join(part[1] for part in parts)
    assert len(escaped) == len(received)
    assert escaped == received
