"""Replay recorded Docker Engine API calls against swarmd and compare the responses.

Each line of recorded_calls.jsonl is a call to Docker Engine 20.10, with the fields `wait` (seconds
before the call), `method`, `path`, `request_headers`, `body`, `status` and `reply`. The placeholder
`<id:web>` refers to the same object throughout, `<version>` is the object's current version, and
any other placeholder matches anything. Logs are stored as lists of frames, and events as lists of
objects.
"""

import json
import re
import struct
import time
from collections.abc import Iterator
from http.client import HTTPConnection
from pathlib import Path
from typing import Any
from urllib.parse import quote

from swarmd.rpc.unix_http import UnixConnection

RECORDED_CALLS = [
    json.loads(line)
    for line in Path(__file__).with_name("recorded_calls.jsonl").read_text().splitlines()
]
_PLACEHOLDER = re.compile(r"<([^<>]+)>")
_TASK_ID = re.compile(r"swarm\.task\.id=(\w+)")
_REGISTRY = "127.0.0.1:1/"  # unreachable, so that tests never pull from the internet
_TIMEOUT = 20.0
_VERSION_CONFLICT = "update out of sequence"  # the manager updated the object concurrently


class Replay:
    """A replay session on one node, which binds ID placeholders to actual IDs."""

    def __init__(self, socket: Path) -> None:
        self._socket = str(socket)
        self._bindings = {"since": str(int(time.time()))}

    def differences(self, call: dict[str, Any], ignored: re.Pattern[str]) -> list[str]:
        """Return the differences from the recorded response, except those matching `ignored`.

        GET requests are polled, because the cluster may not have reached the recorded state yet.
        """
        deadline = time.monotonic() + _TIMEOUT
        while True:
            mismatches = [line for line in self._replay_call(call) if not ignored.search(line)]
            if not mismatches or call["method"] != "GET" or time.monotonic() > deadline:
                return mismatches
            time.sleep(0.2)

    def _replay_call(self, call: dict[str, Any]) -> list[str]:
        self._bindings["until"] = str(int(time.time()))
        body = self._prepare_body(call.get("body"))
        headers = call.get("request_headers") or {}
        while True:
            path = self._substitute(call["path"], self._current_version(call["path"]))
            status, reply = self.request(call["method"], path, body, headers)
            if _VERSION_CONFLICT not in str(reply) or _VERSION_CONFLICT in str(call["reply"]):
                break
        if status != call["status"]:
            return [f"status {status}, not {call['status']}: {reply}"]
        if isinstance(call["reply"], list):
            reply = _as_list(reply, call["reply"])
        return list(self._compare(call["reply"], reply, ""))

    def request(
        self, method: str, path: str, body: Any = None, headers: dict[str, str] | None = None
    ) -> tuple[int, Any]:
        """Send a request, and return the status and the decoded body."""
        connection: HTTPConnection = UnixConnection(self._socket)
        data = body if isinstance(body, str) or body is None else json.dumps(body)
        content_type = {"Content-Type": "application/json"} if data is not None else {}
        connection.request(
            method, quote(path, safe="/?&=:%,"), data, content_type | (headers or {})
        )
        response = connection.getresponse()
        content = response.read()
        connection.close()
        content = content.replace(_REGISTRY.encode(), b"")
        if response.headers.get("Content-Type", "").startswith("application/json"):
            lines = content.decode().splitlines()
            return response.status, json.loads(content) if len(lines) == 1 else list(
                map(json.loads, lines)
            )
        return response.status, content if b"\0" in content else content.decode()

    def _current_version(self, path: str) -> str:
        """Return the current version of the object that a request updates."""
        if "<version>" not in path:
            return ""
        object_path = self._substitute(path.partition("?")[0].removesuffix("/update"), "")
        return str(self.request("GET", object_path)[1]["Version"]["Index"])

    def _prepare_body(self, body: Any) -> Any:
        if body is None or isinstance(body, str):
            return body
        text = re.sub(r'"(app:\d)"', rf'"{_REGISTRY}\1"', json.dumps(body))
        return json.loads(self._substitute(text, ""))

    def _substitute(self, text: str, version: str) -> str:
        return _PLACEHOLDER.sub(
            lambda match: (
                version if match[1] == "version" else self._bindings.get(match[1], match[0])
            ),
            text,
        )

    def _compare(self, expected: Any, actual: Any, location: str) -> Iterator[str]:
        if isinstance(expected, dict) and isinstance(actual, dict):
            for name in sorted({*expected, *actual}):
                if name not in actual:
                    yield f"{location}.{name} is missing: {expected[name]!r}"
                elif name not in expected:
                    yield f"{location}.{name} is new: {actual[name]!r}"
                else:
                    yield from self._compare(expected[name], actual[name], f"{location}.{name}")
        elif isinstance(expected, list) and isinstance(actual, list):
            if len(expected) != len(actual):
                yield f"{location} has {len(actual)} entries, not {len(expected)}"
            for index, (expected_item, actual_item) in enumerate(
                zip(self._sort(expected), self._sort(actual), strict=False)
            ):
                yield from self._compare(expected_item, actual_item, f"{location}[{index}]")
        elif isinstance(expected, str) and _PLACEHOLDER.search(expected):
            yield from self._bind(expected, actual, location)
        elif expected != actual:
            yield f"{location} is {actual!r}, not {expected!r}"

    def _sort(self, items: list[Any]) -> list[Any]:
        """Sort a list of objects, because the API does not guarantee an order."""
        if not all(isinstance(item, dict) for item in items):
            return items

        def task_ids(item: dict[str, Any]) -> list[str]:  # either replica can log first
            return _TASK_ID.findall(self._substitute(item.get("text", ""), ""))

        return sorted(items, key=lambda item: (_sort_key(item), task_ids(item)))

    def _bind(self, expected: str, actual: Any, location: str) -> Iterator[str]:
        names = _PLACEHOLDER.findall(expected)
        pattern = re.escape(expected)
        for name in names:
            value = self._bindings.get(name)
            pattern = pattern.replace(
                re.escape(f"<{name}>"), re.escape(value) if value else "(.+?)", 1
            )
        match = re.fullmatch(pattern, str(actual), re.DOTALL)
        if match is None:
            yield f"{location} is {actual!r}, not {expected!r}"
            return
        unbound = [name for name in names if name not in self._bindings]
        for name, value in zip(unbound, match.groups(), strict=False):
            if name.startswith("id:"):
                self._bindings[name] = value


def _as_list(reply: Any, expected: list[Any]) -> Any:
    """Convert log frames and events to the list form that the recording uses."""
    if isinstance(reply, bytes):
        return _parse_frames(reply)
    if isinstance(reply, dict) or reply == "":
        return [reply] if reply else []
    return reply


def _parse_frames(data: bytes) -> list[dict[str, Any]]:
    frames = []
    while data:
        stream, length = struct.unpack(">BxxxI", data[:8])
        frames.append({"stream": stream, "text": data[8 : 8 + length].decode()})
        data = data[8 + length :]
    return frames


def _sort_key(item: dict[str, Any]) -> tuple[Any, ...]:
    """Return a sort key made only of fields that are the same in every cluster."""
    last_word = item["text"].split()[-1] if "text" in item else ""
    name = item.get("Name") or (item.get("Spec") or {}).get("Name") or ""
    return item.get("Slot", 0), name, item.get("Type") or "", last_word, item.get("stream", 0)
