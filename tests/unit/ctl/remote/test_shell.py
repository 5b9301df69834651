"""Root scripts on the local host. tests/packages/node_add.py covers SSH and sudo."""

import os

import pytest

from swarmd.ctl.remote.shell import Shell
from swarmd.errors import SwarmError

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="requires root")


async def test_large_input_and_output_do_not_block_each_other():
    text = "x" * (1 << 20)
    assert await Shell(None).run("cat", text.encode()) == (0, text)


async def test_lines_of_both_streams_are_passed_on():
    lines = []
    await Shell(None).run("echo one; printf two >&2", on_line=lines.append)
    assert lines == ["one", "two"]


async def test_first_failure_ends_a_script_that_has_unread_input():
    with pytest.raises(SwarmError, match=r"cannot copy on this host \(exit status 1\)\n +full$"):
        await Shell(None).check("copy", "echo full; false; echo later", bytes(1 << 20))
