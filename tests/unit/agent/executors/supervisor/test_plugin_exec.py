"""What is said of a file that the kernel does not execute."""

import subprocess
from pathlib import Path

import pytest

from workers.agent.executors.supervisor.plugin.execute import explain, interpreter


def refusal(file: Path, content: bytes) -> str:
    file.write_bytes(content)
    file.chmod(0o755)
    with pytest.raises(OSError) as refused:  # noqa: PT011 - the kernel's, whichever it is
        subprocess.run([file], check=False)
    return explain(str(file), refused.value)


@pytest.mark.parametrize(
    ("content", "said"),
    [
        (
            b"#!/bin/sh\r\n",
            r"its interpreter '/bin/sh\r' is not there: the file has Windows line ends",
        ),
        (b"#! /no/such/python3 -u\n", "its interpreter /no/such/python3 is not there"),
        (b"\xef\xbb\xbf#!/bin/sh\n", "begins with a byte-order mark, which hides its #! line"),
        (b"print(1)\n", "neither a program nor a script with a #! line"),
        (b"\x7fELF" + bytes(60), "a program for another kind of processor"),
    ],
)
def test_the_cause_is_named(tmp_path: Path, content: bytes, said: str) -> None:
    assert said in refusal(tmp_path / "script", content)


def test_a_program_for_another_libc_is_told_by_its_loader() -> None:
    assert "/lib/ld-musl-x86_64.so.1" == interpreter(b"\x7fELF..\0/lib/ld-musl-x86_64.so.1\0")


def test_an_interpreter_is_found_whatever_stands_around_it() -> None:
    assert "/usr/bin/env" == interpreter(b"#!\t/usr/bin/env\tpython3\n")
