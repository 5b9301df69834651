"""The resolver files of a container, with engine settings and on a failing disk."""

import os
import threading
from pathlib import Path

import pytest

from swarmd import api
from swarmd.state.state_dir import StateDir
from swarmd.state.task_dirs import TaskDirs, on_disk
from workers.agent.executors.docker.dns import contents
from workers.agent.executors.docker.dns.files import ResolverFiles
from workers.agent.executors.docker.requirements import EngineFeatures


@pytest.mark.parametrize(
    ("daemon", "spec", "expected"),
    [
        ("[1", {}, "search host.test\noptions edns0 ndots:0\n"),
        (
            '{"dns-search": ["d.test"], "dns-opts": ["ndots:3"]}',
            {},
            "search d.test\noptions ndots:3\n",
        ),
        (
            '{"dns-search": ["d.test"]}',
            {"search": ["."], "options": ["rotate"]},
            "options rotate ndots:0\n",
        ),
    ],
)
def test_spec_overrides_the_engine_which_overrides_the_host(tmp_path, daemon, spec, expected):
    (tmp_path / "resolv.conf").write_text("domain old.test\nsearch host.test\n\noptions edns0\n")
    (tmp_path / "docker").mkdir()
    (tmp_path / "docker/daemon.json").write_text(daemon)
    config, defaults = api.ContainerSpec.DNSConfig(**spec), contents.read_defaults(tmp_path)
    assert f"nameserver 10.1.0.2\n{expected}" == contents.resolv_conf("10.1.0.2", config, defaults)


def test_servers_and_host_gateway_come_from_the_engine(tmp_path):
    (tmp_path / "docker").mkdir()
    daemon = '{"dns": ["192.0.2.53"], "host-gateway-ip": "192.0.2.1"}'
    (tmp_path / "docker/daemon.json").write_text(daemon)
    defaults = contents.read_defaults(tmp_path)
    assert defaults.servers == ["192.0.2.53"]
    hosts = contents.hosts("web", [], ["host-gateway gateway"], defaults.host_gateways)
    assert "192.0.2.1\tgateway\n" in hosts


async def test_stalled_disk_does_not_block_a_start(tmp_path):
    dirs = TaskDirs(StateDir(tmp_path / "disk"))
    dirs.volatile = StateDir(tmp_path / "memory")
    for root in (dirs.disk, dirs.volatile):
        root.tasks.mkdir(parents=True)
    features = EngineFeatures(security=frozenset(), root=(os.getuid(), os.getgid()))
    files, recovered = ResolverFiles(dirs, "task", features), threading.Event()
    on_disk(recovered.wait)
    try:
        mounts = await files.create({"/etc/hosts": "a longer text"})
        await files.update({"/etc/hosts": "short"}, mounts)
        assert ["short"] == [Path(mount["Source"]).read_text() for mount in mounts]
    finally:
        recovered.set()
