"""Environment files are read by systemd's rules."""

import os
from pathlib import Path

import pytest

from swarmd.api import env_files
from swarmd.errors import InvalidArgumentError


@pytest.mark.parametrize(
    ("data", "value"),
    [
        (b"A=postgres://db?sslmode=require&timeout=5", "postgres://db?sslmode=require&timeout=5"),
        (b"A=ab$cd9", "ab$cd9"),
        (b'A={"a":1}', '{"a":1}'),
        (b"  A = x  y # z \t\n", "x  y # z"),
        (b"A=\n", ""),
        (b"A=1\nA=2\n#A=3\n ;A=4\nA\nexport A=5", "2"),
        (b"A='x\\\n\"y'", 'x\\\n"y'),
        (rb'A="\"\$\\\n"', r'"$\\n'),
        (b"A=\"x\" 'y' z", "xyz"),
        (b"A=x\\\n y\\ ", "x y "),
        (b"\xef\xbb\xbfA=x\r\n# caf\xe9\r\n", "x"),
    ],
)
def test_values(data: bytes, value: str) -> None:
    assert env_files.parse(data) == {"A": value}


@pytest.mark.parametrize("data", ["A=x".encode("utf-16"), b"A=caf\xe9"])
def test_other_encodings_are_rejected(data: bytes) -> None:
    with pytest.raises(InvalidArgumentError, match="UTF-8"):
        env_files.parse(data)


def test_later_files_override_earlier_ones(tmp_path: Path) -> None:
    (tmp_path / "2.env").write_text("A=2")
    (tmp_path / "1.env").write_text("A=1\nB=1")
    assert env_files.load([f"{tmp_path}/*.env", f"-{tmp_path}/none"]) == {"A": "2", "B": "1"}
    with pytest.raises(FileNotFoundError):
        env_files.load([f"{tmp_path}/*.conf"])


def test_endless_files_are_rejected(tmp_path: Path) -> None:
    os.mkfifo(tmp_path / "pipe")
    for path in (f"{tmp_path}/pipe", "/dev/zero"):
        with pytest.raises(InvalidArgumentError, match=path):
            env_files.load([path])
