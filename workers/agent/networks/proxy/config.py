"""Render the configuration of nginx.

The managers validate names, paths, ports and networks. Certificates and include files are separate
files, named after their content, so that no text from a user becomes part of the main file.
"""

import hashlib
import re
from collections import defaultdict
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from swarmd.api.protos.proxy_pb2 import Site, SiteTable, Upstream
from swarmd.features.nginx_directives import Directive
from swarmd.features.nginx_program import PID_FILE
from workers.agent.networks.proxy import includes, upstreams

USER: Final = "swarmd-proxy"
ERROR_LOG: Final = "error.log"
DIGEST_SOCKET: Final = "digest.sock"
DRAINED_FILE: Final = "drained"
CUT_OFF_FILE: Final = "cut-off"
ADDRESS_CERTIFICATE: Final = "address.crt"
TEMPORARY_DIRECTORY: Final = Path("/var/lib", USER)
MAX_RESPONSE_FILE_BYTES: Final = 256 << 20
_OWN_DIRECTORY: Final = "/proc/self/cwd"  # The workers cannot enter its parent.
_MAX_WORKERS: Final = 8  # Each reload keeps a set of them for as long as they have connections.
_HTTP2_DIRECTIVE_SINCE: Final = (1, 25, 1)
_MAIN: Final = r"""
user {user};
pid {pid};
error_log {error_log};
pcre_jit on;
worker_processes {workers};
worker_rlimit_nofile {max_files};
worker_shutdown_timeout 24h;  # After a reload, the old workers keep their WebSockets.
events {{ worker_connections {connections}; }}

http {{
    {types}
    {temporary}
    log_format swarmd '$host:$server_port $remote_addr - $remote_user [$time_local] "$request" '
        '$status $body_bytes_sent "$http_referer" "$http_user_agent" $request_time';
    {defaults}

    {real_ip}
    geo $realip_remote_addr $swarmd_trusted {{ default 0; {trusted} }}
    map $swarmd_trusted$http_x_forwarded_proto $swarmd_scheme {{
        default $scheme;
        1http http;
        1https https;
    }}
    map $http_host $swarmd_port {{ default ""; "~(:[0-9]{{1,5}})$" $1; }}
    # Requests inside an h2c tunnel would bypass these headers and the include files.
    map $http_upgrade $swarmd_upgrade {{ default $http_upgrade; ~*h2c ""; }}
    map $swarmd_upgrade $swarmd_connection {{ default upgrade; "" ""; }}
    map $request_uri $swarmd_token {{
        default "";
        "~^/\.well-known/acme-challenge/([A-Za-z0-9_-]{{1,128}})$" $1;
    }}
    {maps}
    {http2}
    {include}

    # A client that connects by address gets a handshake, but one with an unknown name does not.
    server {{ {default_listen} {certificate} {no_site} }}
    server {{ {listen} server_name ~[a-z]; ssl_reject_handshake on; {no_site} }}
    {sites}
"""
_DEFAULTS: Final = {
    "server_tokens": "off",
    "sendfile": "on",
    "server_names_hash_bucket_size": "512",
    "server_names_hash_max_size": "32768",
    "variables_hash_bucket_size": "128",
    "ssl_protocols": "TLSv1.2 TLSv1.3",
    "ssl_ciphers": "ECDHE+AESGCM:ECDHE+CHACHA20",
    "ssl_session_cache": "shared:swarmd:10m",
    "real_ip_recursive": "on",
    # Requests and responses are buffered, so that slow clients occupy no worker of the program.
    "client_max_body_size": "1g",
    "client_body_buffer_size": "512k",
    "large_client_header_buffers": "4 32k",
    "proxy_buffer_size": "32k",
    "proxy_buffers": "16 32k",
    "proxy_http_version": "1.1",
    "proxy_connect_timeout": "3s",
    "proxy_read_timeout": "1h",
    "proxy_next_upstream": "error",
    "proxy_next_upstream_timeout": "10s",
    "gzip": "on",
    "gzip_vary": "on",
    "gzip_proxied": "any",
    "gzip_min_length": "1024",
    "gzip_types": (
        "text/css text/csv text/javascript text/plain text/xml image/svg+xml application/json"
        " application/javascript application/wasm application/xml application/atom+xml"
        " application/rss+xml"
    ),
}
"""The settings of the http block that its include file can replace."""
_NO_SITE: Final = f"""
        access_log off;
        set $swarmd_target 0;
        if ($uri != /swarmd-health) {{ return 404; }}
        if (-f {_OWN_DIRECTORY}/{DRAINED_FILE}) {{ return 503 "drained\\n"; }}
        if (-f {_OWN_DIRECTORY}/{CUT_OFF_FILE}) {{ return 503 "no manager and no replica\\n"; }}
        return 200 "ok\\n";
"""
_SITE: Final = """
    server {{
        {listen}
        server_name {name};
        {certificate}
        if ($swarmd_token) {{ return 200 $swarmd_token.{thumbprint}; }}
        if ($swarmd_scheme = http) {{ return 308 https://{host}$request_uri; }}
        set $swarmd_target {port};
        {paths}
        {headers}
        {include}
        location / {{ {action} }}
        location @swarmd_failed {{ return 502; }}
    }}
"""
_CERTIFICATE: Final = "ssl_certificate {0}; ssl_certificate_key {0};"
_NO_CERTIFICATE: Final = "ssl_reject_handshake on;"


@dataclass(frozen=True, slots=True)
class Host:
    """The properties of a node that the configuration depends on."""

    directory: Path
    version: tuple[int, ...]
    has_ipv6: bool
    cpus: int
    max_files: int
    mime_types: Path | None
    access_log: Path | None
    has_room: bool
    """Whether the disk has room for buffered responses."""


@dataclass(frozen=True, slots=True)
class Config:
    """The main file, the other files by name, and a digest that nginx returns once it has them."""

    text: str
    files: dict[str, bytes]
    digest: str


def render(table: SiteTable, host: Host) -> Config:
    files: dict[str, bytes] = {}
    http_block = includes.parse(table.include)

    def refer(directives: str, data: bytes, suffix: str) -> str:
        name = hashlib.sha256(data).hexdigest()[:32] + suffix
        if data:
            files[name] = data
        return directives.format(_quote(host.directory / name)) if data else ""

    def render_site(name: str, site: Site) -> str:
        headers, include = includes.add_headers(site.include, http_block)
        return _SITE.format(
            listen=_listen(host, "", ""),
            name=name,
            certificate=refer(_CERTIFICATE, site.certificate, ".pem") or _NO_CERTIFICATE,
            thumbprint=table.thumbprint,
            host=site.redirect if site.redirect and not site.paths else "$host",
            port=site.port,
            headers=refer("include {};", headers.encode(), ".conf"),
            include=refer("include {};", include.encode(), ".conf"),
            paths=_paths(site),
            action=_action(site),
        )

    sites = [render_site(name, table.sites[name]) for name in sorted(table.sites)]
    directives: dict[int, list[Directive]] = defaultdict(lambda: [*http_block])
    for site in table.sites.values():
        for port in {site.port, *site.paths.values()} - {0}:
            directives[port] += includes.parse(site.include)
    sites += [
        upstreams.render(port, table.upstreams.get(port, Upstream()), directives[port])
        for port in sorted(directives)
    ]
    options = " default_server backlog=4096" + (" proxy_protocol" if table.proxy_protocol else "")
    # A TCP load balancer passes on the headers that a client has forged.
    trusted = () if table.proxy_protocol else table.trusted_proxies
    has_directive = host.version >= _HTTP2_DIRECTIVE_SINCE
    text = _MAIN.format(
        user=USER,
        pid=_quote(host.directory / PID_FILE),
        error_log=f"{_OWN_DIRECTORY}/{ERROR_LOG}",
        workers=min(host.cpus, _MAX_WORKERS),
        max_files=host.max_files,
        connections=host.max_files // 2,
        types=f"include {_quote(host.mime_types)};" if host.mime_types else "",
        # nginx takes ownership of each of these, and the defaults belong to the host's own nginx.
        temporary=" ".join(
            f"{kind}_temp_path {TEMPORARY_DIRECTORY};"
            for kind in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")
        ),
        real_ip=" ".join(f"set_real_ip_from {network};" for network in table.trusted_proxies),
        trusted=" ".join(f"{network} 1;" for network in trusted),
        defaults=_defaults(table, host, http_block),
        maps=upstreams.MAPS,
        certificate=_CERTIFICATE.format(_quote(host.directory / ADDRESS_CERTIFICATE)),
        no_site=_NO_SITE,
        listen=_listen(host, "", ""),
        http2="http2 on;" if has_directive else "",
        include=refer("include {};", table.include.encode(), ".conf"),
        default_listen=_listen(host, options, "" if has_directive else " http2"),
        sites="\n".join(sites),
    )
    digest = hashlib.sha256(text.encode()).hexdigest()
    socket = _quote(f"unix:{host.directory / DIGEST_SOCKET}")
    return Config(
        f"{text}\n    server {{ listen {socket}; access_log off; return 200 {digest}; }}\n}}\n",
        files,
        digest,
    )


def _action(site: Site) -> str:
    """Return the content of a site's `location /`."""
    if site.port and not site.redirect:
        return upstreams.FORWARD.format(port="$swarmd_target" if site.paths else site.port)
    redirect = site.redirect and f"308 https://{site.redirect}$swarmd_port$request_uri"
    if not site.paths:
        return f"return {redirect or 503};"
    passed = upstreams.FORWARD.format(port="$swarmd_target")
    return f"if ($swarmd_path = /) {{ return {redirect or 404}; }} {passed}"


def _paths(site: Site) -> str:
    """Select the longest path. As locations, they could bypass an include file's restrictions."""
    rules = (
        f'if ($uri ~ "^{re.escape(path)}(/|$)")'
        f" {{ set $swarmd_path {path}; set $swarmd_target {port}; }}"
        for path, port in sorted(site.paths.items())
    )
    return " ".join(["set $swarmd_path /;", *rules]) if site.paths else ""


def _defaults(table: SiteTable, host: Host, http_block: Sequence[Directive]) -> str:
    log = host.access_log and f"{_quote(host.access_log)} swarmd buffer=64k flush=1s"
    settings = _DEFAULTS | {
        "access_log": log or "off",
        "proxy_max_temp_file_size": str(MAX_RESPONSE_FILE_BYTES if host.has_room else 0),
        "real_ip_header": "proxy_protocol" if table.proxy_protocol else "X-Forwarded-For",
    }
    replaced = {directive.name for directive in http_block}
    return "\n    ".join(
        f"{key} {value};" for key, value in settings.items() if key not in replaced
    )


def _listen(host: Host, options: str, tls_options: str) -> str:
    ports = ("80", f"443 ssl{tls_options}")
    addresses = ("", "[::]:") if host.has_ipv6 else ("",)
    return " ".join(f"listen {address}{port}{options};" for address in addresses for port in ports)


def _quote(path: Path | str) -> str:
    escaped = str(path).replace("\\", "\\\\").replace('"', '\\"')
    return f'"{escaped}"'
