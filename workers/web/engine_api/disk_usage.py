"""The summaries of `GET /system/df` that clients of API 1.52 read, and that older engines lack."""

from collections.abc import Callable
from typing import Any, Final

SINCE: Final = (1, 52)
_Item = dict[str, Any]


def _image(item: _Item) -> tuple[bool, int]:
    return item.get("Containers") != 0, item.get("Size", 0) - max(0, item.get("SharedSize", 0))


def _container(item: _Item) -> tuple[bool, int]:
    return item.get("State") in ("running", "paused", "restarting"), item.get("SizeRw", 0)


def _volume(item: _Item) -> tuple[bool, int]:
    usage = item.get("UsageData") or {}
    return usage.get("RefCount", 0) > 0, usage.get("Size", 0)


def _build_record(item: _Item) -> tuple[bool, int]:
    return bool(item.get("InUse")), 0 if item.get("Shared") else item.get("Size", 0)


_SUMMARIES: Final[dict[str, tuple[str, Callable[[_Item], tuple[bool, int]]]]] = {
    "ImageUsage": ("Images", _image),
    "ContainerUsage": ("Containers", _container),
    "VolumeUsage": ("Volumes", _volume),
    "BuildCacheUsage": ("BuildCache", _build_record),
}
"""The list behind each summary, and a function that returns an item's use and unshared size."""


def add_summaries(body: dict[str, Any]) -> None:
    """Compute the missing summaries from the lists of an engine's response."""
    for name, (field, measure) in _SUMMARIES.items():
        if name in body or not (items := body.get(field)):
            continue
        sizes = [(in_use, max(0, size)) for in_use, size in map(measure, items)]  # -1 is unknown
        total = sum(size for _, size in sizes)
        body[name] = {
            "TotalCount": len(items),
            "ActiveCount": sum(in_use for in_use, _ in sizes),
            "TotalSize": body.get("LayersSize", total) if field == "Images" else total,
            "Reclaimable": sum(size for in_use, size in sizes if not in_use),
            "Items": items,
        }
