"""Draws gRPC services from seeds, and checks that ferry answers as direct calls do."""
