"""The parts of kafka.consume(). Only client.py needs confluent-kafka."""
