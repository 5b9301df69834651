"""The screens of an ordinary day, on a real node and an 80-column terminal.

To update screens.txt, run this test with UPDATE_SCREENS=1, and read the difference.
"""

import os
import pwd
import re
import time
from pathlib import Path

from tests.support.nodes.cluster import RealNode, wait
from tests.support.nodes.shell import COLUMNS, Shell

SNAPSHOT = Path(__file__).with_name("screens.txt")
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
VARIABLE_TEXT = {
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


def test_ordinary_day():
    screens = []
    noon = f"UTC{time.gmtime().tm_hour - 12:+}"  # no time needs a date

    def see(line):
        text, status = shell.screen(line, TZ=noon, PATH="/usr/bin:/bin")
        assert max(map(len, text.splitlines())) <= COLUMNS, text
        assert len(text.splitlines()) < 24, text
        text = text.replace(str(node.root), "/srv")
        for pattern, replacement in VARIABLE_TEXT.items():
            text = re.sub(pattern, replacement, text)
        screens.append(f"$ swarmd {line}\n{text}[exit status {status}]\n")

    def edit(script, monitor="100ms"):
        (shell.directory / "compose.yml").write_text(COMPOSE.format(script, monitor))

    with RealNode("--engine-addr=supervisor://", "--hostname=box") as node:
        node.run()
        shell = Shell(node, node.root / "shop")
        shell.directory.mkdir()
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
    if os.environ.get("UPDATE_SCREENS"):
        SNAPSHOT.write_text("\n".join(screens))
    assert "\n".join(screens) == SNAPSHOT.read_text()
