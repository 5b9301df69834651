"""A manager's uploads, their copies on other managers, and the rules for keeping artifacts."""
