"""Soak tests with real nodes, none of whose processes is restarted. Require root.

python -m bench.long_runs.endurance --minutes 40   three nodes; see `cluster`
python -m bench.long_runs.endurance --years 1      one server with the package; see `server`
"""
