"""The host interfaces of the agent, simulated so that they can delay, fail and hang."""
