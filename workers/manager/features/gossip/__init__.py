"""Bootstrapping of the gossip network between Docker Engines.

Docker Engines exchange DNS names, VXLAN peers and load balancer backends by gossip on port 7946.
They normally join by connecting to the engines on the managers, but swarmd managers have no engine.
The leader therefore relays member lists between the engines:

    leader ──▶ engine A   empty list   ◀── A's members and their networks
    leader ──▶ engine B   A's list     ◀── B's list; B now knows A
    leader ──▶ engine A   B's list         A now knows B

The lists are relayed unchanged, as if the engines had connected to each other. The leader keeps no
state and opens no port, so any manager can take over and the port stays free for a local engine.
"""
