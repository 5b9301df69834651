"""The flags of `service create` and `service update`, and their conversion to a service spec."""
