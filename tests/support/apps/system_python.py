"""The distribution's Python, which runs the tests' applications with its own packages."""

import subprocess

import pytest

PYTHON = "/usr/bin/python3"


def require_modules(*modules: str) -> None:
    """Skip the test unless all of these modules are installed."""
    command = [PYTHON, "-c", f"import {', '.join(modules)}"]
    if subprocess.run(command, capture_output=True, check=False).returncode:
        pytest.skip(f"requires python3-{{{','.join(modules)}}}")
