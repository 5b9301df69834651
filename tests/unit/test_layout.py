"""Project conventions: import layers, module names, docstrings and log field names."""

import ast
import functools
import subprocess
import sys
from pathlib import Path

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
    return ast.get_docstring(_tree(path)) or ""


@functools.cache
def _tree(path: Path) -> ast.Module:
    return ast.parse(path.read_text())


def test_log_field_names_are_consistent():
    """Consistent names let operators find all related lines with one search."""
    violations = [
        f"{_name(path)}:{call.lineno}: {keyword.arg} should be {PREFERRED_LOG_FIELDS[keyword.arg]}"
        for path in FILES
        if path.relative_to(ROOT).parts[0] in ("swarmd", "workers")
        for call in ast.walk(_tree(path))
        if isinstance(call, ast.Call)
        for keyword in call.keywords
        if keyword.arg in PREFERRED_LOG_FIELDS and ast.unparse(call.func).endswith("fields")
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
