"""supervisord releases the resources of a task that has exited."""

import psutil

from tests.support.servers.host_engine import HostEngine


async def test_log_files_are_closed_when_the_task_exits(engine: HostEngine) -> None:
    assert "out\n" == await engine.run_task("sh", "-c", "echo out; echo err >&2")
    paths = [file.path for file in psutil.Process(engine.pid).open_files()]
    assert [] == [path for path in paths if path.startswith(str(engine.state_dir.tasks))]
