"""The server, owner and report that `--existing` and `--several` share. Messages are dicts."""
