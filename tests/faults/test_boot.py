"""A single server whose boots change its hostname and address."""

import os
import signal
import subprocess
import uuid

import psutil
import pytest

from swarmd import api
from tests.support.network.networks import NetNode, lan
from tests.support.nodes.cluster import RealNode, wait

pytestmark = pytest.mark.timeout(240)

STACK = """
x-program: &program
  image: host
  network_mode: host
  x-swarmd: {{run_at_boot: true}}
  deploy:
    restart_policy: {{condition: none}}
    update_config: {{monitor: 500ms}}
    placement: {{constraints: [node.hostname == box]}}
services:
  prepare:
    <<: *program
    command: [sh, -c, "echo prepare >> {log}"]
  web:
    <<: *program
    command: [sh, -c, "echo web >> {log}; exec sleep 1000"]
    depends_on: {{prepare: {{condition: service_completed_successfully}}}}
"""


class Server(NetNode):
    def boot(self, hostname):
        (self.root / "boot_id").write_text(f"{uuid.uuid4()}\n")
        self.options = (f"--hostname={hostname}",)
        return self.run()

    def argv(self, command="run", *options):
        script = 'mount --bind "$0" /proc/sys/kernel/random/boot_id && exec "$@"'
        prefix = ["unshare", "--mount", "sh", "-c", script, str(self.root / "boot_id")]
        return prefix + super().argv(command, *options)


def test_programs_return_after_a_boot_and_on_request(tmp_path):
    log, file = tmp_path / "log", tmp_path / "stack.yml"
    file.write_text(STACK.format(log=log))
    deploy = ("stack", "deploy", "-c", str(file), "app")
    with lan() as network, Server(network.host()) as node:

        def ctl(*arguments):
            result = node.ctl(*arguments)
            assert result.returncode == 0, result.stderr
            return result.stdout + result.stderr

        def crash():
            web = ctl("service", "inspect", "--format={{.ID}}", "app_web").strip()
            (pid,) = node.wait_running(web, 1).values()
            wait(lambda: psutil.Process(pid).name() == "sleep", "web to write its line")
            os.kill(pid, signal.SIGKILL)
            wait(lambda: not node.running(), "the crash")

        node.boot("box")
        ctl(*deploy)
        crash()
        node.kill_all()
        subprocess.run(node.host.enter("ip", "address", "flush", "scope", "global"), check=True)
        node.boot("web01")
        crash()
        assert log.read_text().split() == ["prepare", "web"] * 2

        assert "Starting service app_web" in ctl("service", "start", "app_web")
        crash()
        assert "no node matches" not in ctl(*deploy)
        ctl("service", "stop", "app_web")
        assert "app_web stays stopped" in ctl(*deploy, "--dry-run")
        assert "app_web stays stopped" in ctl(*deploy)
        assert log.read_text().split()[4:] == ["web", "web"]


def test_task_that_waited_during_a_boot_starts_with_its_secret(tmp_path):
    def ctl(line):
        result = node.ctl(*line.split())
        assert 0 == result.returncode, result.stderr
        return result.stdout.strip()

    with RealNode("--engine-addr=supervisor://") as node:
        node.start()
        (tmp_path / "key").write_text("hush")
        ctl(f"secret create key {tmp_path}/key")
        (tmp_path / "job").write_text(f"until test -e {tmp_path}/go; do sleep 0.1; done")
        flags = "--name job --mode replicated-job --node-loss replace"
        ctl(f"service create -d {flags} host sh {tmp_path}/job")
        flags = "--name web --secret key --depends-on job=completed"
        web = ctl(f"service create -d {flags} host sleep 1d")
        wait(lambda: [api.TaskState.READY] == [t.status.state for t in node.tasks(web)], "its task")
        (task,) = node.tasks(web)
        node.kill_all()
        node.start()
        (tmp_path / "go").touch()
        node.wait_running(web, 1)
        assert [task.id] == [item.id for item in node.tasks(web)]
