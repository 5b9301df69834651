"""Convert Docker SDK errors to executor errors.

The engine's message is preserved, so users see the same text as with the Docker CLI.
"""

from typing import Final

import requests
import urllib3
from docker.errors import APIError, DockerException, NotFound

from swarmd.api import tasks
from workers.agent.executors.errors import ExecutorError, GoneError, TemporaryError

ENGINE_ERRORS: Final = (DockerException, urllib3.exceptions.HTTPError, OSError)
"""Everything the SDK raises. Exceptions from `requests` are subclasses of OSError."""

PARSE_ERRORS: Final = (LookupError, TypeError, ValueError, AttributeError)
"""Errors from parsing a malformed response, for example from a server that is not Docker."""

_CONFLICT: Final = 409
_UNAVAILABLE: Final = 503


class ConflictError(ExecutorError):
    """The name is in use, or the container's state does not allow the operation."""


class EngineUnreachableError(TemporaryError):
    """The connection failed or was closed before the engine responded."""


class EngineLostError(ExecutorError):
    """The task ended with its engine, which does not count as a failure of its own."""

    def __init__(self, task_id: str) -> None:
        super().__init__(tasks.engine_lost_message(task_id, "Docker Engine"))


def translate(error: Exception) -> ExecutorError:
    """Return the executor error that corresponds to an SDK error."""
    if not isinstance(error, APIError):
        return EngineUnreachableError(reason(error))
    message = str(error.explanation or error)
    if isinstance(error, NotFound):
        return GoneError(message)
    if error.status_code == _CONFLICT:
        return ConflictError(message)
    if error.status_code == _UNAVAILABLE:
        return TemporaryError(message)
    return ExecutorError(message)


def describe_invalid_response(error: Exception) -> str:
    """Return the message for one of the `PARSE_ERRORS`."""
    return f"invalid Docker Engine response ({type(error).__name__}: {error})"


def reason(error: BaseException) -> str:
    """Return the root cause of a connection failure, which the SDK wraps several times."""
    if isinstance(error, requests.Timeout | urllib3.exceptions.TimeoutError):
        return "timed out"
    cause: BaseException | None = error
    message = str(error)
    while cause is not None:
        if isinstance(cause, OSError) and cause.strerror:
            message = cause.strerror
        cause = cause.__cause__ or cause.__context__
    return message or type(error).__name__
