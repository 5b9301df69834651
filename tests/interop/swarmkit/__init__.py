"""Reference data from SwarmKit, and tools that compare swarmd with it.

wire.json describes its protocol, cli.json its commands and flags, and answers.json its manager's
responses to the probes.
"""
