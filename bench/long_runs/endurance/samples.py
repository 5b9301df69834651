"""Measurements of processes and directories, and their summary."""

import contextlib
import json
import os
import statistics
import time
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import TextIO

import psutil

from bench.harness.figures import Figure

_MEBIBYTE = 1 << 20
_BLOCK_BYTES = 512
_PERIODS = 12

Sample = dict[tuple[str, str], float]
"""Values by name and unit."""


class Samples:
    """The samples of a run. Each is written at once, so that an interrupted run is usable."""

    def __init__(self, output: TextIO | None) -> None:
        self._output = output
        self._samples: list[Sample] = []
        self._start = time.monotonic()

    def add(self, sample: Sample) -> None:
        self._samples.append(sample)
        if self._output:
            values = {name: round(value, 3) for (name, _), value in sample.items()}
            seconds = round(time.monotonic() - self._start)
            print(json.dumps({"seconds": seconds, **values}), file=self._output, flush=True)

    def summarize(self) -> Iterator[Figure]:
        """Yield the median of each value in the first, eighth and last twelfth of the run."""
        count = len(self._samples)
        length = max(1, count // _PERIODS)
        ends = {"start": length, "two thirds": max(1, 2 * count // 3), "end": count}
        for key in dict.fromkeys(key for sample in self._samples for key in sample):
            for label, end in ends.items():
                values = [sample.get(key, 0) for sample in self._samples[end - length : end]]
                yield Figure(f"{key[0]}, {label}", statistics.median(values), key[1])


def measure_processes(processes: Mapping[str, psutil.Process]) -> Sample:
    """Measure each process. Raises psutil.Error if one has exited."""
    sample: Sample = {}
    for name, process in processes.items():
        if not process.is_running():  # This also detects a reused PID.
            raise psutil.NoSuchProcess(process.pid, name)
        memory = process.memory_info()  # Dropped pages of files would hide growth.
        sample[f"{name} anonymous memory", "MiB"] = (memory.rss - memory.shared) / _MEBIBYTE
        sample[f"{name} descriptors", ""] = process.num_fds()
        sample[f"{name} threads", ""] = process.num_threads()
    return sample


def measure_directories(directories: Mapping[str, Path]) -> Sample:
    """Measure the disk use of each directory, without those of the others that it contains."""
    sample: Sample = {}
    separate = {str(directory) for directory in directories.values()}
    for name, directory in directories.items():
        blocks = list(_blocks(str(directory), separate))
        sample[f"{name} disk", "MiB"] = sum(blocks) * _BLOCK_BYTES / _MEBIBYTE
        sample[f"{name} files", ""] = len(blocks)
    return sample


def _blocks(directory: str, excluded: set[str]) -> Iterator[int]:
    with contextlib.suppress(FileNotFoundError), os.scandir(directory) as entries:
        for entry in entries:
            with contextlib.suppress(FileNotFoundError):
                yield entry.stat(follow_symlinks=False).st_blocks
            if entry.is_dir(follow_symlinks=False) and entry.path not in excluded:
                yield from _blocks(entry.path, excluded)
