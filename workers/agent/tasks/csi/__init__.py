"""Mount cluster volumes on this node through CSI plugins.

A volume is published at `csi/PLUGIN/published/ID` in the state directory. The manager assigns and
unassigns volumes, but a volume is never unmounted while a local task uses it. CSI calls are
idempotent, so a restarted agent repeats them instead of checking what is mounted.
"""
