"""Project conventions: import layers, module names, docstrings and log field names."""

import ast
import functools
import gc
import re
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest

from swarmd.api.task_labels import TaskLabel
from tests.support.paths import ROOT

FILES = sorted(
    path
    for package in ("swarmd", "workers", "tests", "bench")
    for path in (ROOT / package).rglob("*.py")
    if "protos" not in path.parts or path.name == "__init__.py"
)
PREFERRED_LOG_FIELDS = {"why": "reason", "error": "reason", "retry_in": "retry_seconds"}
VAGUE_NAMES = {"utils", "util", "helpers", "common", "misc", "manager2"}


def _name(path: Path) -> str:
    return str(path.relative_to(ROOT))


def test_modules_have_specific_names_and_docstrings():
    assert [] == [_name(path) for path in FILES if path.stem in VAGUE_NAMES]
    undocumented = [
        path for path in FILES if not path.is_relative_to(ROOT / "tests") and not _docstring(path)
    ]
    assert [] == [_name(path) for path in undocumented]


def _docstring(path: Path) -> str:
    return ast.get_docstring(_nodes(path)[0]) or ""


@functools.cache
def _nodes(path: Path) -> list[ast.AST]:
    return list(ast.walk(ast.parse(path.read_text())))


@pytest.fixture(scope="module", autouse=True)
def paused_garbage_collection():
    """Scanning the cached nodes again and again would take longer than the tests."""
    gc.disable()
    yield
    _nodes.cache_clear()
    gc.enable()


def test_log_field_names_are_consistent():
    """Consistent names let operators find all related lines with one search."""
    violations = [
        f"{_name(path)}:{call.lineno}: {keyword.arg} should be {PREFERRED_LOG_FIELDS[keyword.arg]}"
        for path in FILES
        if path.relative_to(ROOT).parts[0] in ("swarmd", "workers")
        for call in _nodes(path)
        if isinstance(call, ast.Call)
        for keyword in call.keywords
        if keyword.arg in PREFERRED_LOG_FIELDS and ast.unparse(call.func).endswith("fields")
    ]
    assert [] == violations


def test_only_one_module_knows_how_state_is_encoded():
    """Other modules can display a status message, but not match on it or use an internal label."""
    keys = {label.key for name, label in vars(TaskLabel).items() if name.isupper()}
    violations = [
        f"{_name(path)}:{node.lineno}: {ast.unparse(node)}"
        for path in FILES
        if path.relative_to(ROOT).parts[0] in ("swarmd", "workers")
        and path.stem not in ("conditions", "task_labels", "update_status")
        for node in _nodes(path)
        if _matches_status_text(node) or (isinstance(node, ast.Constant) and node.value in keys)
    ]
    assert [] == violations


def _matches_status_text(node: ast.AST) -> bool:
    match node:
        case ast.Attribute(text, "startswith" | "endswith" | "partition" | "find" | "removeprefix"):
            pass
        case ast.Compare(_, [ast.In() | ast.NotIn()], [text]):
            pass
        case ast.Compare(text, _, [ast.Constant(str(literal))]) if literal:
            pass
        case ast.Call(ast.Attribute(_, "match" | "fullmatch" | "search"), [*_, text]):
            pass
        case _:
            return False
    return ast.unparse(text).endswith(("status.err", "status.message"))


def test_modules_are_started_through_the_launcher():
    """With `python -m`, an application's `workers` package can replace swarmd's."""
    commands = [
        (_name(path), ast.unparse(node))
        for path in FILES
        if path.relative_to(ROOT).parts[0] in ("swarmd", "workers")
        for node in _nodes(path)
        if isinstance(node, ast.List | ast.Tuple)
        and {"sys.executable", "'-m'"} <= set(map(ast.unparse, node.elts))
    ]
    # The parent process imports nothing from `workers`.
    assert [("swarmd/cli/supervisord.py", "[sys.executable, '-m', 'swarmd']")] == commands


def test_no_module_imports_a_test_module():
    violations = [
        f"{_name(path)}:{node.lineno}"
        for path in FILES
        for node in _nodes(path)
        if isinstance(node, ast.ImportFrom) and re.search(r"\btest_", ast.unparse(node))
    ]
    assert [] == violations


def test_import_contracts():
    result = subprocess.run(
        [str(Path(sys.executable).parent / "lint-imports"), "--no-cache"],
        cwd=ROOT,
        capture_output=True,
        text=True,
        check=False,
    )
    assert 0 == result.returncode, result.stdout


def test_parent_imports_no_heavy_dependencies():
    heavy = ("grpc", "cryptography", "google.protobuf", "supervisor", "rich", "_ssl", "_hashlib")
    code = (
        "import sys; sys.argv[1:] = ['run', '--help']; from swarmd.__main__ import run\n"
        "try: run()\n"
        "except SystemExit: import swarmd.node.run\n"
        f"print([name for name in {heavy} if name in sys.modules])"
    )
    result = subprocess.run(
        [sys.executable, "-c", code], cwd=ROOT, capture_output=True, text=True, check=True
    )
    assert "[]" == result.stdout.splitlines()[-1]


def _layers(container: str) -> list[str]:
    settings = tomllib.loads((ROOT / "pyproject.toml").read_text())["tool"]["importlinter"]
    contracts = (item for item in settings["contracts"] if item.get("containers") == [container])
    return next(contracts)["layers"]


def test_architecture_shows_the_layers_of_the_contracts():
    lines = (ROOT / "docs/development/architecture.md").read_text().splitlines()
    rows = [line.split("│") for line in lines if line.count("│") == 2]
    assert rows
    for container, *cells in zip(*rows, strict=True):
        shown = "\n".join(map(str.strip, cells)).strip().replace(",\n", ", ").replace(",", " |")
        assert _layers(container.strip()) == ["__main__", *shown.splitlines()]


def test_unit_tests_mirror_the_source():
    unit = ROOT / "tests/unit"
    directories = {path.parent.relative_to(unit) for path in unit.rglob("test_*.py")}
    assert {Path("fakes"), Path("pairs")} == {
        path
        for path in directories
        if not any((ROOT / package / path).is_dir() for package in ("swarmd", "workers"))
    }


def test_every_rules_module_has_a_layer():
    layers = _layers("swarmd.rules")
    listed = {name for layer in layers for name in layer.split(" : ")}
    package = ROOT / "swarmd/rules"
    modules = [
        path.relative_to(package).with_suffix("").parts for path in package.rglob("[!_]*.py")
    ]
    assert [] == [parts for parts in modules if listed.isdisjoint((parts[0], ".".join(parts)))]
