"""Run the converters through swarmctl and load their output as `stack deploy` would."""

import subprocess
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from textwrap import dedent

from click.testing import CliRunner, Result

from swarmd import api
from swarmd.ctl.main import main
from swarmd.rules import templates
from swarmd.rules.runtime import host_tasks
from swarmd.rules.settings import options
from tests.support.objects import builders
from tests.support.objects.compose import schema_errors, stack


@dataclass
class Conversion:
    """The output of a converter, with the temporary directory removed from the warnings."""

    text: str
    warnings: list[str]

    def services(self, **environment: str) -> dict[str, api.ServiceSpec]:
        specs = stack(self.text, **environment).services
        for spec in specs.values():
            options.check_spec(spec)
            host_tasks.check_spec(spec.task, [])
        return {name.removeprefix("st_"): spec for name, spec in specs.items()}

    @property
    def spec(self) -> api.ServiceSpec:
        (spec,) = self.services().values()
        return spec

    def container(self, slot: int = 1, **environment: str) -> api.ContainerSpec:
        """Return the only service's container spec with its templates expanded."""
        service = builders.service()
        service.spec.CopyFrom(*self.services(**environment).values())
        context = templates.context(builders.task(service, slot=slot), builders.node())
        return templates.expand_container(
            service.spec.task.container, context, is_host_process=True
        )

    def run(self, **environment: str) -> tuple[int, str]:
        """Run the only service's command, and return its exit code and output."""
        container = self.container()
        environment = dict(entry.split("=", 1) for entry in container.env) | environment
        result = subprocess.run(
            list(container.args), env=environment, capture_output=True, text=True, check=False
        )
        return result.returncode, result.stdout


@dataclass
class Workspace:
    """A temporary directory of input files."""

    root: Path

    def write(self, files: Mapping[str, str | bytes]) -> None:
        for name, content in files.items():
            path = self.root / name
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_bytes(content if isinstance(content, bytes) else dedent(content).encode())

    def invoke(self, kind: str, *arguments: object, stdin: str = "", **environment: str) -> Result:
        return CliRunner().invoke(
            main,
            ["stack", f"from-{kind}", *map(str, arguments)],
            input=stdin,
            env={"SWARM_SOCKET": str(self.root / "no.sock"), "SUDO_USER": None, **environment},
            catch_exceptions=False,
        )

    def convert(self, kind: str, *arguments: object, **keywords: str) -> Conversion:
        """Run a converter. Raise ValueError with its message if it fails."""
        result = self.invoke(kind, *arguments, **keywords)
        lines = result.stderr.replace(f"{self.root}/", "").splitlines()
        if result.exit_code:
            raise ValueError("\n".join(lines))
        warnings = [line.partition(": ")[2] for line in lines if line.startswith("Warning: ")]
        assert schema_errors(result.stdout) == []
        return Conversion(result.stdout, warnings)


LIB, ETC = "lib/systemd/system", "etc/systemd/system"
START = "ExecStart=/bin/echo ran\n"

WEB = "[program:web]\ncommand=web\n"
