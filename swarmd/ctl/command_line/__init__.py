"""The Click extensions that the swarmd and swarmctl commands share."""
