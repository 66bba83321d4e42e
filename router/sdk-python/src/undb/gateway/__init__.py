"""The messages of the gRPC gateway."""
