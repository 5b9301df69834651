"""Manager startup: unlocking the key file, opening the store and bootstrapping a cluster."""
