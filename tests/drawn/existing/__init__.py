"""Drawn writes that change a record which must exist, with or without a bug in the batch method."""
