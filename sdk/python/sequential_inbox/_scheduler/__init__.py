"""Decides which messages run side by side. It knows no broker."""
