"""The Python API that the manual documents."""

import pkgutil
import re

from tests.support.paths import ROOT


def test_documented_functions_exist():
    manual = (ROOT / "docs/reference/python-api.md").read_text()
    rows = re.findall(r"^\| `(swarmd[.\w]+)` \| (.+?) \|", manual, re.MULTILINE)
    names = [f"{module}:{name}" for module, cell in rows for name in re.findall(r"`(\w+)`", cell)]
    assert "swarmd.api.tasks:is_running" in names
    assert all(callable(pkgutil.resolve_name(name)) for name in names)
