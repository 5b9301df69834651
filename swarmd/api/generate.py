"""Generate Python code from protos/*.proto: `python swarmd/api/generate.py`.

Requires grpcio-tools and mypy-protobuf from the `test` extra.
"""

import sys
from pathlib import Path

PACKAGE = Path("swarmd/api/protos")
ROOT = Path(__file__).resolve().parents[2]


def generate(root: Path, out: Path) -> None:
    """Compile the .proto files under `root` into the same layout under `out`.

    Raise RuntimeError if protoc fails. It prints the details on standard error.
    """
    import grpc_tools  # noqa: PLC0415 - a development dependency
    from grpc_tools import protoc  # noqa: PLC0415

    generators = ("python", "grpc_python", "mypy", "mypy_grpc")
    protos = sorted(str(path.relative_to(root)) for path in (root / PACKAGE).glob("*.proto"))
    options = [f"--{kind}_out={'quiet:' if 'mypy' in kind else ''}{out}" for kind in generators]
    google = Path(grpc_tools.__file__).parent / "_proto"
    if protoc.main(["protoc", f"-I{root}", f"-I{google}", *options, *protos]) != 0:
        message = f"protoc failed to compile the files in {root / PACKAGE}"
        raise RuntimeError(message)


if __name__ == "__main__":
    generate(ROOT, ROOT)
    sys.exit(0)
