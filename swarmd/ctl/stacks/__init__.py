"""Deploy, preview and remove a stack, for the commands and for a supervisord.conf."""
