"""The nftables tables that the agent and the DNS server maintain."""
