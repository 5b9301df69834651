"""Tests for the container lifecycle on a real Docker Engine."""

import asyncio
import contextlib
import time

import pytest

from swarmd import api
from swarmd.api import times
from swarmd.ctl.stacks import new_volumes
from swarmd.rules.scheduling.node_problems import ProblemKind
from tests.support.objects import builders
from tests.support.objects.log_lines import single_lines
from tests.support.servers.docker_engine import (
    IMAGE,
    DockerEngine,
    container_task,
    make_dependencies,
    read_output,
    remove_task_files,
    secret_file,
)
from tests.support.servers.health_checks import next_verdict, wait_unhealthy
from workers.agent.executors.docker.controller import DockerController
from workers.agent.executors.errors import (
    AlreadyStartedError,
    ExecutorError,
    ExitError,
    GoneError,
    RejectedError,
    TemporaryError,
)

pytestmark = pytest.mark.timeout(90)

HANDLES_SIGTERM = "trap 'echo bye; exit 3' TERM; while :; do sleep 0.05; done"
IGNORES_SIGTERM = "trap '' TERM; echo ready; while :; do sleep 0.05; done"


async def wait_exit_error(controller: DockerController) -> ExitError:
    with pytest.raises(ExitError) as caught:
        await controller.wait()
    return caught.value


async def wait_for_output(controller: DockerController, text: bytes) -> None:
    """Wait until the container's output contains the text."""
    async for message in single_lines(controller.logs(api.LogSubscriptionOptions(follow=True))):
        if text in message.data:
            return


async def test_describe_reports_plugins_labels_and_version(engine: DockerEngine) -> None:
    description = api.NodeDescription()
    await engine.executor.describe(description)
    plugins = {(plugin.type, plugin.name) for plugin in description.engine.plugins}
    expected = {
        ("Engine", "docker"),
        ("Volume", "local"),
        ("Network", "host"),
        ("Log", "json-file"),
    }
    assert set() == expected - plugins
    assert {"rack": "r1"} == dict(description.engine.labels)
    assert description.engine.engine_version


async def test_describe_reports_only_named_volumes_outside_stacks(engine: DockerEngine) -> None:
    with contextlib.closing(engine.daemon.client()) as client:
        created = [
            client.create_volume("blog_db", labels={"com.docker.compose.project": "blog"}),
            client.create_volume("shop_db", labels={"com.docker.stack.namespace": "shop"}),
            client.create_volume(),
        ]
    description = api.NodeDescription()
    await engine.executor.describe(description)
    assert {"blog_db"} == {volume["Name"] for volume in created} & set(description.volumes)


@pytest.mark.parametrize("kind", ["VOLUME", "BIND"])
async def test_task_is_rejected_while_compose_runs_its_service_on_its_data(engine, tmp_path, kind):
    source = "wiki_data" if kind == "VOLUME" else str(tmp_path)
    mounts = [{"type": kind, "source": source, "target": "/data"}]
    labels = {"com.docker.compose.service": "db", "com.docker.compose.oneoff": "False"}
    with contextlib.closing(engine.daemon.client()) as client:
        config = client.create_host_config(binds=[f"{source}:/data"], network_mode="none")
        other = client.create_container(IMAGE, ["sleep", "600"], labels=labels, host_config=config)
        client.start(other)
        try:
            with pytest.raises(RejectedError, match="docker compose down"):
                await engine.prepare_task("true", service="db", mounts=mounts)
            await engine.run_task("true", service="backup", mounts=mounts)
        finally:
            client.remove_container(other, force=True)
    await engine.run_task("true", service="db", mounts=mounts)


@pytest.mark.parametrize(("service", "is_copy"), [("db", True), ("backup", False)])
async def test_later_copy_under_compose_is_a_problem(engine, service, is_copy):
    async def find_problem():
        await engine.executor.describe(api.NodeDescription())
        return engine.executor._problems.current.get(ProblemKind.STATE, "")

    mounts = [{"type": "VOLUME", "source": "wiki_data", "target": "/data"}]
    await engine.start_task("sleep", "600", service="db", mounts=mounts)
    labels = {"com.docker.compose.service": service, "com.docker.compose.oneoff": "False"}
    with contextlib.closing(engine.daemon.client()) as client:
        config = client.create_host_config(binds=["wiki_data:/data"], network_mode="none")
        other = client.create_container(IMAGE, ["sleep", "600"], labels=labels, host_config=config)
        client.start(other)
        try:
            assert (await find_problem()).startswith("db runs twice") == is_copy
        finally:
            client.remove_container(other, force=True)
    assert await find_problem() == ""


async def test_deployment_names_the_anonymous_volumes_of_compose(engine, monkeypatch, tmp_path):
    monkeypatch.setenv("DOCKER_HOST", engine.daemon.address)
    labels = {"com.docker.compose.project": "blog", "com.docker.compose.service": "cache"}
    with contextlib.closing(engine.daemon.client()) as client:
        config = client.create_host_config(binds=["blog_named:/named", f"{tmp_path}:/bound"])
        other = client.create_container(
            IMAGE, ["true"], labels=labels, volumes=["/data"], host_config=config
        )
        try:
            (warning,) = new_volumes.describe_anonymous("blog", ["blog_cache"])
            assert warning.startswith("blog_cache starts with an empty /data")
            assert new_volumes.describe_anonymous("blog", ["blog_web"]) == []
        finally:
            client.remove_container(other, v=True)


async def test_name_that_a_slow_request_has_reserved_is_no_failure(engine, monkeypatch):
    async def is_invisible():
        return False

    controller = await engine.prepare_task("true")
    with monkeypatch.context() as patch:
        patch.setattr(controller, "_exists", is_invisible)
        with pytest.raises(TemporaryError, match="still creating"):
            await controller.prepare()
    await controller.prepare()
    await controller.start()
    await controller.wait()


async def test_overlay_driver_is_not_advertised(engine: DockerEngine) -> None:
    description = api.NodeDescription()
    await engine.executor.describe(description)
    assert "overlay" not in {plugin.name for plugin in description.engine.plugins}


async def test_successful_task_completes(engine: DockerEngine) -> None:
    controller = await engine.start_task("true")
    await controller.wait()
    assert 0 == (await controller.container_status()).exit_code


async def test_exit_code_is_reported(engine: DockerEngine) -> None:
    error = await wait_exit_error(await engine.start_task("sh", "-c", "exit 3"))
    assert (3, "task: non-zero exit (3)") == (error.code, str(error))


async def test_oom_kill_is_reported(engine: DockerEngine) -> None:
    limits = {"resources": {"limits": {"memory_bytes": 16 << 20}}}
    # Keep the container running: a busy engine misses the OOM event if the container exits first.
    controller = await engine.start_task("sh", "-c", "tail /dev/zero; sleep 1000", spec=limits)
    with contextlib.closing(engine.daemon.client()) as client:
        filters = {"container": controller._name, "event": "oom"}
        with contextlib.closing(client.events(since=1, filters=filters)) as events:
            await asyncio.wait_for(asyncio.to_thread(next, events), 60)
        client.kill(controller._name)
    error = await wait_exit_error(controller)
    expected = "task: non-zero exit (137): out of memory: it reached its memory limit"
    assert (137, expected) == (error.code, str(error))


async def test_name_and_labels_match_docker_swarm(engine: DockerEngine) -> None:
    task = container_task("true", labels={"mine": "1"})
    controller = engine.controller(task)
    await controller.prepare()
    inspected = await engine.inspect(controller)
    assert f"/web.1.{task.id}" == inspected["Name"]
    labels = inspected["Config"]["Labels"]
    swarm = {key: value for key, value in labels.items() if key.startswith("com.docker.swarm.")}
    assert {
        "com.docker.swarm.task": "",
        "com.docker.swarm.task.id": task.id,
        "com.docker.swarm.task.name": f"web.1.{task.id}",
        "com.docker.swarm.node.id": "n1",
        "com.docker.swarm.service.id": task.service_id,
        "com.docker.swarm.service.name": "web",
    } == swarm
    assert "1" == labels["mine"]


async def test_container_status_has_id_and_pid(engine: DockerEngine) -> None:
    controller = await engine.start_task("sleep", "60")
    inspected, status = await engine.inspect(controller), await controller.container_status()
    assert (inspected["Id"], inspected["State"]["Pid"]) == (status.container_id, status.pid)


async def test_shutdown_sends_sigterm(engine: DockerEngine) -> None:
    controller = await engine.start_task(
        "sh", "-c", HANDLES_SIGTERM, stop_grace_period={"seconds": 30}
    )
    await controller.shutdown()
    assert 3 == (await controller.container_status()).exit_code
    assert "bye\n" == await read_output(controller)


async def test_shutdown_uses_the_configured_signal(engine: DockerEngine) -> None:
    usr1 = HANDLES_SIGTERM.replace("TERM", "USR1")
    grace = {"seconds": 30}
    controller = await engine.start_task(
        "sh", "-c", usr1, stop_signal="SIGUSR1", stop_grace_period=grace
    )
    await controller.shutdown()
    assert 3 == (await controller.container_status()).exit_code


async def test_container_is_killed_after_the_grace_period(engine: DockerEngine) -> None:
    controller = await engine.start_task(
        "sh", "-c", IGNORES_SIGTERM, stop_grace_period={"seconds": 1}
    )
    await wait_for_output(controller, b"ready")
    start = time.monotonic()
    await controller.shutdown()
    assert 1 <= time.monotonic() - start < 10  # The default grace period is 10 seconds.
    assert 137 == (await controller.container_status()).exit_code


async def test_terminate_kills_immediately(engine: DockerEngine) -> None:
    controller = await engine.start_task(
        "sh", "-c", IGNORES_SIGTERM, stop_grace_period={"seconds": 60}
    )
    await controller.terminate()
    assert 137 == (await controller.container_status()).exit_code


async def test_containers_stop_concurrently(engine: DockerEngine) -> None:
    grace = {"seconds": 4}
    controllers = await asyncio.gather(
        *(engine.start_task("sh", "-c", IGNORES_SIGTERM, stop_grace_period=grace) for _ in range(8))
    )
    start = time.monotonic()
    await asyncio.gather(*(controller.shutdown() for controller in controllers))
    assert time.monotonic() - start < 32  # Sequential stops would take this long.


async def test_remove_deletes_container_and_anonymous_volumes(engine: DockerEngine) -> None:
    controller = await engine.start_task("sleep", "60", mounts=[{"type": 1, "target": "/v"}])
    volume = (await engine.inspect(controller))["Mounts"][0]["Name"]
    await controller.remove()
    assert api.ContainerStatus() == await controller.container_status()
    with engine.daemon.client() as client:
        assert volume not in [entry["Name"] for entry in client.volumes()["Volumes"] or ()]


async def test_controller_calls_are_idempotent(engine: DockerEngine) -> None:
    controller = await engine.prepare_task("sleep", "60")
    await controller.prepare()
    await controller.start()
    with pytest.raises(AlreadyStartedError):
        await controller.start()
    for _ in range(2):
        await controller.shutdown()
    await controller.terminate()
    for _ in range(2):
        await controller.remove()
    await controller.shutdown()


async def test_missing_container_raises_gone_error(engine: DockerEngine) -> None:
    controller = engine.controller(container_task("true"))
    with pytest.raises(GoneError):
        await controller.start()
    with pytest.raises(GoneError):
        await controller.wait()


async def test_container_that_was_pruned_before_its_start_runs(engine: DockerEngine) -> None:
    controller = await engine.prepare_task("echo", "hello")
    with engine.daemon.client() as client:
        await asyncio.to_thread(client.remove_container, controller._name)
    await controller.start()
    await controller.wait()


async def test_prepared_container_gets_its_files_again_after_a_boot(engine: DockerEngine) -> None:
    secret = builders.secret(data=b"hush")
    fields = {"secrets": [secret_file(secret, "key")], "dependencies": make_dependencies([secret])}
    controller = await engine.prepare_task("cat", "/run/secrets/key", **fields)
    remove_task_files(engine.state_dir)
    await controller.start()
    await controller.wait()
    assert "hush" in await read_output(controller)


async def test_manual_removal_interrupts_wait(engine: DockerEngine) -> None:
    controller = await engine.start_task("sleep", "60")
    waiting = asyncio.create_task(controller.wait())
    with engine.daemon.client() as client:
        await asyncio.to_thread(client.remove_container, controller._name, force=True)
    with pytest.raises(GoneError):
        await waiting


async def test_manual_restart_does_not_end_the_task(
    engine: DockerEngine, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(f"{DockerController.__module__}._RESTART_TIMEOUT", 60)  # for slow hosts
    script = "trap 'exit 0' TERM; while :; do sleep 0.1; done"
    controller = await engine.start_task("sh", "-c", script)
    waiting, pid = asyncio.create_task(controller.wait()), await task_pid(controller)
    with engine.daemon.client() as client:
        await asyncio.to_thread(client.restart, controller._name, 5)
        await asyncio.wait([waiting], timeout=1)  # The exit event was sent before restart returned.
        assert not waiting.done()
        assert pid != await task_pid(controller)
        monkeypatch.undo()
        await asyncio.to_thread(client.stop, controller._name, 5)
    await waiting


async def task_pid(controller: DockerController) -> int:
    return (await controller.container_status()).pid


async def test_restarted_container_of_an_exited_task_is_stopped(
    engine: DockerEngine,
) -> None:
    controller = await engine.start_task(
        "sh", "-c", "[ -e /tmp/was ] && sleep 300; touch /tmp/was; exit 3"
    )
    await wait_exit_error(controller)
    with engine.daemon.client() as client:
        await asyncio.to_thread(client.start, controller._name)
        await asyncio.to_thread(client.wait, controller._name, 20)
    assert 137 == (await controller.container_status()).exit_code


async def test_missing_command_fails_the_start(engine: DockerEngine) -> None:
    controller = await engine.prepare_task("no-such-thing")
    with pytest.raises(ExecutorError, match=r"starting container failed: .*no-such-thing"):
        await controller.start()
    assert 127 == (await controller.container_status()).exit_code


async def test_unknown_image_is_rejected(engine: DockerEngine) -> None:
    with pytest.raises(RejectedError, match=r"^image: 127\.0\.0\.1:1/none:latest: .*refused"):
        await engine.prepare_task("true", image="127.0.0.1:1/none")


async def test_failed_pull_falls_back_to_the_local_image(
    engine: DockerEngine,
) -> None:
    with engine.daemon.client() as client:
        client.tag("busybox:latest", "127.0.0.1:1/here", "v1")
    assert "hello\n" == await engine.run_task("echo", "hello", image="127.0.0.1:1/here:v1")


async def test_name_conflict_is_rejected(engine: DockerEngine) -> None:
    task = container_task("true")
    controller = engine.controller(task)
    with engine.daemon.client() as client:
        client.create_container("busybox:latest", "true", name=controller._name)
    with pytest.raises(RejectedError, match="is taken by another container"):
        await controller.prepare()


async def test_network_attachments_are_rejected(engine: DockerEngine) -> None:
    task = builders.task(spec=api.TaskSpec(attachment=api.NetworkAttachmentSpec(container_id="c")))
    assert engine.executor.accepts(task)
    with pytest.raises(RejectedError, match="network attachments"):
        engine.controller(task)


# Health


def health(command: str, **fields: object) -> api.HealthConfig:
    defaults = {"interval": times.duration(0.3), "timeout": times.duration(5), "retries": 3}
    return api.HealthConfig(test=["CMD-SHELL", command], **{**defaults, **fields})


async def create_file(engine: DockerEngine, controller: DockerController, path: str) -> None:
    def touch() -> None:
        with engine.daemon.client() as client:
            client.exec_start(client.exec_create(controller._name, ["touch", path]), detach=True)

    await asyncio.to_thread(touch)


async def test_first_passing_check_is_healthy(engine: DockerEngine) -> None:
    check = health("test -e /tmp/ok", retries=100)
    command = "sleep 1; touch /tmp/ok; sleep 300"
    controller = await engine.start_task("sh", "-c", command, healthcheck=check)
    assert "healthy" == await next_verdict(controller)
    assert "healthy" == (await engine.inspect(controller))["State"]["Health"]["Status"]


async def test_container_that_never_becomes_healthy_is_reported(engine: DockerEngine) -> None:
    check = health("echo broken; exit 1")
    controller = await engine.start_task("sleep", "300", healthcheck=check)
    assert "task: unhealthy container: broken" == await next_verdict(controller)
    assert (await engine.inspect(controller))["State"]["Status"] == "running"


async def test_container_that_becomes_unhealthy_is_reported(engine: DockerEngine) -> None:
    check = health("test ! -e /tmp/sick")
    controller = await engine.start_task("sleep", "300", healthcheck=check)
    await create_file(engine, controller, "/tmp/sick")
    assert "task: unhealthy container" == await wait_unhealthy(controller)


async def test_pause_and_commit_do_not_fail_the_health_check(engine: DockerEngine) -> None:
    """Docker reports a container as unhealthy while its checks are suspended."""
    controller = await engine.start_task("sleep", "300", healthcheck=health("true"))
    waiting = asyncio.create_task(wait_unhealthy(controller))
    with engine.daemon.client() as client:
        await asyncio.to_thread(client.commit, controller._name, "saved")
        await asyncio.to_thread(client.pause, controller._name)
        await asyncio.wait([waiting], timeout=1)
        await asyncio.to_thread(client.unpause, controller._name)
    await asyncio.wait([waiting], timeout=1)
    assert not waiting.done()
    waiting.cancel()


async def test_paused_container_can_be_stopped(engine: DockerEngine) -> None:
    controller = await engine.start_task("sleep", "300")
    with engine.daemon.client() as client:
        await asyncio.to_thread(client.pause, controller._name)
    await asyncio.wait_for(controller.shutdown(), 10)


async def test_exit_before_healthy_is_reported(engine: DockerEngine) -> None:
    controller = await engine.start_task("sh", "-c", "exit 4", healthcheck=health("false"))
    with pytest.raises(ExitError) as caught:
        await next_verdict(controller)
    assert 4 == caught.value.code


async def test_new_agent_keeps_waiting_for_health(engine: DockerEngine) -> None:
    check = health("test -e /tmp/ok", retries=1000)
    controller = await engine.start_task("sleep", "300", healthcheck=check)
    adopted = engine.controller(controller._task)
    with pytest.raises(AlreadyStartedError):
        await adopted.start()
    await create_file(engine, controller, "/tmp/ok")
    assert "healthy" == await next_verdict(adopted)
