"""Registry credentials in each format that Docker accepts."""

import base64
import json
from pathlib import Path

import pytest

from swarmd.features import registry_login
from swarmd.features.registry_login import RegistryLoginError

IMAGE = "127.0.0.1:5000/team/app"
AUTH = base64.b64encode(b"ann:pa:ss").decode()
LOGIN = {"username": "ann", "password": "pa:ss"}


@pytest.fixture
def config(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setenv("DOCKER_CONFIG", str(tmp_path))
    return tmp_path / "config.json"


def read_credentials(image: str = IMAGE) -> dict[str, str]:
    header = registry_login.header(image)
    return dict(json.loads(base64.urlsafe_b64decode(header))) if header else {}


@pytest.mark.parametrize("login", [{"auth": AUTH}, LOGIN, {**LOGIN, "auth": ""}])
@pytest.mark.parametrize("key", ["127.0.0.1:5000", "http://127.0.0.1:5000/v2/"])
@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
def test_credentials_are_found(config: Path, login: object, key: str, encoding: str) -> None:
    config.write_text(json.dumps({"auths": {key: login}}), encoding=encoding)
    assert LOGIN.items() <= read_credentials().items()


def test_legacy_file_without_auths_section(config: Path) -> None:
    config.write_text(json.dumps({"127.0.0.1:5000": LOGIN}))
    assert LOGIN.items() <= read_credentials().items()


def test_identity_token_takes_precedence(config: Path) -> None:
    config.write_text(json.dumps({"auths": {"127.0.0.1:5000": {**LOGIN, "identitytoken": "t"}}}))
    assert {"IdentityToken": "t"} == read_credentials()


@pytest.mark.parametrize("content", [{}, {"auths": {}}, {"auths": {"127.0.0.1:5000": {}}}])
def test_missing_entry_has_no_credentials(config: Path, content: object) -> None:
    config.write_text(json.dumps(content))
    assert {} == read_credentials()


def test_missing_file_has_no_credentials(config: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("HOME", str(config.parent))
    assert {} == read_credentials()


@pytest.mark.parametrize(
    "content", ["{", "[]", '{"auths": [1]}', '{"auths": {"127.0.0.1:5000": {"auth": "?"}}}']
)
def test_invalid_file_is_reported(config: Path, content: str) -> None:
    config.write_text(content)
    with pytest.raises(RegistryLoginError, match=r"config\.json"):
        read_credentials()


@pytest.mark.parametrize(
    "content", [{"credsStore": "fake"}, {"credHelpers": {"127.0.0.1:5000": "fake"}}]
)
def test_credential_helper_is_used(
    config: Path, monkeypatch: pytest.MonkeyPatch, content: object
) -> None:
    helper = config.with_name("docker-credential-fake")
    helper.write_text("""#!/bin/sh\necho '{"Username": "ann", "Secret": "pa:ss"}'\n""")
    helper.chmod(0o755)
    monkeypatch.setenv("PATH", str(helper.parent))
    config.write_text(json.dumps(content))
    assert {"Username": "ann", "Password": "pa:ss"}.items() <= read_credentials().items()
