"""Apply the policy of `swarmd.common.https` to the `requests` library, which is slow to import."""

from typing import Any

from requests.adapters import HTTPAdapter

from swarmd.common import https


class HttpsAdapter(HTTPAdapter):
    """An adapter for one session. `requests` adds the session's CA file and client certificate."""

    def __init__(self, *, system_roots: bool, verify: bool = True, extra_roots: str = "") -> None:
        self._context = https.create_context(system_roots=system_roots, verify=verify)
        if extra_roots:
            self._context.load_verify_locations(cadata=extra_roots)
        super().__init__()

    def build_connection_pool_key_attributes(self, *args: Any, **kwargs: Any) -> Any:
        host, pool = super().build_connection_pool_key_attributes(*args, **kwargs)
        return host, {**pool, "ssl_context": self._context}

    def proxy_manager_for(self, proxy: str, **kwargs: Any) -> Any:
        if proxy.startswith("https:"):
            kwargs["proxy_ssl_context"] = self._context
        return super().proxy_manager_for(proxy, **kwargs)
