"""Carry out and judge changes in the client, with SwarmKit's API.

Docker's managers and older swarmd managers need this, because they cannot store the operation.
"""
