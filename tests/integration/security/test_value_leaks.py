"""A marker in a variable or credential appears in no error, dry run, alert or redacted dump."""

import shlex
import sys
from collections.abc import Iterator

import pytest
from click.testing import CliRunner

from swarmd.cli.main import main
from tests.support.host.ports import free_port
from tests.support.nodes.cluster import RealNode, wait

MARKER = "m4rk3r"
VALUE = f"{MARKER}Zq"
PIN = "@sha256:" + "0" * 64
NOTIFY = """
import os, socket
address = os.environ["NOTIFY_SOCKET"]
status = f"STATUS=<!channel> private {os.environ['PW']}"
socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM).sendto(status.encode(), address)
"""


@pytest.fixture(scope="module")
def node() -> Iterator[RealNode]:
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("PW", VALUE)
        patch.setenv("LONG", f"{VALUE}:'\\{VALUE * 20}")
        with RealNode("--engine-addr=supervisor://") as node:
            node.run()
            yield node


def fill(text: str) -> str:
    return text.replace("%", VALUE).replace("HOST", f"127.0.0.1:{free_port()}")


def check(result, expected: str = "") -> str:
    output = result.stdout + result.stderr
    assert expected in output
    assert MARKER not in output
    return output


@pytest.mark.parametrize(
    ("flags", "expected"),
    [
        ("-e PW=%{{", '"PW"'),
        ("-e PW={{%}}", '"PW"'),
        ("-e PW={{.%}}", '"PW"'),
        ("-e PW={{$%}}", '"PW"'),
        ("-e =%", "variable name"),
        ("-e A=1 PW=%", "Error"),
        ("--artifact http://u:%@HOST/a", "credentials"),
        ("--artifact http://%@HOST/a", "credentials"),
        ("--artifact http://u:%/x@HOST/a", "artifact"),
        ("--artifact 'http://u:% %@HOST/a'", "credentials"),
        (f"--artifact http://{'%' * 40}@HOST/a", "credentials"),
        ("--artifact ftp://u:%@HOST/a", "http://"),
        ("--artifact http://HOST/a?sig=%@sha256:1", "hexadecimal"),
        ("--label swarmd.artifact=http://u:%@HOST/a", "credentials"),
        ("--mount type=volume,dst=/a,volume-opt=o=user=u,password=%", "mount option"),
        ("--log-driver syslog --log-opt syslog-address=x://u:%@HOST", "syslog-address"),
    ],
)
def test_command_line_errors(node, flags, expected):
    flags = shlex.split(fill(flags))
    check(node.ctl("service", "create", "-d", "--name=bad", *flags, "host", "true"), expected)


def test_misplaced_join_token(node):
    for run in (node.ctl, node.swarmd):
        check(run(f"SWMTKN-1-abc-{VALUE}"), "SWMTKN")


@pytest.mark.parametrize("line", ["PW %", "PW: %", "% x=", "=%", "export PW=%", "PW=%\0"])
def test_env_file_errors(node, tmp_path, line):
    (path := tmp_path / "env").write_text(fill(line))
    check(node.ctl("service", "create", "--name=bad", f"--env-file={path}", "host", "true"), "env")


def deploy(node, tmp_path, setting, *flags, name="shop"):
    command = "" if setting.startswith("command") else "    command: 'true'\n"
    text = f"services:\n  web:\n    image: host\n{command}    {fill(setting)}\n"
    (path := tmp_path / "stack.yml").write_text(text)
    return node.ctl("stack", "deploy", "-c", str(path), *flags, name)


@pytest.mark.parametrize(
    "setting",
    [
        "environment: PW=%",
        "environment: PW:%",
        "environment: {PW: 'a$-%'}",
        "environment: {PW: '${A:-%'}",
        "environment: {PW: *% }",
        "environment: {PW: !% }",
        "environment: {PW: !!int % }",
        "environment: {PW: '%{{'}",
        "environment: {PW=%: [1]}",
        "environment: {PW=%, PW=%}",
        "environment: {A: '${UNSET?not ${PW}}'}",
        "env_file: [PW=%]",
        "PW=%: 1",
        'command: run % "',
        "deploy: {replicas: $PW}",
        "deploy: {replicas: $LONG}",
        "ports: [$LONG]",
        "stop_grace_period: 1$LONG",
        "x-swarmd: {artifact: 'http://u:%@HOST/a'}",
        "x-swarmd: {umask: $PW}",
    ],
)
def test_compose_errors(node, tmp_path, setting):
    check(deploy(node, tmp_path, setting, "--dry-run"), "Error")


@pytest.mark.parametrize(
    "setting",
    [
        "environment: [PW]",
        "environment: ['PW: %']",
        "command: [echo, $PW, $LONG]",
        "command: [echo, 'db://u:%@db']",
        "command: [echo, 'a%']\n    environment: [A=a%]",
        "healthcheck: {test: echo $PW}",
        "labels: [a=$PW]",
        "logging: {driver: json-file, options: {splunk-token: a%}}",
        f"x-swarmd: {{artifact: 'http://HOST/a?sig=%{PIN}'}}",
    ],
)
def test_dry_runs(node, tmp_path, setting):
    check(deploy(node, tmp_path, setting, "--dry-run"), "Would create")


def test_dry_run_hides_the_previous_value_of_a_variable(node, tmp_path):
    deploy(node, tmp_path, f"command: [echo, old{MARKER}]", "--detach", name="old")
    wait(lambda: "old_web" in node.ctl("service", "ls").stdout, "the service")
    check(deploy(node, tmp_path, "command: [echo, $PW]", "--dry-run", name="old"), "${PW}")
    node.ctl("stack", "rm", "old")


def test_alerts_task_errors_and_dumps(tmp_path):
    alerts = tmp_path / "alerts"
    alerts.touch()
    health = ("--health-cmd=echo '<!channel>' priv''ate $PW; false", "--health-interval=100ms")
    services = {
        "health": (*health, "host", "sleep", "1000"),
        "notify": ("--notify", "host", sys.executable, "-c", NOTIFY),
        "markup": ("host", "<!channel> @everyone"),
    }
    with RealNode("--engine-addr=supervisor://") as node:
        node.run()
        node.ctl("cluster", "update", f"--alert-command=cat >>{alerts}")
        for name, args in services.items():
            flags = ("-d", f"--name={name}", f"--env=PW={VALUE}", "--restart-condition=none")
            assert 0 == node.ctl("service", "create", *flags, *args).returncode
        artifact = f"deploy: {{replicas: 0}}\n    x-swarmd: {{artifact: 'http://HOST/a?s=%{PIN}'}}"
        for _ in range(2):
            check(deploy(node, tmp_path, artifact), "shop_web")
        wait(lambda: alerts.read_text().count("service.failed") == len(services), "the alerts")
        for text in (MARKER, "private", "<!channel>", "@everyone"):
            assert text not in alerts.read_text()
        for name in ("health", "notify"):
            check(node.ctl("explain", name), "private")
            check(node.ctl("status", name), "private")
        check(node.ctl("service", "history", "shop_web"), "artifact")
        assert MARKER not in node.log
        assert 0 == node.swarmd("stop").returncode
        dump = ["store", "dump", f"--state-dir={node.state_dir}"]
        assert "private ***" not in check(CliRunner().invoke(main, dump), "unhealthy")
        assert MARKER in CliRunner().invoke(main, [*dump, "--redact=false"]).stdout
