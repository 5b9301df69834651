"""Rules and helpers that several of the manager's layers share. None of them is a component."""
