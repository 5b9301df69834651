"""A stand-in for Docker Hub, with images that are made of Debian 13's programs.

`python:3.13-slim` has Python and a pip that uses the cloud's index. `redis:8` has Redis, and the
official image's user and /data, but not its entrypoint script.
"""

import hashlib
import json
import shlex

from tests.packages.cloud import CLIENT, INDEX, Cloud
from tests.packages.system import System

_NAME = "registry-1.docker.io"
_IMAGES = {
    "python:3.13-slim": (
        "/",
        f"""
        add /usr/bin/{{python3,python3.13,pip}} /usr/lib/python3.13/lib-dynload/*.so
        cp -a --parents /usr/lib/python3.13 /usr/lib/python3/dist-packages/pip* .
        cp --parents /etc/ssl/certs/ca-certificates.crt .
        rm usr/lib/python3.13/EXTERNALLY-MANAGED
        printf '%s\\n' '[global]' no-index=1 find-links=http://{INDEX}/ trusted-host={INDEX} \
          >etc/pip.conf
        """,
    ),
    "redis:8": ("/data", "add /usr/bin/redis-server; install -d -o redis -g redis data"),
}
"""Each image's working directory, and the commands that add its files."""
_BASE = """
    add() { cp -L --parents "$@" $(ldd "$@" 2>/dev/null | grep -oP '\\s\\K/\\S+' | sort -u) .; }
    cd "$(mktemp -d)"
    chmod 755 .
    mkdir -m 1777 tmp
    mkdir -p usr/bin
    ln -s usr/bin bin
    cp --parents /etc/{passwd,group} .
    add /usr/bin/{sh,cat}
"""
_CONFIG = """
version: 0.1
storage: {filesystem: {rootdirectory: /srv/hub}}
http: {addr: ":443", tls: {certificate: /hub.crt, key: /hub.key}}
"""
_CURL = f"curl -fsS --cacert /hub.crt --resolve {_NAME}:443:{CLIENT}"


def start(cloud: Cloud, server: System) -> None:
    """Run the registry on the client's host, and make the server use it."""
    hub = cloud.client
    (hub.tree / "hub.yml").write_text(_CONFIG)
    hub.check(f"""
        apt-get install -y docker-registry python3-pip redis-server
        openssl req -x509 -nodes -newkey rsa:2048 -subj /CN=hub -addext subjectAltName=DNS:{_NAME} \
          -out hub.crt -keyout hub.key
        docker-registry serve hub.yml &>hub.log &
    """)
    hub.wait(f"{_CURL} https://{_NAME}/v2/")
    for name, (directory, commands) in _IMAGES.items():
        hub.check(f"{_BASE}{commands}\ntar -cf /layer .")
        _push(hub, name, directory)
    certificates = server.tree / "usr/local/share/ca-certificates"
    certificates.mkdir(parents=True, exist_ok=True)
    (certificates / "hub.crt").write_text((hub.tree / "hub.crt").read_text())
    server.check(f"echo {CLIENT} {_NAME} >>/etc/hosts; update-ca-certificates")


def _push(hub: System, name: str, directory: str) -> None:
    repository, tag = name.split(":")
    url = f"https://{_NAME}/v2/library/{repository}"
    layer = _upload(hub, url, "layer", "layer.v1.tar")
    settings = {"Env": ["PATH=/usr/local/bin:/usr/bin"], "WorkingDir": directory}
    rootfs = {"type": "layers", "diff_ids": [layer["digest"]]}
    config = {"architecture": "amd64", "os": "linux", "config": settings, "rootfs": rootfs}
    (hub.tree / "config").write_text(json.dumps(config))
    media_type = "application/vnd.oci.image.manifest.v1+json"
    manifest = {
        "schemaVersion": 2,
        "mediaType": media_type,
        "config": _upload(hub, url, "config", "config.v1+json"),
        "layers": [layer],
    }
    body = shlex.quote(json.dumps(manifest))
    hub.check(f"{_CURL} -X PUT -H 'Content-Type: {media_type}' -d {body} {url}/manifests/{tag}")


def _upload(hub: System, url: str, file: str, kind: str) -> dict[str, object]:
    """Upload a file as a blob; return its descriptor."""
    data = (hub.tree / file).read_bytes()
    digest = f"sha256:{hashlib.sha256(data).hexdigest()}"
    location = hub.check(f"{_CURL} -X POST -w %header{{location}} {url}/blobs/uploads/")
    hub.check(f"{_CURL} -T {file} '{location}&digest={digest}'")
    return {"mediaType": f"application/vnd.oci.image.{kind}", "size": len(data), "digest": digest}
