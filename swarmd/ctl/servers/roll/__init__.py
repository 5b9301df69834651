"""Update or reboot every node in turn, for `swarmctl node roll`.

Unlike a deployment, a roll runs in the client, because only the client can log in to the hosts and
the managers themselves restart. Its position is stored in the cluster, and every step can be
repeated, so any client can resume it.
"""
