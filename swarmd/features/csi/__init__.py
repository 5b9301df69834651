"""Client for the Container Storage Interface (CSI) plugins on this host.

Managers call a plugin's Controller service to create, attach and delete volumes. Agents call its
Node service to mount them. Both connect to the Unix socket configured with --csi-plugin. The
messages are generated from api/protos/csi.proto.
"""
