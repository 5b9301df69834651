"""A node that the commands of the systemd unit can start."""

import sys

from swarmd.cli.supervisord import render
from swarmd.state.state_dir import StateDir
from tests.fakes import systemctl
from tests.support.paths import ROOT
from tests.support.versions.releases import LAST_RELEASE, UpgradableNode, check_out, install_release


class Host(UpgradableNode):
    """A node with the layout of deploy/install and a stand-in for systemctl."""

    def __init__(self):
        super().__init__()
        self.latest = install_release(ROOT, self.root / "latest")
        self.use(self.latest)
        self.conf = self.root / "etc.conf"
        self.configure()
        for path in ROOT.glob("deploy/*.service"):
            unit = path.read_text().replace("/etc/swarmd/supervisord.conf", str(self.conf))
            (self.root / path.name).write_text(unit.replace("/opt/swarmd", str(self.root)))
        self.unit = systemctl.Unit(self.root)
        commands = self.root / "bin"
        commands.mkdir()
        for name, command in {
            "systemctl": f"{sys.executable} -IS {systemctl.__file__} {self.root}",
            "supervisord": f"{self.root}/current/bin/python -P -m supervisor.supervisord",
        }.items():
            (commands / name).write_text(f'#!/bin/sh\nexec {command} "$@"\n')
            (commands / name).chmod(0o755)
        self.environment["PATH"] = f"{commands}:{self.environment['PATH']}"
        self.environment.pop("PYTHONPATH", None)

    def configure(self, extra="", **variables):
        text = render((ROOT / "supervisord.conf").read_text(), StateDir(self.state_dir), variables)
        command = f"command={self.root}/current/bin/swarmd run"
        lines = [command if line.startswith("command=") else line for line in text.splitlines()]
        self.conf.write_text("\n".join([*lines, extra]))

    def go_back(self):
        source = check_out(LAST_RELEASE, self.root / "source")
        self.use(install_release(source, self.root / "previous"))

    def systemctl(self, verb):
        return self._run_command([f"{self.root}/bin/systemctl", verb]).returncode

    def reboot(self):
        assert (0, 0) == (self.systemctl("stop"), self.systemctl("start")), self.journal

    def succeed(self, *arguments):
        result = self.swarmd(*arguments)
        assert 0 == result.returncode, result.stderr
        return result

    @property
    def journal(self):
        return (self.root / "journal").read_text()
