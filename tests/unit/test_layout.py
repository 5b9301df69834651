"""Project conventions: import layers, module names, docstrings and log field names."""

import ast
import functools
import subprocess
import sys
from pathlib import Path

from tests.support.paths import ROOT

FILES = sorted(
    path
    for room in ("swarmd", "workers", "tests", "bench")
    for path in (ROOT / room).rglob("*.py")
    if "protos" not in path.parts or path.name == "__init__.py"
)
OTHER_WORDS = {"why": "reason", "error": "reason", "retry_in": "retry_seconds"}  # of log fields
VAGUE = {"utils", "util", "helpers", "common", "misc", "manager2"}


def _name(path: Path) -> str:
    return str(path.relative_to(ROOT))


def test_modules_have_specific_names_and_docstrings():
    assert [] == [_name(path) for path in FILES if path.stem in VAGUE]
    silent = [one for one in FILES if not one.is_relative_to(ROOT / "tests") and not _says(one)]
    assert [] == [_name(path) for path in silent]


def _says(path: Path) -> str:
    return ast.get_docstring(_tree(path)) or ""


@functools.cache
def _tree(path: Path) -> ast.Module:
    return ast.parse(path.read_text())


def test_a_log_field_has_one_name_everywhere():
    """So that an operator finds every line with one search."""
    found = [
        f"{_name(path)}:{call.lineno}: {word.arg} is called {OTHER_WORDS[word.arg]}"
        for path in FILES
        if path.relative_to(ROOT).parts[0] in ("swarmd", "workers")
        for call in ast.walk(_tree(path))
        if isinstance(call, ast.Call)
        for word in call.keywords
        if word.arg in OTHER_WORDS and ast.unparse(call.func).endswith("fields")
    ]
    assert [] == found


def test_imports_point_down():
    done = subprocess.run(
        [str(Path(sys.executable).parent / "lint-imports"), "--no-cache"],
        cwd=ROOT,
        capture_output=True,
        text=True,
        check=False,
    )
    assert 0 == done.returncode, done.stdout


def test_the_parent_imports_no_grpc_and_no_crypto():
    heavy = ("grpc", "cryptography", "google.protobuf", "supervisor", "rich", "_ssl", "_hashlib")
    code = (
        "import sys; sys.argv[1:] = ['run', '--help']; from swarmd.__main__ import run\n"
        "try: run()\n"
        "except SystemExit: import swarmd.node.run\n"
        f"print([name for name in {heavy} if name in sys.modules])"
    )
    done = subprocess.run(
        [sys.executable, "-c", code], cwd=ROOT, capture_output=True, text=True, check=True
    )
    assert "[]" == done.stdout.splitlines()[-1]
