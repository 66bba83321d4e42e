"""The wide benchmark, which compares many of UNDB's operations with a peer."""
