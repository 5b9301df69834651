"""Every module and name in the Python API of earlier releases can still be imported."""

import ast
import importlib
import inspect
import pkgutil
import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.paths import ROOT
from tests.support.versions.releases import RELEASES, check_out

# The .pyi stubs list the names that the generated protobuf modules create at run time.
PUBLIC_FILES = ("__init__.py", "config.py", "node/**/*.py", "api/**/*.py", "api/**/*_pb2.pyi")


def definitions(body: list[ast.stmt]) -> Iterator[tuple[str, ast.stmt]]:
    """Yield the names that a module or class body defines or lists in `__all__`."""
    for statement in body:
        match statement:
            case ast.Assign(targets=[ast.Name("__all__")], value=names):
                yield from ((name, statement) for name in ast.literal_eval(names))
            case (
                ast.FunctionDef(name=name)
                | ast.AsyncFunctionDef(name=name)
                | ast.ClassDef(name=name)
                | ast.Assign(targets=[ast.Name(name)])
                | ast.AnnAssign(target=ast.Name(name))
            ) if name == "__init__" or not name.startswith("_"):
                yield name, statement


def missing_names(body: list[ast.stmt], current: object, prefix: str) -> Iterator[str]:
    """Yield the released names, class members and parameters that `current` lacks."""
    for name, statement in definitions(body):
        if not hasattr(current, name):
            if name not in getattr(current, "__annotations__", ()):
                yield f"{prefix}.{name}"
            continue
        value = getattr(current, name)
        if isinstance(statement, ast.ClassDef):
            yield from missing_names(statement.body, value, f"{prefix}.{name}")
        elif isinstance(statement, ast.FunctionDef | ast.AsyncFunctionDef) and callable(value):
            accepted = {"cls", *inspect.signature(value).parameters}
            for parameter in (*statement.args.args, *statement.args.kwonlyargs):
                if parameter.arg not in accepted:
                    yield f"{prefix}.{name}({parameter.arg})"


def check_module(release: Path, path: Path) -> list[str]:
    """Import the current version of a released module, and return the names that it lacks."""
    name = ".".join(path.relative_to(release).with_suffix("").parts).removesuffix(".__init__")
    module, body = importlib.import_module(name), ast.parse(path.read_bytes()).body
    if path.suffix != ".pyi":
        return list(missing_names(body, module, name))
    types = [item for item, statement in definitions(body) if isinstance(statement, ast.ClassDef)]
    return [f"{name}.{item}" for item in types if not hasattr(module, item)]


@pytest.mark.parametrize("version", RELEASES)
def test_released_api_is_still_available(version, tmp_path):
    release = check_out(RELEASES[version], tmp_path / version)
    paths = [path for pattern in PUBLIC_FILES for path in release.glob(f"swarmd/{pattern}")]
    paths = [path for path in paths if not path.match("_[!_]*")]
    assert release / "swarmd/api/tasks.py" in paths
    missing = [name for path in paths for name in check_module(release, path)]
    assert not missing, "\n".join(missing)


def test_documented_functions_exist():
    manual = (ROOT / "docs/reference/python-api.md").read_text()
    rows = re.findall(r"^\| `(swarmd[.\w]+)` \| (.+?) \|", manual, re.MULTILINE)
    names = [f"{module}:{name}" for module, cell in rows for name in re.findall(r"`(\w+)`", cell)]
    assert "swarmd.api.tasks:is_running" in names
    assert all(callable(pkgutil.resolve_name(name)) for name in names)
