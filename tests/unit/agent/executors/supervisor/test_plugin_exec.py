"""Tests for the explanations of exec failures."""

import subprocess
from pathlib import Path

import pytest

from workers.agent.spawn.execute import explain, interpreter


def explain_failure(file: Path, content: bytes) -> str:
    file.write_bytes(content)
    file.chmod(0o755)
    with pytest.raises(OSError) as caught:  # noqa: PT011 - the errno varies by case
        subprocess.run([file], check=False)
    return explain(str(file), caught.value)


@pytest.mark.parametrize(
    ("content", "expected"),
    [
        (
            b"#!/bin/sh\r\n",
            r"its interpreter '/bin/sh\r' does not exist: the file has Windows line endings",
        ),
        (b"#! /no/such/python3 -u\n", "its interpreter /no/such/python3 does not exist"),
        (b"\xef\xbb\xbf#!/bin/sh\n", "begins with a byte-order mark, which hides its #! line"),
        (b"print(1)\n", "neither a binary nor a script with a #! line"),
        (b"\x7fELF" + bytes(60), "built for a different CPU architecture"),
    ],
)
def test_cause_is_explained(tmp_path: Path, content: bytes, expected: str) -> None:
    assert expected in explain_failure(tmp_path / "script", content)


def test_elf_loader_is_extracted() -> None:
    assert "/lib/ld-musl-x86_64.so.1" == interpreter(b"\x7fELF..\0/lib/ld-musl-x86_64.so.1\0")


def test_shebang_may_contain_tabs() -> None:
    assert "/usr/bin/env" == interpreter(b"#!\t/usr/bin/env\tpython3\n")
