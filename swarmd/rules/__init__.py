"""The rules that clients, managers and agents share, as functions of the API's messages.

They decide, parse and describe, and leave the store and the network to their callers. Nothing in
this package is part of the Python API.
"""
