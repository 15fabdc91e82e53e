"""Runs the handler in one transaction: for a message, a batch or a list."""
