"""Programs that the node cannot adopt are stopped in order."""

import sys

import pytest

from swarmd.state.state_dir import StateDir
from tests.support.manual.advice import follow
from tests.support.nodes.cluster import wait
from tests.support.versions.releases import RELEASES, check_out, install_release
from tests.support.versions.start_methods import AnyStart, copies, start_program

pytestmark = [pytest.mark.faults, pytest.mark.timeout(180)]
# The application takes longer to stop, so that simultaneous signals give the wrong order.
PROGRAM = """
import os, pathlib, signal, sys, time
path = pathlib.Path(sys.argv[1])
events = path.with_name("events").open("a", buffering=1)
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
events.write(f"start {path.name} {os.getpid()}\\n")
signal.sigwait([signal.SIGTERM])
time.sleep(0.3 if path.name == "app" else 0)
events.write(f"stop {path.name} {os.getpid()}\\n")
"""


@pytest.fixture
def host():
    with AnyStart() as node:
        (node.root / "events").touch()
        (node.root / "program.py").write_text(PROGRAM)
        yield node


def deploy(host):
    for name, *flags in (["db"], ["app", "--depends-on=db"]):
        command = sys.executable, f"{host.root}/program.py", f"{host.root}/{name}"
        result = host.ctl("service", "create", "-d", f"--name={name}", *flags, "host", *command)
        assert result.returncode == 0, result.stderr


def take_events(host, count):
    path = host.root / "events"
    wait(lambda: len(path.read_text().splitlines()) >= count, f"{count} events")
    lines = path.read_text().splitlines()
    path.write_text("")
    return lines


def expected_stops(host):
    """Wait for one copy of each program, and return the events of their stop."""
    return sorted(line.replace("start", "stop") for line in take_events(host, 2))


def multiply(host, methods):
    """Start 0.6.0 in each way, and return the events of a stop in the right order.

    That release starts another copy each time, which no later one does.
    """
    host.use(install_release(check_out(RELEASES["0.6.0"], host.root / "source"), host.root / "old"))
    host.begin(methods[0])
    deploy(host)
    stops = expected_stops(host)
    for method in methods[1:]:
        host.settled()
        host.end()
        host.begin(method)
        stops = expected_stops(host) + stops
    host.settled()
    assert len(copies(host, "db")) == len(methods)
    return stops


def end_without_report(host):
    """Switch to this release, which would refuse the programs if the report named 0.6.0."""
    host.end()
    StateDir(host.state_dir).node_report.unlink()
    host.use(host.latest)


@pytest.mark.parametrize(
    "starts", ["run start start", "start run start", "start run run", "start run start run"]
)
def test_doubled_programs_stop_newest_first(host, starts):
    *earlier, last = starts.split()
    stops = multiply(host, earlier)
    single = start_program(host, "single")
    end_without_report(host)
    host.begin(last)
    assert take_events(host, len(stops) + 2)[:-2] == stops
    assert set(host.settled().values()) == {single, *copies(host, "db"), *copies(host, "app")}
    status = " ".join(host.swarmd("status").stdout.split())
    assert "app, db had an unsupervised copy" in status
    follow(host, status, "swarmd restart")
    assert "unsupervised" not in host.succeed("status", "--check").stdout


def test_copy_of_a_removed_program_is_stopped(host):
    multiply(host, ["run", "start"])
    host.succeed("rm", "app", "db")
    end_without_report(host)
    host.begin("start")
    wait(lambda: not (copies(host, "app") or copies(host, "db")), "the first copies to stop")


@pytest.mark.parametrize("starts", ["run", "start run"])
def test_stop_with_tasks_keeps_the_order_without_a_node(host, starts):
    stops = multiply(host, starts.split())
    host.end()
    host.succeed("stop", "--tasks")
    assert take_events(host, 0) == stops


def test_programs_stop_before_they_move_to_an_explicit_address(host):
    host.begin("run")
    deploy(host)
    stops = expected_stops(host)
    host.end()
    address = f"supervisor://{host.state_dir}/supervisord.sock"
    host.succeed("start", f"--config={host.settings}", f"--engine-addr={address}")
    assert take_events(host, 4)[:2] == stops
