"""Protobuf definitions and the code generated from them.

The generated files are committed. Do not edit them; run `python swarmd/api/generate.py`.
"""
