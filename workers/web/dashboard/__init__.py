"""The dashboard: a live view of the cluster in the browser.

`swarmctl ui` requests a single-use link through the Engine API socket. Opening the link gives the
browser a session token. The dashboard has its own loopback port, which never serves the Engine
API, and it loads nothing from other hosts.

User-supplied strings are always inserted as text, never as HTML.
"""
