"""Optional parts of the manager, which build on the core and can be skipped on a first reading.

Features do not import each other, except that a backup includes the uploads of `artifacts`.
"""
