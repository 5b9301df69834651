"""`deploy` skips no file in silence, and explains the step from a command to a file."""

import getpass
import os
import re
import shutil
import subprocess

import psutil
import pytest

from tests.support.manual.advice import follow
from tests.support.nodes.cluster import RealNode, wait
from tests.support.nodes.shell import Shell

COMPOSE = """
services:
  web:
    image: host
    network_mode: host
    command: sleep 1d
    deploy: {update_config: {monitor: 100ms}}
    environment: {KEY: "${KEY:-changeme}", SAME: "${SAME:-1}", URL: "${URL:-$SITE/x}", BARE: }
"""
DOTENV = "KEY=hunter22\nSAME=1\nBARE=2\nUNUSED=3\n"
OVERRIDE = "services: {web: {environment: {MODE: debug}}}"


@pytest.fixture(scope="module")
def node():
    with RealNode("--engine-addr=supervisor://") as node:
        node.environment["SITE"] = "example"
        node.start()
        yield node


@pytest.fixture
def shell(node, tmp_path):
    (directory := tmp_path / "shop").mkdir()
    (directory / "compose.yml").write_text(COMPOSE)
    yield Shell(node, directory)
    node.ctl("stack", "rm", "shop")


def variable(node, name):
    (pid,) = node.settled().values()
    return psutil.Process(pid).environ().get(name)


def ask(shell, line, typed="", **variables):
    """Return the screen in one line."""
    screen, status = shell.screen(line, typed, **variables)
    assert status == 0, screen
    return " ".join(screen.split())


def test_script_must_choose(node, shell):
    (shell.directory / ".env").write_text(DOTENV)
    (shell.directory / "compose.override.yml").write_text(OVERRIDE)
    assert shell.screen("deploy", "", CI="1")[1] == 1
    output = shell.run("deploy", 1)
    assert "compose.override.yml would change service web" in output
    assert re.findall("`swarmd (.*?)`", output) == [
        "deploy compose.yml compose.override.yml",
        "deploy compose.yml",
    ]
    for flags in ("--dry-run", ""):
        output = shell.run(f"deploy compose.yml {flags}", 1)
        assert ".env would change BARE, KEY. To use it, add --env-file .env." in output
        assert "add --env-file /dev/null" in output
        assert "hunter22" not in output
    assert not node.settled()
    shell.run("deploy compose.yml --env-file /dev/null")
    assert (variable(node, "KEY"), variable(node, "MODE")) == ("changeme", None)
    shell.run("deploy compose.yml --env-file .env")
    shell.run("deploy compose.yml", 1)
    assert variable(node, "KEY") == "hunter22"
    ask(shell, "deploy --env-file .env compose.yml compose.override.yml")
    assert "warning" not in shell.run("deploy").lower()
    assert (variable(node, "KEY"), variable(node, "MODE")) == ("hunter22", "debug")


def test_unset_variable_is_refused(node, shell):
    (shell.directory / "compose.yml").write_text(COMPOSE.replace(":-changeme", ""))
    ask(shell, "deploy", KEY="hunter22")
    output = shell.run("deploy", 1)
    assert re.search(r"compose.yml:8: KEY is not set.*\$\{KEY:-}.*\$\$KEY", output)
    assert variable(node, "KEY") == "hunter22"


def test_inherited_variable_keeps_its_value(node, shell):
    ask(shell, "deploy", BARE="hunter22")
    assert "BARE is not set, but shop_web has a value for it" in shell.run("deploy", 1)
    assert variable(node, "BARE") == "hunter22"


@pytest.mark.parametrize("flags", ["", "--env-file .env"])
def test_secret_with_a_dollar_sign_reaches_the_program(node, shell, flags):
    key = "django-insecure-a$b1#c$$(d)$2b$10$x="
    (shell.directory / ".env").write_text(f"SECRET_KEY={key}\n")
    (shell.directory / "compose.yml").write_text(
        COMPOSE.partition("    environment")[0]
        + "x-swarmd-defaults: {secret_env_file: app}\nsecrets: {app: {file: .env}}"
    )
    assert "warning" not in shell.run(f"deploy {flags}").lower()
    assert variable(node, "SECRET_KEY") == key


def test_value_of_an_existing_service_does_not_change_by_its_reading(node, shell):
    file, env_file = shell.directory / "compose.yml", shell.directory / "app.env"
    text = COMPOSE.partition("    environment")[0] + "    env_file: [app.env]\n"
    file.write_text(text)
    env_file.write_text('DB="hunter22"  # main\nPLAIN=1\n')
    assert node.ctl("stack", "deploy", "-c", str(file), "shop").returncode == 0
    before = node.settled()
    output = shell.run("deploy", 1)
    assert "would change the variable DB of shop_web." in output
    assert "format: raw" in output
    assert "hunter22" not in output
    file.write_text(text.replace("app.env", "{path: app.env, format: raw}"))
    shell.run("deploy")
    assert node.settled() == before
    file.write_text(text)
    env_file.write_text('DB=hunter22\nSALT=k7{{Qz\nPEM="a\nb"  # new\n')
    shell.run("deploy")
    assert [variable(node, name) for name in ("DB", "SALT", "PEM")] == [
        "hunter22",
        "k7{{Qz",
        "a\nb",
    ]


@pytest.mark.parametrize("command", ["sleep 1d && true", "sleep 1d >log", "sleep 1d; true"])
def test_shell_operator_is_refused(shell, command):
    (shell.directory / "compose.yml").write_text(COMPOSE.replace("sleep 1d", command))
    assert re.search(r"compose.yml:6: services.web.command: .*sh -c", shell.run("deploy", 1))


def test_terminal_asks_before_it_drops_the_file_of_a_script(node, shell):
    (shell.directory / ".env").write_text(DOTENV)
    shell.run("deploy --env-file .env")
    assert re.search("y/n.*Nothing changed", ask(shell, "deploy", "y"))
    assert variable(node, "KEY") == "hunter22"


def test_settings_of_compose_are_refused_until_the_stack_exists(shell):
    (shell.directory / ".env").write_text("COMPOSE_FILE=prod.yml\nCOMPOSE_PROJECT_NAME=prod\n")
    assert "COMPOSE_FILE" in shell.run("deploy", 1)
    assert "add `name: prod`" in " ".join(shell.run("deploy compose.yml", 1).split())
    shell.run("deploy --name shop compose.yml")
    output = shell.run("deploy --dry-run")
    assert re.findall(r"(\w+) is ignored", output) == ["COMPOSE_FILE", "COMPOSE_PROJECT_NAME"]


def test_other_services_from_the_same_directory_are_no_copy(shell):
    shell.run("deploy")
    (shell.directory / "cron.yml").write_text(COMPOSE.replace("web:", "backup:"))
    assert "also runs" not in shell.run("deploy --dry-run --name cron cron.yml")
    assert "also runs" in shell.run("deploy --dry-run --name staging")


def test_stack_remembers_each_answer(node, shell):
    (shell.directory / ".env").write_text(DOTENV)
    (shell.directory / "compose.override.yml").write_text(OVERRIDE)
    assert "y/n" not in ask(shell, "deploy --dry-run")
    assert ask(shell, "deploy", "n\ny").count("y/n") == 2
    for output in (ask(shell, "deploy"), shell.run("deploy")):
        assert "Nothing changed" in output
        assert not re.search(r"[Ww]arning|y/n", output)
    assert (variable(node, "KEY"), variable(node, "MODE")) == ("hunter22", None)


def test_missing_remembered_file_changes_nothing(node, shell):
    (shell.directory / ".env").write_text(DOTENV)
    (shell.directory / "compose.override.yml").write_text(OVERRIDE)
    ask(shell, "deploy", "y\ny")
    before = node.settled()
    for name in ("compose.override.yml", ".env"):
        (shell.directory / name).unlink()
        assert f"deployed with {name}, which does not exist" in shell.run("deploy", 1)
    assert node.settled() == before
    (shell.directory / "compose.yml").write_text(COMPOSE.replace(", BARE: ", ""))
    ask(shell, "deploy --env-file /dev/null compose.yml")
    assert "Nothing changed" in shell.run("deploy")
    assert variable(node, "KEY") == "changeme"


def test_name_from_the_file_finds_its_answer(node, shell):
    text = "name: ${PROJECT:?}" + COMPOSE
    (shell.directory / "compose.yml").write_text(text)
    (shell.directory / ".env").write_text("PROJECT=blog\n")
    assert "Deployed blog" in ask(shell, "deploy", "y")
    assert "Nothing changed" in shell.run("deploy")
    shell.run("rm blog")


def test_file_without_an_effect_is_not_mentioned(node, shell):
    (shell.directory / ".env").write_text("SAME=1\nUNUSED=3\nSITE=overridden\n")
    assert ".env" not in ask(shell, "deploy")
    assert variable(node, "URL") == "example/x"
    (shell.directory / ".env").write_text(DOTENV)
    result = node.ctl("stack", "deploy", "-c", str(shell.directory / "compose.yml"), "shop")
    assert (result.returncode, variable(node, "URL")) == (0, "$SITE/x")


@pytest.mark.parametrize("program", ["web -- sleep 2d", "old -- sleep 1d"])
def test_started_program_does_not_run_twice(node, shell, program):
    shell.run(f"start --detach {program}")
    before = node.settled()
    output = shell.run("deploy", 1)
    assert (node.settled(), len(before)) == (before, 1)
    follow(node, output, "swarmd rm")
    shell.run("deploy")
    assert len(node.settled()) == 1


@pytest.mark.parametrize(
    ("arguments", "status"),
    [("", 1), ("--appendonly yes", 1), ("--dir /srv", 0), ("--save ''", 0), ("/redis.conf", 0)],
)
def test_redis_needs_a_directory(shell, arguments, status):
    text = COMPOSE.replace("sleep 1d", f"/usr/bin/redis-server {arguments}")
    (shell.directory / "compose.yml").write_text(text)
    assert ("data_directory" in shell.run("deploy --dry-run", status)) == bool(status)


@pytest.mark.skipif(os.getuid() != 0, reason="requires root")
def test_user_is_checked_against_the_data_before_the_migration(node, shell):
    node.root.chmod(0o711)
    marker = shell.directory / "migrated"
    (shell.directory / "compose.yml").write_text(f"""
services:
  migrate: {{image: host, network_mode: host, command: "sh -c 'echo $OWNER >>{marker}'"}}
  db:
    image: host
    network_mode: host
    user: $OWNER
    working_dir: /
    command: sh -c 'touch "$$DATA_DIRECTORY/rows"; exec sleep 1d'
    depends_on: {{migrate: {{condition: service_completed_successfully}}}}
    deploy: {{update_config: {{monitor: 100ms}}}}
    x-swarmd: {{data_directory: true}}
""")
    shell.run("deploy", OWNER="games")
    output = " ".join(shell.run("deploy", 1, OWNER="www-data").split())
    assert marker.read_text() == "games\n"
    follow(node, output, "swarmd stop")
    subprocess.run(re.search("`sudo (.+?)`", output)[1], shell=True, check=True)
    shell.run("deploy", OWNER="www-data")
    shell.run("start shop_db")
    assert "www-data" in shell.run("exec shop_db -- whoami")


def test_command_moves_to_a_file(node, shell):
    (shell.directory / "compose.yml").write_text(
        "x-app: &app {image: host, network_mode: host, deploy: {update_config: {monitor: 1s}}}\n"
        "services:\n"
        "  web: {<<: *app, working_dir: ., command: sleep 1d}\n"
        "  bot: {<<: *app, command: python3 -c 'print(1); __import__(\"time\").sleep(999)'}"
    )
    shell.run("start shop -- sleep 2d")
    output, user = shell.run("deploy"), getpass.getuser()
    assert f"shop_web\n  runs as {user}, in {shell.directory}\n" in output
    assert f"shop_bot\n  runs as {user}, in /\n" in output
    assert "resolves to" not in output
    assert f"as {user}, in /\n" in shell.run("status bot")
    assert shell.run("logs bot").endswith("| 1\n")
    assert shell.run("logs web") == ""
    assert "stack/shop or service/shop" in shell.run("stop shop", 1)
    assert shell.run("logs shop") == ""  # The stack's bot has printed a line.
    assert shell.run("exec shop pwd") == f"{shell.directory}\n"
    assert "shop_" not in shell.run("explain shop")
    shell.run("stop stack/shop")
    shell.run("status service/shop")
    shell.run("start shop -- sleep 3d")
    follow(node, output, "swarmd rm")
    shell.run("status shop", 3)


@pytest.mark.parametrize(
    ("name", "text", "advice"),
    [
        ("compose.yml", "services: {web: {command: a}}", "add `image: host`"),
        ("compose.yml", "services: {web: {build: .}}", "does not build images"),
        ("compose.yml", "services: {db: {image: redis}}", "no server has Docker Engine"),
        ("Procfile", "web: npm start", "is a Procfile: run each"),
        ("ecosystem.config.js", "module.exports = {apps: []}", "is a PM2 file: run each"),
        ("web.service", "[Service]\nExecStart=/bin/sleep 1d", "stack from-systemd web.service"),
    ],
)
def test_other_file_gets_advice(shell, name, text, advice):
    (shell.directory / "compose.yml").unlink()
    (shell.directory / name).write_text(text)
    assert advice in shell.run("deploy", 1)
    assert advice in shell.run(f"deploy {name}", 1)


def test_converted_unit_can_be_deployed(node, shell):
    (unit := shell.directory / "web.service").write_text("[Service]\nExecStart=/bin/sleep 1d")
    assert "sleep" in follow(node, shell.run(f"deploy {unit}", 1), "swarmctl stack from-systemd")


def test_deleted_directory_is_an_error(shell):
    with shell.popen("deploy") as client:
        shutil.rmtree(shell.directory)
        assert "cannot use the current directory" in client.communicate()[0]


def test_first_deployment_names_the_command_that_starts_a_node():
    with RealNode() as node:
        node.environment["SWARMD_LISTEN_CONTROL_API"] = str(node.socket)
        assert "not been started yet: run `swarmd start`" in Shell(node, node.root).run("deploy", 1)


JOB = "deploy: {mode: replicated-job}"
REFUSAL = "the files no longer define shop_old, which would keep running"


def write_old(shell, settings):
    old = f"  old: {{image: host, network_mode: host, {settings}}}"
    (shell.directory / "compose.yml").write_text(COMPOSE + old)


@pytest.mark.parametrize(
    "settings",
    [
        "command: sleep 2d",
        f"command: sleep 2d, {JOB}",
        f"command: echo, {JOB}, x-swarmd: {{schedule: '@yearly'}}",
        f"command: echo, {JOB}, x-swarmd: {{run_at_boot: true}}",
    ],
    ids=["service", "active job", "schedule", "boot job"],
)
def test_deleted_service_must_be_stopped_or_pruned(node, shell, settings):
    write_old(shell, settings)
    shell.run("deploy --detach" if "2d" in settings else "deploy")
    wait(lambda: "shop_old" in node.ctl("stack", "ps", "shop").stdout or "yearly" in settings)
    (shell.directory / "compose.yml").write_text(COMPOSE.replace("1d", "3d"))
    for flags in ("--dry-run", ""):
        output = shell.run(f"deploy {flags}", 1)
        assert REFUSAL in " ".join(output.split())
    assert "3d" not in node.ctl("service", "inspect", "shop_web").stdout
    follow(node, output, "swarmd stop")
    for flags, warns in (("--dry-run", True), ("", True), ("--prune", False)):
        assert ("shop_old is no longer in the files" in shell.run(f"deploy {flags}")) == warns
    assert "shop_old" not in node.ctl("service", "ls").stdout


def test_rename_is_not_told_to_stop_the_old_service(shell):
    shell.run("deploy")
    (shell.directory / "compose.yml").write_text(COMPOSE.replace("web:", "site:"))
    output = " ".join(shell.run("deploy", 1).split())
    assert "shop_web, which would keep running: add --prune for a removal" in output
    assert output.endswith("or pass another --name if the files describe another stack")


@pytest.mark.parametrize(
    "settings",
    [
        f"command: echo, {JOB}",
        f"command: echo, {JOB}, x-swarmd: {{schedule: '@yearly', schedule_paused: true}}",
        "command: sleep 2d, deploy: {replicas: 0}",
    ],
    ids=["finished job", "paused schedule", "no replicas"],
)
def test_deleted_service_that_will_not_run_is_only_named(shell, settings):
    write_old(shell, settings)
    shell.run("deploy")
    (shell.directory / "compose.yml").write_text(COMPOSE)
    assert "shop_old is no longer in the files" in shell.run("deploy")


def test_stack_deploy_leaves_a_deleted_service_as_docker_does(node, shell):
    write_old(shell, "command: sleep 2d")
    shell.run("deploy --detach")
    (file := shell.directory / "compose.yml").write_text(COMPOSE)
    result = node.ctl("stack", "deploy", "--detach", "-c", str(file), "shop")
    assert (result.returncode, "shop_old is no longer in the files" in result.stderr) == (0, True)


def test_service_of_an_inactive_profile_stays(node, shell, monkeypatch):
    write_old(shell, "command: sleep 2d, profiles: [queue]")
    with monkeypatch.context() as patch:
        patch.setitem(node.environment, "COMPOSE_PROFILES", "queue")
        shell.run("deploy")
    assert len(processes := node.settled()) == 2
    for flags in ("", "--prune --dry-run", "--prune"):
        assert "shop_old" not in shell.run(f"deploy {flags}")
    assert node.settled() == processes


def test_deployment_names_the_jobs_that_run_again(shell):
    text = """
    services:
      once: {image: host, command: echo 1, deploy: {mode: replicated-job}}
      daily:
        image: host
        command: echo 1
        deploy: {mode: replicated-job}
        x-swarmd: {schedule: 0 3 1 1 *}
    """
    (shell.directory / "compose.yml").write_text(text)
    shell.run("deploy")
    (shell.directory / "compose.yml").write_text(text.replace("echo 1", "echo 2"))
    for flags in ("--dry-run", ""):
        changes = shell.run(f"deploy {flags}").split("service shop_")[1:]
        assert [item.split()[0] for item in changes if "Runs the job again" in item] == ["once"]
