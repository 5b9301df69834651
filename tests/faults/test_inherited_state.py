"""A node works with whatever a shell, cron or a unit hands to it, or names what it refuses."""

import os
import re
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

import pytest

from swarmd.cli.supervisord import render, shipped_conf
from swarmd.errors import ExitStatus
from swarmd.state.state_dir import StateDir
from tests.support.host.ports import free_port
from tests.support.nodes.cluster import RealNode, wait
from tests.support.nodes.unix_users import as_user

COMMANDS = Path(sys.executable).parent
WAYS = ("start", "run", "unit")
USER = "games"
PROXIES = ("http_proxy", "https_proxy", "grpc_proxy", "all_proxy")
SHADOWED = ("asyncio", "click", "grpc", "json", "psutil", "supervisor", "typing", "workers")


class State(NamedTuple):
    """A shell command that ends with a wrapper such as `exec env`, and the expected refusal."""

    script: str
    refusal: str = ""
    is_regular_user: bool = False


def variables(*assignments: str) -> State:
    return State(f"exec env {' '.join(assignments)}")


def limit(name: str, value: object, refusal: str) -> State:
    return State(f"exec prlimit --{name}={value}", refusal)


STATES = {
    "proxies": variables(
        *(f"{name}=http://127.0.0.1:9" for name in (*PROXIES, *map(str.upper, PROXIES))),
        "GRPC_ADDRESS_HTTP_PROXY=127.0.0.1:9 GRPC_ADDRESS_HTTP_PROXY_ENABLED_ADDRESSES=127.0.0.0/8",
    ),
    "python-path": variables("PYTHONPATH=$PWD/modules"),
    "python-inspect": variables("PYTHONINSPECT=1"),
    "python-warnings": variables("PYTHONWARNINGS=error PYTHONWARNDEFAULTENCODING=1"),
    "python-modes": variables(
        "PYTHONDEVMODE=1 PYTHONVERBOSE=1 PYTHONASYNCIODEBUG=1 PYTHONIOENCODING=ascii",
        f"PYTHONOPTIMIZE=2 PYTHONSAFEPATH=1 PYTHONHOME={sys.base_prefix}",
    ),
    "python-home": State("exec env PYTHONHOME=/nowhere", "PYTHONHOME"),
    "grpc": variables(
        "GRPC_POLL_STRATEGY=none GRPC_SSL_CIPHER_SUITES=none GRPC_DNS_RESOLVER=none",
        "GRPC_TRACE=all GRPC_VERBOSITY=debug GRPC_ENABLE_FORK_SUPPORT=1",
    ),
    "missing-locale": variables("LC_ALL=xx_XX.ISO-8859-1 LANG=xx_XX"),
    "ascii-locale": variables("LC_ALL=C PYTHONUTF8=0 PYTHONCOERCECLOCALE=0"),
    "binary-variables": variables(r"LANG=$(printf '\377') PATH=$PATH:/$(printf '\377')"),
    "no-variables": State("exec env -i $(env | grep -E '^(SWARM|NODE_OF_TEST|TEST_)')"),
    "umask-777": State("umask 777; exec", is_regular_user=True),
    "umask-000": State("umask 000; exec"),
    "blocked-signals": State("exec env --block-signal"),
    "ignored-signals": State("exec env --ignore-signal"),
    "closed-descriptors": State("exec <&- >&- 2>&-"),
    "deleted-directory": State('cd "$(mktemp -d -p .)"; rmdir "$PWD"; exec'),
    "hidepid=1": State("exec", is_regular_user=True),
    "hidepid=2": State("exec", is_regular_user=True),
    "subset=pid": State("exec", "ProcSubset=pid"),
    "soft-limits": State(
        "exec prlimit --nofile=32: --nproc=4: --stack=262144: --as=300000000: --data=100000000:"
        " --fsize=4096: --cpu=20:",
        is_regular_user=True,
    ),
    "lowest-limits": State(
        f"exec prlimit --nofile=256 --nproc=200 --stack={1 << 20} --as={2 << 30} --data={1 << 30}"
        f" --fsize={64 << 20} --core=0 --memlock=0 --sigpending=0 --msgqueue=0",
        is_regular_user=True,
    ),
    "nofile": limit("nofile", 24, "LimitNOFILE"),
    "nproc": limit("nproc", 10, "LimitNPROC")._replace(is_regular_user=True),
    "stack": limit("stack", 128 << 10, "LimitSTACK"),
    "as": limit("as", 200 << 20, "LimitAS"),
    "data": limit("data", 100 << 20, "LimitDATA"),
    "fsize": limit("fsize", 1024, "LimitFSIZE"),
    "cpu": limit("cpu", 3600, "LimitCPU"),
    "locks": limit("locks", 100, "LimitLOCKS"),
}


class Host(RealNode):
    """A node whose commands all inherit a state."""

    def __init__(self, name: str) -> None:
        super().__init__()
        state = STATES[name]
        self.environment["SWARMD_STATE_DIR"] = str(self.state_dir)
        self.inheriting = ["sh", "-c", f'{state.script} "$@"', "sh"]
        self.owner = USER if state.is_regular_user and not os.getuid() else None
        self.wrapper = as_user(USER) if self.owner else []
        if name.startswith(("hidepid", "subset")):
            script = f'mount -t proc -o {name} proc /proc && exec "$@"'
            private = ["unshare", "--mount", "--propagation=private", "sh", "-c", script, "sh"]
            self.wrapper = [*private, *self.wrapper]
        (self.root / "modules").mkdir()
        for module in SHADOWED:
            (self.root / f"modules/{module}.py").write_text("raise SystemExit('shadowed')\n")

    def popen(self, *arguments: object, program: str = "swarmd") -> "subprocess.Popen[bytes]":
        """Start a command. Its output goes to a file, because supervisord keeps a pipe open."""
        with self.log_path.open("ab") as log:
            process = subprocess.Popen(
                [*self.wrapper, *self.inheriting, COMMANDS / program, *map(str, arguments)],
                env=self.environment,
                cwd=self.root,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
            )
        self._foreground.append(process)
        return process

    def succeed(self, *arguments: object) -> None:
        assert 0 == self.popen(*arguments).wait(40), self.log[-2000:]

    def launch(self, way: str) -> "subprocess.Popen[bytes]":
        arguments = self.argv(way)[3:]
        if way in ("unit", "supervisord"):
            options = {"SWARMD_LISTEN_CONTROL_API": str(self.socket), "SWARMD_NETWORKS": "off"}
            options["SWARMD_LISTEN_REMOTE_API"] = self.remote
            text = render(shipped_conf().read_text(), StateDir(self.state_dir), options)
            text = re.sub("(?m)^command=.*", f"command={COMMANDS}/swarmd run", text)
            conf = self.state_dir / "supervisord.conf"
            self.state_dir.mkdir(mode=0o700)
            conf.write_text(text.replace("user=root\n", ""))
            if way == "supervisord":
                (self.state_dir / "log").mkdir()
                return self.popen("--nodaemon", "--configuration", conf, program=way)
            arguments = ["unit", "start", f"{COMMANDS}/supervisord", f"--configuration={conf}"]
        if self.owner:
            subprocess.run(["chown", "-R", self.owner, self.root], check=True)
        return self.popen(*arguments)


@pytest.fixture
def host(name: str) -> Iterator[Host]:
    if name.startswith(("hidepid", "subset")) and os.getuid():
        pytest.skip("requires root")
    with Host(name) as host:
        yield host


@pytest.mark.parametrize(
    ("name", "way"),
    [
        *((name, way) for name, state in STATES.items() if not state.refusal for way in WAYS),
        ("blocked-signals", "supervisord"),
        ("ignored-signals", "supervisord"),
    ],
)
def test_node_works(host: Host, name: str, way: str) -> None:
    process = host.launch(way)
    if way in ("run", "supervisord"):
        wait(lambda: process.poll() is not None or host.is_ready(), "the node to be ready", 30)
    else:
        assert 0 == process.wait(30), host.log[-2000:]
    assert host.is_ready(), host.log[-2000:]

    if name in ("soft-limits", "deleted-directory"):
        host.inheriting = []  # `start NAME` needs threads and a directory.

    # This sees the signals as the check receives them. Most shells would unblock them.
    check = r"grep -Ec '^Sig(Blk|Ign):\s0{7}[01][08]0{7}$' /proc/self/status | grep -x 2"
    common = ("--workdir=/", "--health-interval=100ms", "--update-monitor=100ms")
    host.succeed("start", "app", *common, "--env=A=é", f"--health-cmd={check}", "--", "sleep", 999)
    [pid] = host.wait_running("", 1).values()
    status = Path(f"/proc/{pid}/status").read_text()
    masks = [int(mask, 16) for mask in re.findall(r"Sig(?:Blk|Ign):\s(\w+)", status)]
    assert [] == [n for n in signal.valid_signals() for mask in masks if mask >> (n - 1) & 1]
    assert "Umask:\t0022" in status
    assert "A=é".encode() in Path(f"/proc/{pid}/environ").read_bytes().split(b"\0")
    os.kill(pid, signal.SIGKILL)
    wait(lambda: pid not in host.wait_running("", 1).values(), "a restart")
    host.succeed("exec", "app", "true")
    host.succeed("status")

    host.succeed("stop", "--tasks")
    assert 0 == process.wait(30)
    wait(lambda: not host.processes(), "all processes to exit")
    logs = [path.read_text(errors="replace") for path in host.state_dir.glob("log/*.log")]
    assert "Traceback" not in "".join([host.log, *logs])
    files = [path for path in host.state_dir.rglob("*") if path.is_file() or path.is_dir()]
    assert [] == [path for path in files if path.stat().st_mode & 0o602 != 0o600]


@pytest.mark.parametrize("way", WAYS)
@pytest.mark.parametrize("name", [name for name, state in STATES.items() if state.refusal])
def test_refusal_names_the_cause(host: Host, name: str, way: str) -> None:
    status = host.launch(way).wait(30)
    assert STATES[name].refusal in host.log
    assert status
    if name != "python-home":  # The interpreter itself fails.
        assert "Traceback" not in host.log
        assert way == "start" or status == ExitStatus.CANNOT_BOOT
    wait(lambda: not host.processes(), "all processes to exit")


@pytest.mark.parametrize("name", ["proxies"])
def test_downloads_use_the_proxy_but_health_checks_do_not(host: Host) -> None:
    assert 0 == host.launch("start").wait(30), host.log
    port = free_port()
    server = (sys.executable, "-m", "http.server", "--bind=127.0.0.1", port)
    check = (f"--health-http={port}/", "--health-interval=100ms")
    host.succeed("start", "web", *check, "--update-monitor=100ms", "--", *server)

    artifact = f"--label=swarmd.artifact=http://127.0.0.1:{port}/app.tar@sha256:{'0' * 64}"
    result = host.ctl("service", "create", "--name=app", "--detach", artifact, "host", "true")
    assert 0 == result.returncode, result.stderr
    wait(lambda: "Connection refused" in str(host.tasks()), "the download to fail at the proxy")


@pytest.mark.parametrize("name", ["deleted-directory"])
@pytest.mark.parametrize("flag", ["--state-dir", "--listen-control-api"])
def test_relative_path_in_a_deleted_directory_is_refused(host: Host, flag: str) -> None:
    assert 1 == host.popen("start", flag, "relative").wait(30)
    assert host.log.startswith("Error: the current directory has been deleted")
