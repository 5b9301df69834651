"""A minimal registry that serves the image `app` under any tag.

Run it in a Docker Engine's network namespace:

python docker_registry.py <port> [<user>:<password>]       prints a line once it is listening
python docker_registry.py <port> hangs                     accepts connections but never responds
python docker_registry.py <port> unique                    serves an image that no other port has
python docker_registry.py <port> large                     the same, with 10 MiB of its own
"""

import base64
import gzip
import hashlib
import http.server
import io
import json
import sys
import tarfile
import time
from typing import Final

_MANIFEST: Final = "application/vnd.docker.distribution.manifest.v2+json"
_CONFIG: Final = "application/vnd.docker.container.image.v1+json"
_LAYER: Final = "application/vnd.docker.image.rootfs.diff.tar.gzip"


def _build_layer(padding: bytes) -> bytes:
    data = io.BytesIO()
    with tarfile.open(fileobj=data, mode="w") as tar:
        tar.add("/bin/busybox", "bin/busybox")
        if padding:
            entry = tarfile.TarInfo("padding")
            entry.size = len(padding)
            tar.addfile(entry, io.BytesIO(padding))
        for name in ("sh", "echo", "true"):
            link = tarfile.TarInfo(f"bin/{name}")
            link.type, link.linkname = tarfile.SYMTYPE, "busybox"
            tar.addfile(link)
    return data.getvalue()


def _digest(data: bytes) -> str:
    return f"sha256:{hashlib.sha256(data).hexdigest()}"


def _descriptor(data: bytes, media_type: str) -> dict[str, object]:
    return {"mediaType": media_type, "size": len(data), "digest": _digest(data)}


def build_image(
    message: str = "from the registry", padding: bytes = b""
) -> tuple[bytes, dict[str, bytes]]:
    """Return the image's manifest and its blobs, keyed by digest."""
    layer = _build_layer(padding)
    config = json.dumps(
        {
            "architecture": "amd64",
            "os": "linux",
            "config": {"Cmd": ["echo", message]},
            "rootfs": {"type": "layers", "diff_ids": [_digest(layer)]},
        }
    ).encode()
    zipped = gzip.compress(layer, 1, mtime=0)  # a fixed mtime keeps the digest stable
    manifest = {
        "schemaVersion": 2,
        "mediaType": _MANIFEST,
        "config": _descriptor(config, _CONFIG),
        "layers": [_descriptor(zipped, _LAYER)],
    }
    return json.dumps(manifest).encode(), {_digest(blob): blob for blob in (config, zipped)}


class Registry(http.server.BaseHTTPRequestHandler):
    """The subset of the registry API that a pull requires."""

    protocol_version = "HTTP/1.1"
    manifest, blobs = build_image()
    authorization = ""
    challenge = 'Basic realm="registry"'
    login = ""
    """The Authorization header required to obtain a bearer token."""
    hangs = False

    def do_HEAD(self) -> None:
        self.do_GET()

    def do_GET(self) -> None:
        if self.hangs:
            time.sleep(3600)
        if self.path.startswith("/token?"):
            self._respond_with_token()
        elif self.authorization and self.headers.get("Authorization") != self.authorization:
            self._respond(401, b"", ("WWW-Authenticate", self.challenge))
        elif self.path == "/v2/":
            self._respond(200, b"{}")
        elif self.path.startswith("/v2/app/manifests/"):
            self._respond(200, self.manifest, ("Content-Type", _MANIFEST))
        elif blob := self.blobs.get(self.path.removeprefix("/v2/app/blobs/")):
            self._respond(200, blob, ("Content-Type", "application/octet-stream"))
        else:
            self._respond(404, b'{"errors": [{"code": "MANIFEST_UNKNOWN"}]}')

    def _respond_with_token(self) -> None:
        is_authorized = self.headers.get("Authorization") == self.login
        self._respond(200 if is_authorized else 401, b'{"token": "t"}')

    def log_message(self, *_: object) -> None:
        """Disable request logging."""

    def _respond(self, status: int, body: bytes, *headers: tuple[str, str]) -> None:
        self.send_response(status)
        for name, value in headers:
            self.send_header(name, value)
        self.send_header("Docker-Content-Digest", _digest(self.manifest))
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(body)


def main() -> None:
    port, *args = sys.argv[1:]
    Registry.hangs = args == ["hangs"]
    if args == ["unique"]:
        Registry.manifest, Registry.blobs = build_image(port)
    elif args == ["large"]:
        Registry.manifest, Registry.blobs = build_image(port, port.encode().ljust(10 << 20))
    elif args and not Registry.hangs:
        Registry.authorization = f"Basic {base64.b64encode(args[0].encode()).decode()}"
    server = http.server.ThreadingHTTPServer(("127.0.0.1", int(port)), Registry)
    sys.stdout.write("listening\n")
    sys.stdout.flush()
    server.serve_forever()


if __name__ == "__main__":
    main()
