"""Benchmark results and their output formats."""

import json
import os
import platform
from collections.abc import Iterable
from dataclasses import asdict, dataclass, field

import click
import psutil
from rich.console import Console
from rich.table import Table


@dataclass(frozen=True, slots=True)
class Figure:
    """One result. `load` is the load average when it was measured."""

    name: str
    value: float
    unit: str
    load: float = field(default_factory=lambda: round(os.getloadavg()[0], 1))


def show(figures: Iterable[Figure], *, as_json: bool) -> None:
    """Print each result to stderr as it arrives, then print the full report to stdout."""
    console = Console(stderr=True)
    results = []
    for figure in figures:
        console.print(f"{figure.name}: {figure.value:.3g} {figure.unit}")
        results.append(figure)
    machine = _describe_machine()
    if as_json:
        report = {"machine": machine, "figures": [asdict(figure) for figure in results]}
        click.echo(json.dumps(report, indent=2))
        return
    click.echo(", ".join(f"{name} {value}" for name, value in machine.items()))
    Console().print(_build_table(results))


def _describe_machine() -> dict[str, object]:
    return {
        "cores": psutil.cpu_count(),
        "memory_gib": round(psutil.virtual_memory().total / (1 << 30)),
        "kernel": platform.release(),
        "python": platform.python_version(),
        "load": psutil.getloadavg()[0],
    }


def _build_table(figures: list[Figure]) -> Table:
    table = Table("benchmark", "measured", "load", box=None, pad_edge=False)
    for figure in figures:
        table.add_row(figure.name, f"{figure.value:.4g} {figure.unit}", f"{figure.load:g}")
    return table
