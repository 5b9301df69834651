"""The screens of an ordinary day and of a bad one, on a real node and an 80-column terminal.

To update the text files, run these tests with UPDATE_SCREENS=1, and read the difference.
"""

import os
import pwd
import re
import shutil
import time
from pathlib import Path

from tests.support.nodes.cluster import RealNode, wait
from tests.support.nodes.shell import COLUMNS, Shell

COMPOSE = """
services:
  web:
    image: host
    network_mode: host
    command: sh -c 'echo {}'
    deploy:
      update_config: {{monitor: {}}}
      rollback_config: {{monitor: 100ms}}
      restart_policy: {{delay: 1h}}
  report:
    image: host
    network_mode: host
    command: echo sent
    x-swarmd: {{schedule: "@every 1h"}}
    deploy: {{mode: replicated-job}}
"""
DATABASE = """
services:
  db:
    image: host
    network_mode: host
    command: sh -c 'touch $$DATA_DIRECTORY/rows; echo up; exec sleep 1d'
    x-swarmd: {{data_directory: true}}
    deploy:
      update_config: {{monitor: 100ms}}
      rollback_config: {{monitor: 100ms}}
      resources: {{reservations: {{memory: {}}}}}
"""
VARIABLE_TEXT = {
    r"\b[a-z0-9]{25}\b": "ID",
    r"(?s)\s/srv/shop\.\s.*": " /srv/shop\n",  # The path's length decides the line breaks.
    r"[\d.]+ MiB of [\d.]+ MiB": "1 MiB of 1 MiB",
    r"(?:\d+ seconds?|[Ll]ess than a second) ago": "1 second ago",
    r"(?m)^(Waiting for|\w+: waiting).*\n": "",
    r"\d{4}-\d\d-\d\d ": "",
    r"\d\d:\d\d(:\d\d)?": "12:00:00",
    r", next start in \d+ \w+| since 12:00:00(?=:)": "",
    r"\b[\d.]+ s\b": "1 s",
    r"1 s {2,}": "1 s     ",
    r"[\d.]+% CPU, [\d.]+ MiB": "0.0% CPU, 1.0 MiB",
    r"\d+ (restarts|times)": r"3 \1",
    r"(failing +0/1 +- +)\d+": r"\g<1>3",
    r"(12:00:00 \| no database\n)+": r"\1",
    r"(?<=exited with 2), .* ago": ", 1 second ago",
    r"(?<=exit 2) after 1 s": "",
    rf"\b(as|by) {pwd.getpwuid(os.getuid()).pw_name}\b": r"\1 anna",
}


class Recording:
    def __init__(self, shell):
        self._shell, self._screens = shell, []
        self._noon = f"UTC{time.gmtime().tm_hour - 12:+}"  # no time needs a date

    def see(self, line):
        text, status = self._shell.screen(line, TZ=self._noon, PATH="/usr/bin:/bin")
        assert max(map(len, text.splitlines())) <= COLUMNS, text
        assert len(text.splitlines()) < 24, text
        text = text.replace(str(self._shell.node.root), "/srv")
        for pattern, replacement in VARIABLE_TEXT.items():
            text = re.sub(pattern, replacement, text)
        self._screens.append(f"$ swarmd {line}\n{text}[exit status {status}]\n")

    def compare(self, name):
        snapshot = Path(__file__).with_name(name)
        if os.environ.get("UPDATE_SCREENS"):
            snapshot.write_text("\n".join(self._screens))
        assert "\n".join(self._screens) == snapshot.read_text()


def test_ordinary_day():
    def edit(script, monitor="100ms"):
        (shell.directory / "compose.yml").write_text(COMPOSE.format(script, monitor))

    with RealNode("--engine-addr=supervisor://", "--hostname=box") as node:
        node.run()
        shell = Shell(node, node.root / "shop")
        shell.directory.mkdir()
        see = (recording := Recording(shell)).see
        see("start bot -- /bin/sh -c 'echo hello; exec sleep 1d'")
        edit("v1; exec sleep 1d")
        see("deploy")
        see("status")
        see("status bot")
        see("logs web")
        see("start mailer -- /bin/sh -c 'echo no database; exit 3'")
        wait(lambda: re.search(r"next start in ([4-9]|\d\d) s", shell.run("status mailer", 4)))
        see("status --check")
        see("status mailer")
        see("rm mailer")
        assert node.ctl("service", "update", "--env-add=DEBUG=1", "shop_web").returncode == 0
        edit("v2; exec sleep 1d")
        see("deploy")
        edit("syntax error; exit 2", monitor="30s")
        see("deploy")
        see("rollback --to 1 shop")
        see("restart web")
        see("stop web bot")
        wait(lambda: re.search(r"stopped +web", shell.run("explain shop")), "the journal")
        screen, _ = shell.screen("explain --since 1h shop")
        assert max(map(len, screen.splitlines())) <= COLUMNS
        assert re.search(r"crashed +web.1 +exit 2.*: syntax error", screen), screen
        see("explain bot")
    recording.compare("screens.txt")


def test_bad_day():
    def edit(memory):
        (shell.directory / "compose.yml").write_text(DATABASE.format(memory))

    def wait_for(line, text):
        wait(lambda: text in " ".join(shell.run(line, None).split()), text)

    with RealNode("--engine-addr=supervisor://", "--hostname=box") as node:
        node.start()
        shell = Shell(node, node.root / "shop")
        shell.directory.mkdir()
        see = (recording := Recording(shell)).see
        see("explain nothing")

        # Too little memory
        shell.run("start big --detach --reserve-memory 900G -- sleep 1d")
        wait_for("explain big", "pending big.1")
        see("status")
        see("explain big")
        see("explain big.1")
        shell.run("rm big")
        edit("4M")
        shell.run("deploy")
        edit("900G")
        see("deploy --dry-run")
        shell.run("deploy --detach")
        wait_for("explain db", "pending shop_db.1")
        see("explain db")
        shell.run("rollback --to 1 shop")

        # A failing health check
        checks = "--health-cmd false --health-interval 100ms --restart-condition none"
        see(f"start sick {checks} -- sleep 1d")
        see("status")
        shell.run("rm sick")

        # A change that has forced a restart
        shell.run("start bot --update-monitor 100ms --rollback-monitor 100ms -- sleep 1d")
        shell.run("start bot --restart-memory 1G -- sleep 1d")
        see("rollback bot")
        shell.run("rm bot")

        # A stopped swarmd, and a crash of the server
        see("stop")
        see("status")
        node.start()
        node.kill_all()
        see("status")
        node.start()
        wait_for("status db", "its supervisord went down")

        # A lost data directory
        shell.run("stop --tasks")
        shutil.rmtree(next(node.root.glob("state-apps/data/shop_db/*/rows")).parent)
        node.start()
        wait_for("status db", "is missing")
        see("status")
    recording.compare("failure_screens.txt")
