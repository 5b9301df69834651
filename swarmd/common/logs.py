"""Structured logging, as text with key=value pairs or as JSON lines.

    log = get_logger(__name__)
    log.info("node is ready", extra=fields(node="f5l…", seconds=0.42))

This uses the standard library because structlog would add 5 MiB to the parent process.
"""

import json
import logging
import sys
import time
from typing import Any, Final

LEVELS: Final = {
    "debug": logging.DEBUG,
    "info": logging.INFO,
    "warn": logging.WARNING,
    "warning": logging.WARNING,
    "error": logging.ERROR,
    "fatal": logging.CRITICAL,
    "panic": logging.CRITICAL,
}
_FIELDS: Final = "swarmd_fields"
_NEEDS_QUOTING: Final = frozenset(' "=\n\t')


def get_logger(name: str) -> logging.Logger:
    """Return a module's logger. Debug records include its name as `module`."""
    return logging.getLogger(name)


def fields(**pairs: Any) -> dict[str, dict[str, Any]]:
    """Build the `extra` argument that adds key=value pairs to a log record."""
    return {_FIELDS: pairs}


def set_up(process: str, level: str, form: str = "text") -> None:
    """Configure logging to standard error, tagging each record with the process name.

    `form` is "text" or "json". Call this again to change the settings. An unknown level raises
    KeyError.
    """
    handler = logging.StreamHandler(sys.stderr)
    handler.setFormatter(_JsonFormatter(process) if form == "json" else _TextFormatter(process))
    root = logging.getLogger()
    root.handlers[:] = [handler]
    root.setLevel(LEVELS[level])
    # These libraries are too verbose at debug level: hpack logs every header.
    for library in ("grpc", "hpack"):
        logging.getLogger(library).setLevel(logging.INFO)
    logging.captureWarnings(capture=True)


class _Formatter(logging.Formatter):
    def __init__(self, process: str) -> None:
        super().__init__()
        self.process = process

    def to_dict(self, record: logging.LogRecord) -> dict[str, Any]:
        stamp = time.strftime("%Y-%m-%dT%H:%M:%S", time.gmtime(record.created))
        entry = {
            "time": f"{stamp}.{int(record.msecs):03d}Z",
            "level": record.levelname.lower(),
            "process": self.process,
            "event": record.getMessage(),
            **getattr(record, _FIELDS, {}),
        }
        if record.levelno <= logging.DEBUG:
            entry["module"] = record.name
        if record.exc_info:
            entry["traceback"] = self.formatException(record.exc_info)
        return entry


class _TextFormatter(_Formatter):
    def format(self, record: logging.LogRecord) -> str:
        entry = self.to_dict(record)
        head = [entry.pop(name) for name in ("time", "level", "process", "event")]
        traceback = entry.pop("traceback", "")
        pairs = [f"{key}={_quote(value)}" for key, value in entry.items()]
        line = f"{head[0]} {head[1]:<7} {head[2]:<7} {head[3]}"
        return " ".join([line, *pairs]) + (f"\n{traceback}" if traceback else "")


class _JsonFormatter(_Formatter):
    def format(self, record: logging.LogRecord) -> str:
        return json.dumps(self.to_dict(record), default=str)


def _quote(value: Any) -> str:
    text = str(value)
    return json.dumps(text) if not text or _NEEDS_QUOTING & set(text) else text
