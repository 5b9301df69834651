from textwrap import dedent

import pytest

from tests.support.objects.conversion import LIB, Workspace


@pytest.fixture
def workspace(tmp_path) -> Workspace:
    return Workspace(tmp_path)


@pytest.fixture
def convert_program(workspace, monkeypatch):
    monkeypatch.chdir(workspace.root)

    def run(text: str | bytes, run_as: str = "root", **environment: str):
        workspace.write({"main.conf": text})
        flags = ("--no-pin", f"--run-as={run_as}")
        return workspace.convert("supervisor", "main.conf", *flags, **environment)

    return run


@pytest.fixture
def convert_units(workspace):
    def run(files: dict[str, str], *names: str):
        workspace.write({f"{LIB}/{name}": text for name, text in files.items()})
        paths = (workspace.root / LIB / name for name in names or files)
        return workspace.convert("systemd", "--no-pin", "--timezone=UTC", *paths)

    return run


@pytest.fixture
def convert_unit(convert_units):
    return lambda lines: convert_units({"web.service": "[Service]\n" + dedent(lines)})
