"""Tests for the stop sequence: the main process, then its descendants, then SIGKILL."""

import os
import time
from pathlib import Path

import pytest

from swarmd import api
from swarmd.api import times
from tests.fakes.running_node import is_alive
from tests.support.objects.log_lines import single_lines
from tests.support.servers.host_engine import HostEngine, eventually, first_line, wait_exit_error
from workers.agent.executors.supervisor.controller import SupervisorController

pytestmark = pytest.mark.timeout(60)
as_root = pytest.mark.skipif(os.getuid() != 0, reason="needs root")

# Double-forks a daemon that has a new session and no marker variables in its environment.
DAEMON = """
import os, sys, time
if os.fork() == 0:
    os.setsid()
    if os.fork() == 0:
        os.execve("/bin/sh", ["sh", "-c", f"echo $$ > {sys.argv[1]}; exec sleep 300"], {})
    os._exit(0)
os.wait()
while not os.path.exists(sys.argv[1]) or not open(sys.argv[1]).read().strip():
    time.sleep(0.01)
time.sleep(float(sys.argv[2]))
"""


async def test_shutdown_uses_the_configured_signal(engine: HostEngine) -> None:
    script = "trap 'exit 7' USR1; echo ready; while :; do sleep 0.05; done"
    controller = await engine.start_task("sh", "-c", script, stop_signal="SIGUSR1")
    await first_line(controller)
    await controller.shutdown()
    assert 7 == (await wait_exit_error(controller)).code


async def test_task_is_killed_after_the_grace_period(
    engine: HostEngine,
) -> None:
    controller = await engine.start_task(
        *("sh", "-c", "trap '' TERM; echo ready; while :; do sleep 0.05; done"),
        stop_grace_period=times.duration(0.5),
    )
    await first_line(controller)
    start = time.monotonic()
    await controller.shutdown()
    assert 0.5 <= time.monotonic() - start < 10
    assert 137 == (await wait_exit_error(controller)).code


async def test_terminate_does_not_wait_for_the_grace_period(engine: HostEngine) -> None:
    controller = await engine.start_task(
        "sh", "-c", "trap '' TERM; echo ready; sleep 600", stop_grace_period=times.duration(600)
    )
    await first_line(controller)
    await controller.terminate()
    assert 137 == (await wait_exit_error(controller)).code


async def test_stop_immediately_after_start_is_not_lost(engine: HostEngine) -> None:
    for _ in range(10):
        controller = await engine.prepare_task("sleep", "60")
        async with engine.client() as client:
            task_id = controller._task.id
            await client.start(task_id)
            await client.stop(task_id)
        await controller._wait_exited()
        assert (await controller._link.status(task_id)).exit_code in (0, 143)


# The workers would die on SIGTERM, but their parent lets them finish their jobs.
PREFORK = """
import os, signal, sys, time
pids = []
for number in range(2):
    pids.append(os.fork())
    if not pids[-1]:
        while not os.path.exists(sys.argv[1]):
            time.sleep(0.01)
        print("job done", flush=True)
        os._exit(0)
def finish(*_):
    open(sys.argv[1], "w").close()
    sys.exit(sum(os.waitpid(pid, 0)[1] for pid in pids))
signal.signal(signal.SIGTERM, finish)
print("ready", flush=True)
while True:
    signal.pause()
"""


async def read_log(controller: SupervisorController) -> list[bytes]:
    return [
        message.data
        async for message in single_lines(controller.logs(api.LogSubscriptionOptions()))
    ]


async def test_prefork_workers_finish_their_jobs(engine: HostEngine, tmp_path: Path) -> None:
    controller = await engine.start_task("python3", "-c", PREFORK, str(tmp_path / "go"))
    await first_line(controller)
    await controller.shutdown()
    assert 0 == (await controller.container_status()).exit_code
    assert [b"ready\n", b"job done\n", b"job done\n"] == await read_log(controller)


async def test_stopasgroup_signals_the_process_group(engine: HostEngine, tmp_path: Path) -> None:
    controller = await engine.start_task(
        *("python3", "-c", PREFORK, str(tmp_path / "go")),
        labels={"swarmd.stopasgroup": "true"},
    )
    await first_line(controller)
    await controller.shutdown()
    assert [b"ready\n"] == await read_log(controller)


WORKER = "trap 'sleep 0.5; echo finished; exit' TERM; echo ready; while :; do sleep 0.05; done"


async def test_child_of_a_wrapper_script_stops_gracefully(
    engine: HostEngine,
) -> None:
    controller = await engine.start_task("sh", "-c", f'sh -c "{WORKER}"; exit')
    await first_line(controller)
    await controller.shutdown()
    assert [b"ready\n", b"finished\n"] == await read_log(controller)
    assert 143 == (await wait_exit_error(controller)).code


async def test_prefork_workers_under_a_wrapper_script_finish_their_jobs(
    engine: HostEngine, tmp_path: Path
) -> None:
    (tmp_path / "pool.py").write_text(PREFORK)
    controller = await engine.start_task(
        "sh", "-c", f"python3 {tmp_path}/pool.py {tmp_path}/go; exit"
    )
    await first_line(controller)
    await controller.shutdown()
    assert [b"ready\n", b"job done\n", b"job done\n"] == await read_log(controller)


async def test_child_of_a_wrapper_script_is_killed_after_the_grace_period(
    engine: HostEngine,
) -> None:
    ignores_sigterm = "trap '' TERM; echo ready; while :; do sleep 0.05; done"
    controller = await engine.start_task(
        "sh", "-c", f'sh -c "{ignores_sigterm}"; exit', stop_grace_period=times.duration(0.5)
    )
    await first_line(controller)
    start = time.monotonic()
    await controller.shutdown()
    assert 0.5 <= time.monotonic() - start < 10


@pytest.mark.parametrize("cause", ["shutdown", "exit"])
@as_root
async def test_forked_daemon_is_killed_with_its_task(
    engine: HostEngine, tmp_path: Path, cause: str
) -> None:
    file = tmp_path / "pid"
    lifetime = "60" if cause == "shutdown" else "0"
    controller = await engine.start_task("python3", "-c", DAEMON, str(file), lifetime)
    assert await eventually(lambda: file.exists() and file.read_text().strip() != "")
    if cause == "shutdown":
        await controller.shutdown()
    else:
        await controller.wait()
    assert not is_alive(int(file.read_text()))
