"""Runs the messages that the inbox has stored."""
