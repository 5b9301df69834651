"""A manager's uploads, and the rules for keeping artifacts on managers and nodes."""
