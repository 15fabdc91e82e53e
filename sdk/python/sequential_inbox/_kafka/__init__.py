"""The parts of kafka.consume(). service.py puts them together."""
