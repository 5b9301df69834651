"""Render the configuration of nginx.

Names, ports and networks are validated by the managers. Certificates and include files are separate
files, named after their content, so that no text from a user becomes part of the main file.
"""

import hashlib
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from swarmd.api.protos.proxy_pb2 import Site, SiteTable

USER: Final = "swarmd-proxy"
PID_FILE: Final = "nginx.pid"
ERROR_LOG: Final = "error.log"
DIGEST_SOCKET: Final = "digest.sock"
_TEMPORARY_DIRECTORY: Final = f"/var/lib/{USER}"  # The workers cannot enter the state directory.
_MAX_WORKERS: Final = 8  # Each reload keeps a set of them for as long as they have connections.
_HTTP2_DIRECTIVE_SINCE: Final = (1, 25, 1)
_MAIN: Final = r"""
user {user};
pid {pid};
error_log {error_log};
worker_processes {workers};
worker_rlimit_nofile {max_files};
worker_shutdown_timeout 24h;  # After a reload, the old workers keep their WebSockets.
events {{ worker_connections {connections}; }}

http {{
    {types}
    access_log off;
    server_tokens off;
    sendfile on;
    server_names_hash_bucket_size 512;
    server_names_hash_max_size 32768;
    variables_hash_bucket_size 128;
    {temporary}
    ssl_protocols TLSv1.2 TLSv1.3;
    ssl_ciphers ECDHE+AESGCM:ECDHE+CHACHA20;
    ssl_session_cache shared:swarmd:10m;

    # Requests are buffered, so that slow clients occupy no worker of the application.
    client_max_body_size 1g;
    client_body_buffer_size 512k;
    large_client_header_buffers 4 32k;
    # Responses are not, so that event streams work.
    proxy_buffering off;
    proxy_buffer_size 32k;
    proxy_buffers 4 32k;
    proxy_http_version 1.1;
    proxy_connect_timeout 3s;
    proxy_read_timeout 1h;
    proxy_next_upstream_timeout 10s;

    {real_ip}
    real_ip_header X-Forwarded-For;
    real_ip_recursive on;
    geo $realip_remote_addr $swarmd_trusted {{ default 0; {trusted} }}
    map $swarmd_trusted$http_x_forwarded_proto $swarmd_scheme {{
        default $scheme;
        1http http;
        1https https;
    }}
    map $http_host $swarmd_port {{ default ""; "~(:[0-9]{{1,5}})$" $1; }}
    # Requests inside an h2c tunnel would bypass these headers and the include files.
    map $http_upgrade $swarmd_upgrade {{ default $http_upgrade; ~*h2c ""; }}
    map $swarmd_upgrade $swarmd_connection {{ default upgrade; "" close; }}
    map $request_uri $swarmd_token {{
        default "";
        "~^/\.well-known/acme-challenge/([A-Za-z0-9_-]{{1,128}})$" $1;
    }}
    {http2}
    {include}

    server {{
        {listen}
        ssl_reject_handshake on;
        return 404;
    }}
    {sites}
"""
# The kernel balances connections, so one that was reused would send all requests to one replica.
# A connection that fails is repeated, and then reaches another replica.
_UPSTREAM: Final = "upstream port-{port} {{ {servers} }}"
_SITE: Final = """
    server {{
        {listen}
        server_name {name};
        {certificate}
        if ($swarmd_token) {{ return 200 $swarmd_token.{thumbprint}; }}
        if ($swarmd_scheme = http) {{ return 308 https://{host}$request_uri; }}
        set $swarmd_service port-{port};
        proxy_set_header Host $host$swarmd_port;
        proxy_set_header Upgrade $swarmd_upgrade;
        proxy_set_header Connection $swarmd_connection;
        proxy_set_header X-Real-IP $remote_addr;
        proxy_set_header X-Forwarded-For $remote_addr;
        proxy_set_header X-Forwarded-Host $host$swarmd_port;
        proxy_set_header X-Forwarded-Proto https;
        {removed_headers}
        {include}
        location / {{ {action}; }}
    }}
"""
_NO_CERTIFICATE: Final = "ssl_reject_handshake on;"
_REMOVED_HEADERS: Final = " ".join(
    f'proxy_set_header {name} "";'
    for name in (
        *("Proxy", "Forwarded", "X-Forwarded-Port", "X-Forwarded-Prefix"),
        *("X-Forwarded-Protocol", "X-Forwarded-Scheme", "X-Forwarded-Ssl"),
    )
)


@dataclass(frozen=True, slots=True)
class Host:
    """The properties of a node that the configuration depends on."""

    directory: Path
    version: tuple[int, ...]
    has_ipv6: bool
    cpus: int
    max_files: int
    mime_types: Path | None


@dataclass(frozen=True, slots=True)
class Config:
    """The main file, the other files by name, and a digest that nginx returns once it has them."""

    text: str
    files: dict[str, bytes]
    digest: str


def render(table: SiteTable, host: Host) -> Config:
    files: dict[str, bytes] = {}

    def refer(directives: str, data: bytes, suffix: str) -> str:
        name = hashlib.sha256(data).hexdigest()[:32] + suffix
        if data:
            files[name] = data
        return directives.format(_quote(host.directory / name)) if data else ""

    def render_site(name: str, site: Site) -> str:
        certificate = "ssl_certificate {0}; ssl_certificate_key {0};"
        action = f"proxy_pass http://port-{site.port}" if site.port else "return 503"
        if site.redirect:
            action = f"return 308 https://{site.redirect}$swarmd_port$request_uri"
        return _SITE.format(
            listen=_listen(host, "", ""),
            name=name,
            certificate=refer(certificate, site.certificate, ".pem") or _NO_CERTIFICATE,
            thumbprint=table.thumbprint,
            host=site.redirect or "$host",
            port=site.port,
            removed_headers=_REMOVED_HEADERS,
            include=refer("include {};", site.include.encode(), ".conf"),
            action=action,
        )

    sites = [render_site(name, table.sites[name]) for name in sorted(table.sites)]
    sites += [
        _UPSTREAM.format(port=port, servers=f"server 127.0.0.1:{port} max_fails=0; " * 3)
        for port in sorted({site.port for site in table.sites.values()} - {0})
    ]
    has_directive = host.version >= _HTTP2_DIRECTIVE_SINCE
    text = _MAIN.format(
        user=USER,
        pid=_quote(host.directory / PID_FILE),
        error_log=_quote(host.directory / ERROR_LOG),
        workers=min(host.cpus, _MAX_WORKERS),
        max_files=host.max_files,
        connections=host.max_files // 2,
        types=f"include {_quote(host.mime_types)};" if host.mime_types else "",
        # nginx takes ownership of each of these, and the defaults belong to the host's own nginx.
        temporary=" ".join(
            f"{kind}_temp_path {_TEMPORARY_DIRECTORY};"
            for kind in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")
        ),
        real_ip=" ".join(f"set_real_ip_from {network};" for network in table.trusted_proxies),
        trusted=" ".join(f"{network} 1;" for network in table.trusted_proxies),
        http2="http2 on;" if has_directive else "",
        include=refer("include {};", table.include.encode(), ".conf"),
        listen=_listen(host, " default_server backlog=4096", "" if has_directive else " http2"),
        sites="\n".join(sites),
    )
    digest = hashlib.sha256(text.encode()).hexdigest()
    socket = _quote(f"unix:{host.directory / DIGEST_SOCKET}")
    return Config(
        f"{text}\n    server {{ listen {socket}; return 200 {digest}; }}\n}}\n", files, digest
    )


def _listen(host: Host, options: str, tls_options: str) -> str:
    ports = ("80", f"443 ssl{tls_options}")
    addresses = ("", "[::]:") if host.has_ipv6 else ("",)
    return " ".join(f"listen {address}{port}{options};" for address in addresses for port in ports)


def _quote(path: Path | str) -> str:
    escaped = str(path).replace("\\", "\\\\").replace('"', '\\"')
    return f'"{escaped}"'
