"""python -m bench.supervisord: one supervisord.conf, plain and converted to a stack.

Both process managers are driven through their commands, in alternating rounds.
docs/development/performance.md lists the start and the end of each measurement.
"""
