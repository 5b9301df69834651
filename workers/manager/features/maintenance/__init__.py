"""Rebalancing and what-if planning.

These modules apply the scheduler's and the orchestrators' rules to copies of the cluster state.
They only request moves; `orchestrators.mover` carries them out.
"""
