"""Run `swarmd import`."""

import subprocess

from swarmd.cli.main import main as swarmd
from tests.support.nodes.cluster import invoke_cli


def run_import(*args: object, stdin: str = "") -> "subprocess.CompletedProcess[str]":
    return invoke_cli(swarmd, "swarmd", ["import", *map(str, args)], stdin, {})
