"""Descriptions of exit statuses and tracebacks."""

import pytest

from swarmd.supervision.exits import describe_exit, last_error


@pytest.mark.parametrize(
    ("status", "text"),
    [
        (0, "exit status 0"),
        (78, "exit status 78"),
        (-9, "killed by SIGKILL"),
        (-11, "killed by SIGSEGV"),
        (-63, "killed by signal 63"),
    ],
)
def test_describe_exit(status, text):
    assert text == describe_exit(status)


TRACEBACK = """\
2026-01-01T00:00:00.000Z info    swarmd  starts
Traceback (most recent call last):
  File "/opt/a/one.py", line 3, in <module>
    import two
  File "/opt/a/two.py", line 14, in <module>
    import lost
ModuleNotFoundError: No module named 'lost'
"""
SYNTAX = """\
Traceback (most recent call last):
  File "<string>", line 1, in <module>
  File "/opt/a/three.py", line 5
    def
       ^
SyntaxError: invalid syntax
"""


@pytest.mark.parametrize(
    ("output", "expected"),
    [
        (TRACEBACK, "ModuleNotFoundError: No module named 'lost' (/opt/a/two.py, line 14)"),
        (SYNTAX, "SyntaxError: invalid syntax (/opt/a/three.py, line 5)"),
        ("one\ntwo\n\n", "two"),
        ("", ""),
    ],
)
def test_last_error_includes_the_source_location(output, expected):
    assert expected == last_error(output)
