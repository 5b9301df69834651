"""The .proto files match SwarmKit's wire format, and the generated code is up to date."""

import subprocess
import sys
from pathlib import Path

import grpc_tools
import pytest
from grpc_tools import protoc

from swarmd.api.generate import JSON_MESSAGES, PACKAGE, ROOT, generate
from swarmd.api.protos.control_pb2_grpc import GRPC_GENERATED_VERSION
from tests.support.paths import ROOT as CHECKOUT

CHECK = CHECKOUT / "tests/interop/swarmkit/check_wire.py"


@pytest.fixture(scope="module")
def descriptor_set(tmp_path_factory: pytest.TempPathFactory) -> Path:
    out = tmp_path_factory.mktemp("wire") / "set.bin"
    google = Path(grpc_tools.__file__).parent / "_proto"
    protos = [str(path) for path in sorted((ROOT / PACKAGE).glob("*.proto"))]
    arguments = ["protoc", f"-I{ROOT}", f"-I{google}", f"--descriptor_set_out={out}"]
    assert 0 == protoc.main([*arguments, *protos])
    return out


def test_protos_match_swarmkit(descriptor_set: Path):
    result = subprocess.run(
        [sys.executable, str(CHECK), str(descriptor_set)],
        capture_output=True,
        text=True,
        check=False,
    )
    assert 0 == result.returncode, result.stdout


def test_lowest_grpcio_can_import_the_generated_code():
    assert f'"grpcio>={GRPC_GENERATED_VERSION},' in (CHECKOUT / "pyproject.toml").read_text()


def test_generated_code_is_up_to_date(tmp_path: Path):
    generate(ROOT, tmp_path)
    generated = {path.name: path.read_text() for path in (tmp_path / PACKAGE).iterdir()}
    committed = {path.name: path.read_text() for path in (ROOT / PACKAGE).glob("*_pb2*")}
    assert sorted(generated) == sorted(committed)
    stale = [name for name in generated if _code(generated[name]) != _code(committed[name])]
    if (tmp_path / JSON_MESSAGES).read_text() != (ROOT / JSON_MESSAGES).read_text():
        stale.append(JSON_MESSAGES.name)
    assert [] == stale, "run python swarmd/api/generate.py"


def _code(text: str) -> list[str]:
    """Return the lines without tool versions, which differ between machines."""
    return [line for line in text.splitlines() if "ersion" not in line and "VERSION" not in line]
