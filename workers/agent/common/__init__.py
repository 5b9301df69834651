"""Helpers that several of the agent's layers share. They import nothing else from the agent."""
