"""What clients said to a Docker Engine, said again to a node of ours; and how the answers differ.

said.jsonl has one call a line, as Docker Engine 20.10 answered it: `wait` (seconds to let pass
before it), `method`, `path`, `request_headers`, `body`, `status`, `reply`. `<id:web>` stands for
the same object everywhere, `<version>` for the object's present version, other words in angle
brackets for whatever is there. Logs are lists of frames, events lists of objects.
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
    json.loads(line) for line in Path(__file__).with_name("said.jsonl").read_text().splitlines()
]
_PLACEHOLDER = re.compile(r"<([^<>]+)>")
_REGISTRY = "127.0.0.1:1/"  # nowhere: no test pulls from the world
_PATIENCE_SECONDS = 20.0
_CHANGED = "update out of sequence"  # the manager itself changed it since its version was read


class Replay:
    """One run through calls, on one node; it remembers which object is which."""

    def __init__(self, socket: Path) -> None:
        self._socket = str(socket)
        self._known = {"since": str(int(time.time()))}

    def differences(self, call: dict[str, Any], known: re.Pattern[str]) -> list[str]:
        """How the answer differs from the recorded one, a line each, but for those that are known.

        A question is asked again for a while: what is recorded may not have come to be yet.
        """
        until = time.monotonic() + _PATIENCE_SECONDS
        while True:
            found = [one for one in self._say(call) if not known.search(one)]
            if not found or call["method"] != "GET" or time.monotonic() > until:
                return found
            time.sleep(0.2)

    def _say(self, call: dict[str, Any]) -> list[str]:
        self._known["until"] = str(int(time.time()))
        body = self._body(call.get("body"))
        headers = call.get("request_headers") or {}
        while True:
            path = self._filled(call["path"], self._version(call["path"]))
            status, reply = self.request(call["method"], path, body, headers)
            if _CHANGED not in str(reply) or _CHANGED in str(call["reply"]):
                break
        if status != call["status"]:
            return [f"status {status}, not {call['status']}: {reply}"]
        if isinstance(call["reply"], list):
            reply = _parts(reply, call["reply"])
        return list(self._compare(call["reply"], reply, ""))

    def request(
        self, method: str, path: str, body: Any = None, headers: dict[str, str] | None = None
    ) -> tuple[int, Any]:
        """The status, and JSON or text."""
        connection: HTTPConnection = UnixConnection(self._socket)
        data = body if isinstance(body, str) or body is None else json.dumps(body)
        kind = {"Content-Type": "application/json"} if data is not None else {}
        connection.request(method, quote(path, safe="/?&=:%,"), data, kind | (headers or {}))
        answer = connection.getresponse()
        found = answer.read()
        connection.close()
        found = found.replace(_REGISTRY.encode(), b"")
        if answer.headers.get("Content-Type", "").startswith("application/json"):
            lines = found.decode().splitlines()
            return answer.status, json.loads(found) if len(lines) == 1 else list(
                map(json.loads, lines)
            )
        return answer.status, found if b"\0" in found else found.decode()

    def _version(self, path: str) -> str:
        """Of the object that a call changes."""
        if "<version>" not in path:
            return ""
        place = self._filled(path.partition("?")[0].removesuffix("/update"), "")
        return str(self.request("GET", place)[1]["Version"]["Index"])

    def _body(self, body: Any) -> Any:
        if body is None or isinstance(body, str):
            return body
        text = re.sub(r'"(app:\d)"', rf'"{_REGISTRY}\1"', json.dumps(body))
        return json.loads(self._filled(text, ""))

    def _filled(self, text: str, version: str) -> str:
        return _PLACEHOLDER.sub(
            lambda found: version if found[1] == "version" else self._known.get(found[1], found[0]),
            text,
        )

    def _compare(self, said: Any, found: Any, place: str) -> Iterator[str]:
        if isinstance(said, dict) and isinstance(found, dict):
            for name in sorted({*said, *found}):
                if name not in found:
                    yield f"{place}.{name} is missing: {said[name]!r}"
                elif name not in said:
                    yield f"{place}.{name} is new: {found[name]!r}"
                else:
                    yield from self._compare(said[name], found[name], f"{place}.{name}")
        elif isinstance(said, list) and isinstance(found, list):
            if len(said) != len(found):
                yield f"{place} has {len(found)} entries, not {len(said)}"
            for number, (one, other) in enumerate(zip(_sorted(said), _sorted(found), strict=False)):
                yield from self._compare(one, other, f"{place}[{number}]")
        elif isinstance(said, str) and _PLACEHOLDER.search(said):
            yield from self._bind(said, found, place)
        elif said != found:
            yield f"{place} is {found!r}, not {said!r}"

    def _bind(self, said: str, found: Any, place: str) -> Iterator[str]:
        names = _PLACEHOLDER.findall(said)
        pattern = re.escape(said)
        for name in names:
            value = self._known.get(name)
            pattern = pattern.replace(
                re.escape(f"<{name}>"), re.escape(value) if value else "(.+?)", 1
            )
        match = re.fullmatch(pattern, str(found), re.DOTALL)
        if match is None:
            yield f"{place} is {found!r}, not {said!r}"
            return
        free = [name for name in names if name not in self._known]
        for name, value in zip(free, match.groups(), strict=False):
            if name.startswith("id:"):
                self._known[name] = value


def _parts(reply: Any, said: list[Any]) -> Any:
    """Frames of logs, and events, as the recording has them."""
    if isinstance(reply, bytes):
        return _frames(reply)
    if isinstance(reply, dict) or reply == "":
        return [reply] if reply else []
    return reply


def _frames(data: bytes) -> list[dict[str, Any]]:
    found = []
    while data:
        stream, length = struct.unpack(">BxxxI", data[:8])
        found.append({"stream": stream, "text": data[8 : 8 + length].decode()})
        data = data[8 + length :]
    return found


def _sorted(several: list[Any]) -> list[Any]:
    """No order is promised."""
    if all(isinstance(one, dict) for one in several):
        return sorted(several, key=_rank)
    return several


def _rank(one: dict[str, Any]) -> tuple[Any, ...]:
    """By what an object is called; nothing that differs between two clusters."""
    words = one["text"].split()[-1] if "text" in one else ""
    name = one.get("Name") or (one.get("Spec") or {}).get("Name") or ""
    return one.get("Slot", 0), name, one.get("Type") or "", words, one.get("stream", 0)
