"""Name resolution in containers on overlay networks.

To the engine, an overlay network is a local bridge. Its embedded DNS server at 127.0.0.11 therefore
resolves the hostnames of local containers itself, even if a service has the same name, and returns
ingress addresses. With the `ndots` option, it does not forward service names at all.

Containers must query the node's DNS server instead. `redirect` sends it the queries for 127.0.0.11,
but the network namespace exists only once the container runs. The resolv.conf from `contents`
names the node directly, so that a program's first lookup is already correct.
"""
