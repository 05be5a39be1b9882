"""Writes that touch several records, so that calls with different keys can affect each other."""
