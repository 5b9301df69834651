"""Deploy converted units, crontabs and supervisord programs on a real node."""

import os
import pwd
import subprocess
import sys
from collections.abc import Iterator

import pytest

from tests.support.nodes.cluster import RealNode, wait
from tests.support.nodes.sandbox import visible_directory
from tests.support.objects.conversion import Workspace

pytestmark = [
    pytest.mark.timeout(180),
    pytest.mark.skipif(os.getuid() != 0, reason="switching users requires root"),
]


@pytest.fixture(scope="module")
def node() -> Iterator[RealNode]:
    with RealNode("--hostname=renamed") as node:
        node.start()
        yield node


def deploy(node: RealNode, kind: str, files: dict[str, str], *flags: str) -> None:
    """Convert the files and deploy them as a stack named `kind`."""
    workspace = Workspace(node.root)
    workspace.write(files)
    paths = (node.root / name for name in files)
    text = workspace.convert(kind, *paths, *flags, SWARM_SOCKET=str(node.socket)).text
    assert "node.hostname == renamed" in text
    workspace.write({"stack.yml": text})
    result = node.ctl("stack", "deploy", "--detach", "-c", str(node.root / "stack.yml"), kind)
    assert result.returncode == 0, result.stderr


def logs(node: RealNode, service: str, count: int) -> list[str]:
    """Wait for a number of log lines and return them."""

    def lines() -> list[str]:
        return node.ctl("service", "logs", "--raw", service).stdout.splitlines()

    wait(lambda: len(lines()) >= count, f"{count} lines from {service}")
    return lines()[:count]


def test_units_keep_their_order_privileges_and_environment(node):
    # The migration writes this file, which only root can read.
    secrets = node.root / "web.env"
    (node.root / "template").write_text('URL=db?a=1&b=2\nKEY=ab$cd9\nJSON={"a":1}\n')
    migrate = f"""
        [Service]
        Type=oneshot
        ExecStart=sleep 1 ; install -m 600 {node.root}/template {secrets}
        """
    web = f"""
        [Unit]
        Requires=migrate.service
        After=migrate.service
        [Service]
        User=daemon
        SupplementaryGroups=adm
        NoNewPrivileges=yes
        CapabilityBoundingSet=CAP_NET_BIND_SERVICE CAP_CHOWN
        AmbientCapabilities=CAP_NET_BIND_SERVICE
        Nice=19
        EnvironmentFile={secrets}
        ExecStartPre=id -Gn ; nice ; printenv URL KEY JSON
        ExecStart=grep -E 'CapEff|CapBnd|NoNewPrivs' /proc/self/status
        """
    deploy(node, "systemd", {"migrate.service": migrate, "web.service": web})
    assert logs(node, "systemd_web", 8) == [
        "daemon adm",
        "19",
        "db?a=1&b=2",
        "ab$cd9",
        '{"a":1}',
        "CapEff:\t0000000000000400",
        "CapBnd:\t0000000000000401",
        "NoNewPrivs:\t1",
    ]


def test_cron_job_runs_as_its_owner_and_finishes_background_work(node):
    deploy(node, "crontab", {"tab": "@yearly (sleep 1; id -un; pwd) &"}, "--run-as=daemon")
    assert node.ctl("service", "run", "crontab_id").returncode == 0
    assert logs(node, "crontab_id", 2) == ["daemon", pwd.getpwnam("daemon").pw_dir]


def test_worker_keeps_restarting_after_an_earlier_program_failed(node):
    runs = node.root / "runs"
    config = f"""
        [program:cleaner]
        command=false
        priority=10
        autorestart=false
        [program:worker]
        command=sh -c 'echo 80%(process_num)02d >> {runs}; sleep 1.2'
        priority=20
        autorestart=true
        startretries=1
        """
    runs.touch()
    deploy(node, "supervisor", {"supervisord.conf": config})
    wait(lambda: runs.read_text().split()[:3] == ["8000"] * 3, "three runs")


def test_broken_programs_do_not_keep_later_ones_down(node):
    commands = ("/no/exporter", "/no/mailer", "sleep 1d", "/no/cleaner", "sleep 1d", "sleep 1d")
    config = "".join(
        f"[program:p{number}]\ncommand={command}\npriority={number}\nstartsecs=0\n"
        for number, command in enumerate(commands)
    )
    workspace = Workspace(node.root)
    workspace.write({"order.conf": config})
    text = workspace.convert("supervisor", "--no-pin", node.root / "order.conf").text
    workspace.write({"order.yml": text})

    result = node.ctl("stack", "deploy", "-c", str(node.root / "order.yml"), "order")

    assert (result.returncode, "/no/exporter" in result.stderr) == (1, True)
    assert "had not started" not in result.stdout + result.stderr
    listing = node.ctl("stack", "services", "--format={{.Name}}={{.Replicas}}", "order").stdout
    assert {"order_p2=1/1", "order_p4=1/1", "order_p5=1/1"} <= set(listing.split())


def test_log_of_roots_supervisord_continues_below_a_release_link(node):
    with visible_directory() as app:
        layout = "mkdir -p releases/1 shared/log; ln -s releases/1 current"
        script = f"{layout}; ln -s {app}/shared/log current; chown -hR daemon: ."
        subprocess.run(["sh", "-ec", script], cwd=app, check=True)
        log = app / "current/log/queue.log"
        config = f"""
            [supervisord]
            [program:queue]
            command=sh -c 'id -un; exec sleep 1d'
            user=daemon
            stdout_logfile={log}
            stderr_logfile=NONE
            """
        Workspace(app).write({"old.conf": config})
        supervisord = [sys.executable, "-m", "supervisor.supervisord", "-nc", "old.conf"]
        with subprocess.Popen(supervisord, cwd=app) as old:
            try:
                wait(lambda: log.exists() and log.read_text(), "the old program's output")
            finally:
                old.terminate()

        deploy(node, "supervisor", {"supervisord.conf": config})

        wait(lambda: log.read_text() == "daemon\n" * 2, "the converted program's output")
        assert log.owner() == "root"
        assert node.ctl("service", "stop", "supervisor_queue").returncode == 0
