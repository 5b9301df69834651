"""Tests of the examples on new Debian 13 servers.

The commands come from the pages, and the files from the package. The tests of a class run in order
and share a server, on which only the project README's installation has been done.
"""
