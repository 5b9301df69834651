"""Probes that record how a manager responds to SwarmKit API calls.

`tests.interop.swarmkit.compare` runs them. Probe names and result keys must match the responses
recorded from SwarmKit in answers.json.
"""
