"""Tests that spec fields take effect inside real containers."""

import os
import re
from pathlib import Path

import pytest

from swarmd import api
from swarmd.rules.runtime import secret_env
from swarmd.rules.scheduling import resources
from tests.support.objects import builders
from tests.support.servers.docker_engine import (
    DockerEngine,
    config_file,
    make_dependencies,
    network,
    secret_file,
)
from tests.support.servers.host_engine import eventually
from workers.agent.executors import Dependencies, MountedVolume
from workers.agent.executors.errors import ExecutorError, RejectedError

DEFAULT_NETWORK = {"networks": []}

pytestmark = pytest.mark.timeout(90)

_Mount = api.Mount
HOST_MODE = api.PortConfig.PublishMode.HOST


async def test_command_and_args_are_combined(engine: DockerEngine) -> None:
    assert "a b\n" == await engine.run_task("echo", args=["a", "b"])


async def test_environment_templates_are_expanded(engine: DockerEngine) -> None:
    output = await engine.run_task("sh", "-c", "echo $A $B", env=["A=1", "B={{.Service.Name}}"])
    assert "1 web\n" == output


async def test_generic_resources_are_in_the_environment(engine: DockerEngine) -> None:
    assigned = [resources.named("gpu", "a"), resources.named("gpu", "b")]
    output = await engine.run_task(
        "sh", "-c", "echo $DOCKER_RESOURCE_GPU", task={"assigned_generic_resources": assigned}
    )
    assert "a,b\n" == output


async def test_user_groups_directory_and_hostname(engine: DockerEngine) -> None:
    output = await engine.run_task(
        "sh",
        "-c",
        "id -u; id -g; id -G; pwd; hostname",
        user="web",
        groups=["logs"],
        dir="/tmp",
        hostname="{{.Service.Name}}-{{.Task.Slot}}",
    )
    assert "1234\n1235\n1235 1240\n/tmp\nweb-1\n" == output


async def test_tty(engine: DockerEngine) -> None:
    assert "a tty\r\n" == await engine.run_task("sh", "-c", "[ -t 1 ] && echo a tty", tty=True)


async def test_open_stdin(engine: DockerEngine) -> None:
    controller = await engine.start_task("cat", open_stdin=True)
    assert "running" == (await engine.inspect(controller))["State"]["Status"]


async def test_read_only_root(engine: DockerEngine) -> None:
    output = await engine.run_task("sh", "-c", "touch /x 2>&1 || true", read_only=True)
    assert "touch: /x: Read-only file system\n" == output


async def test_extra_hosts(engine: DockerEngine) -> None:
    output = await engine.run_task(
        "grep", "10.0.0.9", "/etc/hosts", hosts=["10.0.0.9 db database"], task=DEFAULT_NETWORK
    )
    assert [["10.0.0.9", "db"], ["10.0.0.9", "database"]] == [
        x.split() for x in output.splitlines()
    ]


async def test_dns_config(engine: DockerEngine) -> None:
    dns = {"nameservers": ["10.0.0.2"], "search": ["example.org"], "options": ["ndots:3"]}
    output = await engine.run_task("cat", "/etc/resolv.conf", dns_config=dns, task=DEFAULT_NETWORK)
    assert {"nameserver 10.0.0.2", "search example.org", "options ndots:3"} <= set(
        output.splitlines()
    )


async def test_sysctls(engine: DockerEngine) -> None:
    name = "net.ipv4.ip_unprivileged_port_start"
    output = await engine.run_task(
        "cat", f"/proc/sys/{name.replace('.', '/')}", sysctls={name: "81"}
    )
    assert "81\n" == output


async def test_capabilities_are_added_and_dropped(engine: DockerEngine) -> None:
    output = await engine.run_task(
        "grep", "CapEff", "/proc/self/status", capability_drop=["ALL"], capability_add=["CAP_CHOWN"]
    )
    assert "CapEff:\t0000000000000001\n" == output


async def test_ulimits(engine: DockerEngine) -> None:
    output = await engine.run_task(
        "sh", "-c", "ulimit -Sn; ulimit -Hn", ulimits=[{"name": "nofile", "soft": 100, "hard": 200}]
    )
    assert "100\n200\n" == output


async def test_no_new_privileges(engine: DockerEngine) -> None:
    output = await engine.run_task(
        "grep", "NoNewPrivs", "/proc/self/status", privileges={"no_new_privileges": True}
    )
    assert "NoNewPrivs:\t1\n" == output


async def test_seccomp_is_enabled_unless_unconfined(engine: DockerEngine) -> None:
    unconfined = api.Privileges.SeccompOpts(mode=api.Privileges.SeccompOpts.UNCONFINED)
    command = ("grep", "Seccomp:", "/proc/self/status")
    assert "Seccomp:\t2\n" == await engine.run_task(*command)
    assert "Seccomp:\t0\n" == await engine.run_task(*command, privileges={"seccomp": unconfined})


async def test_custom_seccomp_profile(engine: DockerEngine) -> None:
    profile = (
        b'{"defaultAction":"SCMP_ACT_ALLOW",'
        b'"syscalls":[{"names":["mkdir","mkdirat"],"action":"SCMP_ACT_ERRNO"}]}'
    )
    custom = api.Privileges.SeccompOpts(mode=api.Privileges.SeccompOpts.CUSTOM, profile=profile)
    output = await engine.run_task(
        "sh", "-c", "mkdir /tmp/x 2>&1 || true", privileges={"seccomp": custom}
    )
    assert "mkdir: can't create directory '/tmp/x': Operation not permitted\n" == output


async def test_init(engine: DockerEngine) -> None:
    controller = await engine.prepare_task("true", init={"value": True})
    assert (await engine.inspect(controller))["HostConfig"]["Init"] is True


async def test_oom_score_adj(engine: DockerEngine) -> None:
    output = await engine.run_task("cat", "/proc/self/oom_score_adj", oom_score_adj=321)
    assert "321\n" == output


async def test_limits_and_reservations_reach_the_engine(engine: DockerEngine) -> None:
    requested = {
        "limits": {"nano_cpus": 500_000_000, "memory_bytes": 64 << 20},
        "reservations": {"memory_bytes": 32 << 20},
        "swap_bytes": {"value": 16 << 20},
    }
    controller = await engine.prepare_task("true", pidsLimit=20, spec={"resources": requested})
    host = (await engine.inspect(controller))["HostConfig"]
    names = ("NanoCpus", "Memory", "MemorySwap", "MemoryReservation", "PidsLimit")
    expected = [500_000_000, 64 << 20, 80 << 20, 32 << 20, 20]
    assert expected == [host[name] for name in names]


async def test_pids_limit_is_enforced(engine: DockerEngine) -> None:
    command = "for i in 1 2 3 4 5 6 7 8; do sleep 5 & done; wait"
    with pytest.raises(ExecutorError, match="non-zero exit"):
        await engine.run_task("sh", "-c", command, pidsLimit=4)


async def test_log_driver(engine: DockerEngine) -> None:
    driver = {"name": "json-file", "options": {"max-size": "1m", "max-file": "2"}}
    controller = await engine.prepare_task("true", spec={"log_driver": driver})
    config = (await engine.inspect(controller))["HostConfig"]["LogConfig"]
    assert {"Type": "json-file", "Config": {"max-size": "1m", "max-file": "2"}} == config


@pytest.mark.parametrize(
    ("fields", "reason"),
    [
        ({"capability_add": ["NO_SUCH"]}, "NO_SUCH"),
        ({"user": "nobody-knows"}, "nobody-knows"),
        ({"isolation": 1}, "isolation: supported only on Windows"),
        (
            {"healthcheck": {"start_interval": {"seconds": 1}}},
            "healthcheck.start_interval: requires",
        ),
        ({"mounts": [{"type": 0, "source": "/no/such", "target": "/a"}]}, "/no/such"),
    ],
)
async def test_invalid_settings_are_reported(engine: DockerEngine, fields, reason) -> None:
    with pytest.raises(ExecutorError, match=reason):
        await engine.start_task("true", **fields)


# Mounts


async def test_bind_mount(engine: DockerEngine, tmp_path: Path) -> None:
    (tmp_path / "file").write_text("of the host\n")
    mount = _Mount(type=_Mount.BIND, source=str(tmp_path), target="/host", readonly=True)
    output = await engine.run_task(
        "sh", "-c", "cat /host/file; touch /host/x 2>&1 || true", mounts=[mount]
    )
    assert "of the host\ntouch: /host/x: Read-only file system\n" == output


async def test_named_volume_outlives_its_task(engine: DockerEngine) -> None:
    mount = _Mount(
        type=_Mount.VOLUME,
        source="kept-{{.Service.Name}}",
        target="/kept",
        volume_options={"labels": {"a": "b"}, "driver_config": {"name": "local"}},
    )
    first = await engine.start_task("sh", "-c", "echo 1 > /kept/file", mounts=[mount])
    await first.wait()
    await first.remove()
    assert "1\n" == await engine.run_task("cat", "/kept/file", mounts=[mount])
    with engine.daemon.client() as client:
        assert {"a": "b"} == client.inspect_volume("kept-web")["Labels"]


async def test_tmpfs_size_and_mode(engine: DockerEngine) -> None:
    options = {"size_bytes": 1 << 20, "mode": 0o700}
    mount = _Mount(type=_Mount.TMPFS, target="/t", tmpfs_options=options)
    output = await engine.run_task(
        "sh", "-c", "stat -c %a /t; grep ' /t ' /proc/mounts", mounts=[mount]
    )
    assert output.startswith("700\ntmpfs /t tmpfs ")
    assert "size=1024k" in output


async def test_cluster_volumes_are_mounted_as_directory_or_device(
    engine: DockerEngine, tmp_path: Path
) -> None:
    (tmp_path / "file").write_text("of the plugin\n")
    volumes = [MountedVolume(str(tmp_path)), MountedVolume("/dev/zero", is_block=True)]
    output = await engine.run_task(
        *("sh", "-c", "cat /data/file; touch /data/x 2>&1; head -c 3 /dev/disk | wc -c"),
        mounts=[
            _Mount(type=_Mount.CLUSTER, source="a", target="/data", readonly=True),
            _Mount(type=_Mount.CLUSTER, source="b", target="/dev/disk"),
        ],
        dependencies=Dependencies(volumes=volumes),
    )
    assert "of the plugin\ntouch: /data/x: Read-only file system\n3\n" == output


# Secrets and configs


async def test_secrets_work_if_another_user_took_the_directory_name(engine: DockerEngine) -> None:
    taken = Path("/run") / f"swarmd-{engine.executor._owner}"
    taken.mkdir()
    os.chown(taken, 65534, 65534)
    secret = builders.secret("key", data=b"hush")
    try:
        output = await engine.run_task(
            "cat",
            "/run/secrets/key",
            dependencies=make_dependencies([secret]),
            secrets=[secret_file(secret)],
        )
    finally:
        taken.rmdir()
    assert "hush" == output


async def test_secrets_and_configs_are_files_with_mode_and_owner(engine: DockerEngine) -> None:
    secret, config = builders.secret("key", data=b"hush\n"), builders.config("conf", data=b"x=1\n")
    output = await engine.run_task(
        "sh",
        "-c",
        "cd /run/secrets; cat key /conf; stat -c '%a %u %g' key /etc/web/conf; mount | grep sec",
        user="web",
        dependencies=make_dependencies([secret], [config]),
        secrets=[secret_file(secret, uid="1234", gid="1235", mode=0o400)],
        configs=[config_file(config), config_file(config, "/etc/web/conf", mode=0o444)],
    )
    *output, mounted = output.splitlines()
    assert ["hush", "x=1", "400 1234 1235", "444 0 0"] == output
    assert mounted.startswith("tmpfs on /run/secrets/key type tmpfs (ro")


async def test_secret_variable_overrides_the_spec_and_is_not_a_file(engine: DockerEngine) -> None:
    secret = builders.secret("key", data=b"hush {{\n")
    output = await engine.run_task(
        "sh",
        "-c",
        "env | grep ^A=; test ! -e /run/secrets",
        env=["A=spec"],
        task={"service_annotations": {"name": "web", "labels": {"swarmd.secret-env": "A=key"}}},
        dependencies=make_dependencies([secret]),
        secrets=[api.SecretReference(secret_id=secret.id, file=secret_env.target("key"))],
    )
    assert "A=hush {{\n" == output


async def test_config_template_is_expanded(engine: DockerEngine) -> None:
    secret = builders.secret("key", data=b"hush")
    config = builders.config("conf", data=b'{{.Service.Name}} {{env "A"}} {{secret "key"}}')
    config.spec.templating.name = "golang"
    output = await engine.run_task(
        "cat",
        "/conf",
        env=["A=1"],
        dependencies=make_dependencies([secret], [config]),
        secrets=[secret_file(secret)],
        configs=[config_file(config)],
    )
    assert "web 1 hush" == output


@pytest.mark.parametrize("method", ["wait", "shutdown", "terminate", "remove"])
async def test_secrets_are_deleted_when_the_task_exits(engine: DockerEngine, method: str) -> None:
    secret = builders.secret("key")
    controller = await engine.start_task(
        "sleep",
        "1" if method == "wait" else "60",
        dependencies=make_dependencies([secret]),
        secrets=[secret_file(secret)],
    )
    file = Path((await engine.inspect(controller))["Mounts"][0]["Source"])
    assert b"hidden" == file.read_bytes()
    await getattr(controller, method)()
    assert not file.parent.exists()


async def test_secrets_are_deleted_if_prepare_fails(engine: DockerEngine) -> None:
    secret = builders.secret("key")
    with pytest.raises(ExecutorError, match="NO_SUCH"):
        await engine.prepare_task(
            "true",
            dependencies=make_dependencies([secret]),
            secrets=[secret_file(secret)],
            capability_add=["NO_SUCH"],
        )
    assert set() == engine.executor._files.task_ids()


async def test_non_numeric_secret_owner_is_rejected(engine: DockerEngine) -> None:
    secret = builders.secret("key")
    with pytest.raises(RejectedError, match="secrets: key: uid web is not a number"):
        await engine.prepare_task(
            "true",
            dependencies=make_dependencies([secret]),
            secrets=[secret_file(secret, uid="web")],
        )


# Networks and ports


def port(target: int, published: int = 0, **fields: object) -> api.PortConfig:
    return api.PortConfig(
        target_port=target, published_port=published, publish_mode=HOST_MODE, **fields
    )


async def test_host_mode_ports_are_published_and_reported(engine: DockerEngine) -> None:
    ports = [port(80, 18080, name="http"), port(53, protocol=api.PortConfig.Protocol.UDP)]
    controller = await engine.start_task(
        "sh",
        "-c",
        "while :; do echo hi | nc -l -p 80; done",
        task={"endpoint": {"ports": ports}, "networks": []},
    )
    status = await controller.port_status()
    published = {
        (config.target_port, config.name): config.published_port for config in status.ports
    }
    assert {(80, "http"), (53, "")} == published.keys()
    assert 18080 == published[80, "http"]
    assert published[53, ""] > 1024
    pid = (await controller.container_status()).pid
    assert await eventually(lambda: is_listening(pid, 80), seconds=20)
    output = engine.daemon.run_in_network("busybox", "nc", "-w", "2", "127.0.0.1", "18080")
    assert "hi\n" == output


def is_listening(pid: int, port: int) -> bool:
    """Check inside the container's namespace, because Docker's proxy accepts clients earlier."""
    tables = [Path(f"/proc/{pid}/net/{name}").read_text() for name in ("tcp", "tcp6")]
    return any(re.search(rf":{port:04X} [0-9A-F]+:0000 0A ", table) for table in tables)


async def test_port_conflict_fails_the_start(engine: DockerEngine) -> None:
    endpoint = {"endpoint": {"ports": [port(80, 18081)]}, "networks": []}
    await engine.start_task("sleep", "60", task=endpoint)
    with pytest.raises(ExecutorError, match=r"18081.*(in use|allocated)"):
        await engine.start_task("sleep", "60", task=endpoint)


@pytest.mark.parametrize(("name", "driver"), [("host", "host"), ("none", "null")])
async def test_predefined_network(engine: DockerEngine, name, driver) -> None:
    attached = {"networks": [network(name, driver)]}
    controller = await engine.prepare_task("true", task=attached)
    networks = (await engine.inspect(controller))["NetworkSettings"]["Networks"]
    assert [name] == list(networks)


async def test_docker_overlay_network_is_rejected(engine: DockerEngine) -> None:
    attached = {"networks": [network("back", "overlay", predefined=False)]}
    with pytest.raises(RejectedError, match=r"networks: back \(overlay\): containers on this node"):
        await engine.prepare_task("true", task=attached)
