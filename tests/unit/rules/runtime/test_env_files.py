"""Environment files are read by systemd's rules, or by those of `.env`."""

import os
import random
from pathlib import Path

import pytest

from swarmd.errors import InvalidArgumentError
from swarmd.rules.runtime import env_files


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


TASK_USER = 65534
as_root = pytest.mark.skipif(os.geteuid() != 0, reason="requires root to change owners")


@pytest.fixture
def app(tmp_path: Path) -> Path:
    """Return a directory of the task's user, next to a file that only root can read."""
    (tmp_path / "private").mkdir(0o700)
    (tmp_path / "private/app.env").write_text("WORD=private")
    (tmp_path / "app").mkdir()
    os.chown(tmp_path / "app", TASK_USER, TASK_USER)
    return tmp_path / "app"


def link_as_task(link: Path, target: str) -> None:
    link.symlink_to(target)
    os.lchown(link, TASK_USER, TASK_USER)


@as_root
@pytest.mark.parametrize("prefix", ["", "-"])
@pytest.mark.parametrize(
    "path", ["file.env", "f*.env", "directory/app.env", "directory/*.env", "hard.env", "../admin"]
)
def test_link_of_the_task_to_a_private_file_is_rejected(app: Path, path: str, prefix: str) -> None:
    link_as_task(app / "file.env", "../private/app.env")
    link_as_task(app / "directory", "../private")
    (app / "hard.env").hardlink_to(app / "../private/app.env")
    (app / "../admin").symlink_to("app/file.env")
    with pytest.raises(InvalidArgumentError, match="link that another user controls"):
        env_files.load([f"{prefix}{app}/{path}"])


@as_root
@pytest.mark.parametrize("link", [Path.symlink_to, Path.hardlink_to])
def test_link_in_a_directory_of_another_group_is_rejected(app: Path, link) -> None:
    os.chown(app, 0, TASK_USER)
    app.chmod(0o775)
    link(app / "app.env", app.parent / "private/app.env")
    with pytest.raises(InvalidArgumentError, match="link that another user controls"):
        env_files.load([f"{app}/app.env"])


@as_root
@pytest.mark.parametrize("path", ["file", "directory/app.env", "hard", "app/root.env"])
def test_files_and_links_of_an_administrator_are_read(app: Path, path: str) -> None:
    (app.parent / "file").symlink_to(app.parent / "private/app.env")
    (app.parent / "directory").symlink_to("private")
    (app.parent / "hard").hardlink_to(app.parent / "private/app.env")
    (app / "root.env").write_text("WORD=private")
    assert {"WORD": "private"} == env_files.load([f"{app.parent}/{path}"])


@as_root
def test_links_of_a_user_to_its_own_file_are_followed(app: Path) -> None:
    (app / "v1").mkdir()
    (app / "shared.env").write_text("WORD=own")
    for name in ("v1", "shared.env"):
        os.chown(app / name, TASK_USER, TASK_USER)
    link_as_task(app / "current", "v1")
    link_as_task(app / "v1/.env", "../shared.env")
    assert {"WORD": "own"} == env_files.load([f"{app}/current/.env"])


def test_missing_directories_are_not_created(tmp_path: Path) -> None:
    with pytest.raises(FileNotFoundError) as caught:
        env_files.load([f"{tmp_path}/none/app.env"])
    assert (f"{tmp_path}/none/app.env", []) == (caught.value.filename, list(tmp_path.iterdir()))


@pytest.mark.parametrize(
    ("data", "value"),
    [
        (b"\xef\xbb\xbf  export A = b c  # comment\r\n", "b c"),
        (b"A=#a#b\\n$B'", "#a#b\\n$B'"),
        (b"A= # comment", ""),
        (b"A=1\n\n# A=3\nA='x\r\n\\n\"'#", 'x\n\\n"'),
        (b'A="\\n\\\\n\\"\\$\\d # \'"', "\n\\n\"$\\d # '"),
        ("A=é\r\n".encode("utf-16"), "é"),
    ],
)
def test_dotenv_value(data, value):
    assert {"A": value} == env_files.parse_dotenv(data, "app")


@pytest.mark.parametrize(
    "line",
    [
        *(b"hush hush", b"hush: 1", b"-hush=1", b"A='hush", b'A="hush\\"', b'A="a" hush'),
        *(b"A=hush\0", b"A=hush\xff"),
        pytest.param(b"A=hush" + b"x" * (env_files.MAX_VARIABLE_BYTES - 5), id="large"),
    ],
)
def test_dotenv_error_names_only_the_line(line):
    with pytest.raises(InvalidArgumentError, match=r"^app, line 3: ") as caught:
        env_files.parse_dotenv(b"B='1\r\n2'\r\n" + line + b"\nC=1", "app")
    assert "hush" not in str(caught.value)


def test_dotenv_returns_generated_values():
    rng = random.Random(1)
    escapes = str.maketrans({"\\": "\\\\", '"': '\\"', "\r": "\\r"})
    for _ in range(2000):
        variables, text = {}, ""
        for name in rng.sample(["A", "export", "b.c", "_1"], 3):
            value = variables[name] = "".join(rng.choices("an é\t\n\r#=$'\"\\", k=rng.randrange(6)))
            forms = [f'"{value.translate(escapes)}"']
            if not {"'", "\r"} & set(value):
                forms.append(f"'{value}'")
            if not set(" \t\r\n") & set(value) and not value.startswith(("'", '"')):
                forms.append(value)
            text += rng.choice(["", "\n", "# it's\n"]) + rng.choice(["", " ", "export "])
            text += f"{name}={rng.choice(forms)}" + rng.choice(["\n", " \n", ' # "\n'])
        data = text.replace("\n", rng.choice(["\n", "\r\n"])).encode()
        assert variables == env_files.parse_dotenv(data, "app"), data


@pytest.mark.parametrize(
    ("text", "value"),
    [
        ("a${2B}c", "abc"),
        ('"${2B}\\n\\${2B}\\\\${2B}"', "b\n${2B}\\b"),
        ("'${2B}'", "${2B}"),
        ('"${RAW}"', "${2B}\\n"),
        ("$${2B}", "${2B}"),
        ("${E:-1}${E-2}${U-3}${2B:-4}${E:+5}${E+6}${U+7}${2B:?8}", "13b6b"),
        ('${U:-{"a":${U:-${2B}}}}', '{"a":b}'),
        (r"'it\'s'", "it's"),
        ("'C:\\'", "C:\\"),
        *((text, text) for text in ("${PATH}${LATER}${U:?x}", "$2B$$E$", "${}${E!}${E:-${E")),
    ],
)
def test_secret_expands_only_its_earlier_names(text, value):
    data = f"2B=b\n2B\nU\nE=\nRAW='${{2B}}\\n'\nA={text}\nLATER=''".encode()
    assert value == env_files.parse_dotenv(data, "app", expand=True)["A"]


@pytest.mark.parametrize(
    "data",
    [b"A=" + b"${U:-" * 999 + b"}" * 999, b"A=" + b"x" * 99_999 + b"\nB=${A}" * 999],
    ids=["depth", "size"],
)
def test_expansion_is_limited(data):
    with pytest.raises(InvalidArgumentError, match=r"^app, line \d+: variables .* more than"):
        env_files.parse_dotenv(data, "app", expand=True)


def test_files_of_a_user_expand_the_environment_and_earlier_files():
    files, warnings = [("1", b"A=a\nB=b"), ("2", b"C=${A}${B}${U}")], []
    assert "ashell" == env_files.merge_dotenv(files, {"B": "shell"}, warnings.append)["C"]
    assert ["2: U is not set: using an empty string"] == warnings
    with pytest.raises(InvalidArgumentError, match="1, line 1: the variable U must be set"):
        env_files.merge_dotenv([("1", b"A=${U:?}")], {}, warnings.append)
