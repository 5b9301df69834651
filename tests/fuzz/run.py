"""Fuzz one of swarmd's parsers in process with atheris, which is not a project dependency.

    pip install --target /tmp/atheris atheris
    PYTHONPATH=/tmp/atheris python -m tests.fuzz.run TARGET [libFuzzer flags]

TARGET is a module in this directory. It defines `SEEDS`, a list of valid inputs, and `check(data)`,
which raises only if it finds a bug. A run takes one minute unless -max_total_time is given. A
failing input is printed and saved in the temporary directory.
"""

import importlib
import sys
import tempfile
from collections.abc import Iterator, Sequence
from pathlib import Path
from random import Random


def mutations(seeds: Sequence[bytes], count: int) -> Iterator[bytes]:
    """Yield the seeds and `count` reproducible mutations, to run a target without atheris."""
    rng = Random(0)
    yield from seeds
    for _ in range(count):
        data = bytearray(rng.choice(seeds))
        for _ in range(rng.randint(1, 3)):
            start = rng.randint(0, len(data))
            patch = rng.choice((b"", b"\0", b"\xff", bytes([rng.randrange(10)]), rng.randbytes(1)))
            data[start : start + rng.choice((0, 1, 1, 1, 1, 4))] = patch
        yield bytes(data)


def main(name: str, *flags: str) -> None:
    atheris = importlib.import_module("atheris")
    with atheris.instrument_imports(include=["swarmd", "workers", "hpack"]):
        target = importlib.import_module(f"tests.fuzz.{name}")
    corpus = Path(tempfile.mkdtemp(prefix=f"fuzz-{name}-"))
    for index, seed in enumerate(target.SEEDS):
        (corpus / f"seed-{index}").write_bytes(seed)
    defaults = ["-max_total_time=60", "-timeout=10", f"-artifact_prefix={corpus}/"]
    atheris.Setup([name, *defaults, *flags, str(corpus)], target.check)
    atheris.Fuzz()


if __name__ == "__main__":
    if not sys.argv[1:]:
        sys.exit(__doc__)
    main(*sys.argv[1:])
