"""Rules for addresses, published ports and service discovery."""
